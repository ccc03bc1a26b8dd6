//! Applications and commands of different users, and in the namespaces of containers. These tests need root.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use super::{Process, eventually};

const ROOT: &str = "env";
const SERVICE: &str = "setpriv --reuid=60001 --regid=60001 --clear-groups";
const MEMBER: &str = "setpriv --reuid=60002 --regid=60002 --groups=60001";
const STRANGER: &str = "setpriv --reuid=60003 --regid=60003 --clear-groups";

/// A data directory, and a link to the command that all users can reach.
struct Host(tempfile::TempDir);

impl Host {
    fn new(owner: u32, mode: u32) -> Option<Self> {
        let host = Host(tempfile::tempdir().unwrap());
        let (program, link) = (env!("CARGO_BIN_EXE_thalweg"), host.0.path().join("thalweg"));
        fs::hard_link(program, &link).or_else(|_| std::os::unix::fs::symlink(program, &link)).unwrap();
        fs::create_dir(host.data()).unwrap();
        fs::set_permissions(host.0.path(), Permissions::from_mode(0o755)).unwrap();
        if chown(host.data(), Some(owner), Some(60001)).is_err() || !host.run(SERVICE, "--version").status.success() {
            println!("skipped: this needs root, setpriv, and a build directory that other users can read");
            return None;
        }
        fs::set_permissions(host.data(), Permissions::from_mode(mode)).unwrap();
        Some(host)
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn command(&self, prefix: &str, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.current_dir(self.0.path()).arg("-c").arg(match prefix.split_once(';') {
            Some((setup, prefix)) => format!("{setup}; exec {prefix} ./thalweg -d data {line}"),
            None => format!("exec {prefix} ./thalweg -d data {line}"),
        });
        command
    }

    fn run(&self, prefix: &str, line: &str) -> Output {
        self.command(prefix, line).output().unwrap()
    }

    #[track_caller]
    fn succeeds(&self, prefix: &str, line: &str) {
        let output = self.run(prefix, line);
        assert!(output.status.success(), "{prefix} {line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn serve(&self, prefix: &str) -> Process {
        let mut server = Process(
            self.command(prefix, "serve --listen 127.0.0.1:0 --log-level off").stdout(Stdio::piped()).spawn().unwrap(),
        );
        assert!(
            BufReader::new(server.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap().contains("listening")
        );
        server
    }
}

fn all_files(path: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let children = fs::read_dir(path).into_iter().flatten().flat_map(|entry| all_files(&entry.unwrap().path()));
    children.chain([(path.to_owned(), path.symlink_metadata().unwrap())]).collect()
}

#[test]
fn host_reaches_an_owner_in_each_namespace_and_a_stranger_does_not() {
    let pid = "unshare --pid --fork --kill-child";
    let user = format!("{SERVICE} unshare --user --map-root-user");
    // The last container has the directory at a path of its own.
    let moved = "unshare --mount sh -c 'mount --bind data elsewhere/data && cd elsewhere && exec \"$@\"' sh";
    for container in [
        format!("{pid} {SERVICE} --pdeathsig KILL"),
        user.clone(),
        format!("{user} --pid --fork --kill-child --mount-proc"),
        format!("{moved} {SERVICE}"),
    ] {
        let Some(host) = Host::new(60001, 0o755) else { return };
        fs::create_dir_all(host.0.path().join("elsewhere/data")).unwrap();
        std::os::unix::fs::symlink("../thalweg", host.0.path().join("elsewhere/thalweg")).unwrap();
        if !host.run(&container, "--version").status.success() {
            println!("skipped: this system does not allow {container}");
            continue;
        }
        let _server = host.serve(&container);
        for round in 0..2 {
            for prefix in [ROOT, SERVICE, pid] {
                host.succeeds(prefix, "health");
                host.succeeds(prefix, "queue push mails job");
            }
            assert!(!host.run(STRANGER, "health").status.success(), "{container}");
            if round == 0 {
                fs::remove_file(host.data().join("thalweg.sock")).unwrap();
                eventually("the socket is back", || host.run(ROOT, "health").status.success());
            }
        }
        // A stranger who has got past the socket's mode is still refused.
        fs::set_permissions(host.data().join("thalweg.sock"), Permissions::from_mode(0o666)).unwrap();
        assert!(!host.run(STRANGER, "health").status.success(), "{container}");
    }
}

#[test]
fn user_who_owns_the_directory_reaches_the_application_of_another() {
    let Some(host) = Host::new(60002, 0o2775) else { return };
    let _server = host.serve(SERVICE);
    host.succeeds("setpriv --reuid=60002 --regid=60002 --clear-groups", "queue push mails job");
    assert!(!host.run(STRANGER, "health").status.success());
}

#[test]
fn files_of_a_killed_root_command_belong_to_the_service() {
    let Some(host) = Host::new(60001, 0o750) else { return };
    host.succeeds(&format!("umask 027; {SERVICE}"), "topics create first");
    fs::set_permissions(host.0.path(), Permissions::from_mode(0o700)).unwrap(); // as for the volume of a container
    let mut push = Process(
        host.command("umask 077; env", "queue push mails")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    writeln!(push.0.stdin.as_ref().unwrap(), "job").unwrap();
    BufReader::new(push.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    drop(push);
    for (path, found) in all_files(&host.data()).into_iter().filter(|(path, _)| !path.ends_with("thalweg.sock")) {
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o667), (60001, 60001, 0o640), "{path:?}");
    }
    host.succeeds(ROOT, "backup copy");
    fs::set_permissions(host.0.path(), Permissions::from_mode(0o755)).unwrap();
    host.succeeds(SERVICE, "queue push mails second");
}

#[test]
fn member_of_the_group_writes_only_files_that_the_service_can_use() {
    for (mode, is_allowed) in [(0o2775, true), (0o775, false)] {
        let Some(host) = Host::new(60001, mode) else { return };
        host.succeeds(&format!("umask 002; {SERVICE}"), "queue push mails first");
        let output = host.run(&format!("umask 022; {MEMBER}"), "queue push audit job");
        assert_eq!(output.status.success(), is_allowed, "{output:?}");
        assert!(is_allowed || String::from_utf8_lossy(&output.stderr).contains("sudo -u '#60001'"), "{output:?}");
        host.succeeds(SERVICE, "queue push audit second");
    }
}

#[test]
fn group_from_outside_a_user_namespace_is_not_taken_for_the_group_of_the_directory() {
    let Some(host) = Host::new(60001, 0o775) else { return };
    let container = "setpriv --reuid=60001 --regid=60004 --clear-groups unshare --user";
    if !host.run(container, "--version").status.success() {
        return println!("skipped: this system does not allow user namespaces");
    }
    let _server = host.serve(container);
    host.succeeds(ROOT, "health");
    assert!(!host.run("setpriv --reuid=60005 --regid=60004 --clear-groups", "health").status.success());
}

#[test]
fn service_gets_the_directory_from_the_command_of_the_user_who_owns_it() {
    let Some(host) = Host::new(60003, 0o777) else { return };
    let service = "umask 0; setpriv --reuid=60002 --regid=60002 --clear-groups";
    drop(host.serve(service));
    let mut push = Process(
        host.command(STRANGER, "queue push mails").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(),
    );
    writeln!(push.0.stdin.as_ref().unwrap(), "job").unwrap();
    BufReader::new(push.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    host.serve(service);
}

#[test]
fn root_prepares_a_group_volume_and_a_new_directory_for_the_service() {
    for mode in [Some(0o2770), Some(0o770), None] {
        let Some(host) = Host::new(0, mode.unwrap_or(0o700)) else { return };
        if mode.is_none() {
            fs::remove_dir(host.data()).and_then(|()| chown(host.0.path(), Some(60001), Some(60001))).unwrap();
        }
        for (prefix, queue) in [("umask 077; env", "a"), (SERVICE, "a"), ("umask 077; env", "b"), (SERVICE, "b")] {
            host.succeeds(prefix, &format!("queue push {queue} job"));
        }
    }
}
