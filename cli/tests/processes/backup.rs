//! A backup of an application that has its own mount namespace.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use thalweg::{Broker, TopicPartition};

use super::{Process, eventually};
use crate::Directory;

/// The mounts are those of systemd's `PrivateTmp` and `ProtectSystem`.
#[test]
fn backup_is_at_the_target_of_the_command() {
    for mount in ["mount -t tmpfs private backups", "mount --bind -o ro backups backups"] {
        let dir = Directory::new();
        let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
        dir.text(&["produce", "t"], b"1\n2\n3\n");
        fs::create_dir_all(backups.join("empty")).unwrap();
        for private in [&data, &backups.join("empty")] {
            fs::set_permissions(private, fs::Permissions::from_mode(0o700)).unwrap();
        }
        let isolated = |script: &str| {
            let mut command = Command::new("unshare");
            command.args(["-rm", "sh", "-c", script, env!("CARGO_BIN_EXE_thalweg")]).current_dir(dir.path());
            command.stdout(Stdio::null()).stderr(Stdio::null());
            command
        };
        if !isolated(mount).status().is_ok_and(|status| status.success()) {
            return eprintln!("skipped: this system allows no mount namespace");
        }
        let serve = format!("{mount} && exec \"$0\" -d data serve --listen 127.0.0.1:0");
        let _application = Process(isolated(&serve).spawn().unwrap());
        eventually("the application runs", || Broker::connect(&data).is_ok());
        for target in ["new/", "empty", "a/b"].map(|name| backups.join(name)) {
            let back_up = ["backup", target.to_str().unwrap()];
            dir.text(&back_up, b"");
            assert_eq!(dir.run_failing(&back_up).0, 1, "the older backup must not count as a success");
            assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o700);
            let copy = Broker::open(&target).unwrap();
            assert_eq!(copy.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap(), 3);
        }
        assert!(
            !fs::read_dir(&data).unwrap().any(|entry| entry
                .unwrap()
                .path()
                .to_string_lossy()
                .contains("thalweg.export"))
        );
    }
}

#[test]
fn commands_reject_an_incomplete_backup() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"1\n");
    fs::write(dir.path().join("data/thalweg.incomplete"), "").unwrap();
    for command in [
        &["verify"][..],
        &["log", "repair", "--execute"],
        &["consume", "t"],
        &["produce", "t"],
        &["topics"],
        &["stats"],
    ] {
        let (code, text) = dir.run_failing(command);
        assert!(code != 0 && text.contains("incomplete backup"), "{command:?}: {text}");
    }
}
