//! A data directory that is owned by one user and opened by another.
//!
//! This is a separate binary because the tests copy it and run the copy under another user id.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition};

const DIRECTORY: &str = "THALWEG_CHILD_DIRECTORY";

/// The uid of `nobody`, a user that owns no files.
const OTHER_UID: u32 = 65534;

/// Returns the directory under test if this process is the child that runs as the other user.
fn child_directory() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY).map(PathBuf::from)
}

/// Runs `test` again in a child process as the other user, on `directory`. Returns false if this process is not root.
fn run_as_other_user(test: &str, directory: &Path) -> bool {
    if rustix::process::geteuid().as_raw() != 0 {
        println!("skipped: only root can become another user");
        return false;
    }
    let temp_dir = tempfile::tempdir().unwrap();
    fs::set_permissions(temp_dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = temp_dir.path().join("test");
    // The other user may lack access to the build directory. The copy is made by `cp` because a program that is open
    // for writing cannot be executed, and a process spawned by another test could inherit that handle from this one.
    assert!(Command::new("cp").arg(std::env::current_exe().unwrap()).arg(&program).status().unwrap().success());
    let mut command = Command::new(program);
    command.args(["--exact", test, "--nocapture"]).env(DIRECTORY, directory).uid(OTHER_UID).gid(OTHER_UID);
    let output = command.current_dir("/").output().unwrap();
    let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    true
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Creates a world-readable directory whose topic has `count` records of 100 kB.
fn create_as_root(count: usize) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for _ in 0..count {
        producer.send(ProducerRecord::new("t", &[7; 100_000])).unwrap().detach();
    }
    producer.close().unwrap();
    broker.close().unwrap();
    dir
}

#[test]
fn is_cached_returns_false_for_files_of_another_user() {
    let is_cached = |directory: &Path| {
        let broker = ReadOnlyBroker::open(directory).unwrap();
        let partition = broker.partition(&name()).unwrap();
        partition.fetch(0, &FetchOptions::new().max_bytes(1)).unwrap();
        partition.is_cached(0, 1000).unwrap()
    };
    if let Some(directory) = child_directory() {
        return assert!(!is_cached(&directory));
    }
    let dir = create_as_root(3);
    assert!(is_cached(&dir.path().join("data")), "freshly written data should be cached");
    run_as_other_user("is_cached_returns_false_for_files_of_another_user", &dir.path().join("data"));
}

#[test]
fn verify_checks_a_directory_completely_without_write_access() {
    const TEST: &str = "verify_checks_a_directory_completely_without_write_access";
    if let Some(directory) = child_directory() {
        if directory.join("thalweg.sock").exists() {
            let error = thalweg::verify(&directory).unwrap_err();
            return assert!(matches!(error.kind(), thalweg::ErrorKind::DirectoryLocked { .. }), "{error}");
        }
        let found = thalweg::verify(&directory).unwrap();
        assert!(found.records == 3 && found.findings.is_empty() && found.unchecked.is_empty(), "{found}");
        return drop(thalweg::repair(&directory, &thalweg::RepairOptions::new().dry_run(true)).unwrap());
    }
    let dir = create_as_root(3);
    let data = dir.path().join("data");
    let broker = Broker::open(&data).unwrap();
    run_as_other_user(TEST, &data);
    broker.close().unwrap();
    run_as_other_user(TEST, &data);
    fs::remove_file(data.join(".lock")).unwrap();
    run_as_other_user(TEST, &data);
}

/// Makes the other user the owner of `path` and everything below it.
fn chown_recursively(path: &Path) {
    std::os::unix::fs::lchown(path, Some(OTHER_UID), Some(OTHER_UID)).unwrap();
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            chown_recursively(&entry.unwrap().path());
        }
    }
}

#[test]
fn open_reports_files_owned_by_another_user() {
    if let Some(directory) = child_directory() {
        match Broker::open(directory) {
            Ok(broker) => {
                let producer = broker.producer(ProducerConfig::new()).unwrap();
                producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
                broker.partition(&name()).unwrap().delete_records(1).unwrap();
            }
            Err(error) => {
                let text = error.to_string();
                assert_eq!(fs::metadata(error.file().unwrap()).unwrap().uid(), 0, "{text}");
                assert!(
                    !error.is_retriable() && text.contains("belongs to user root") && text.contains("chown"),
                    "{text}"
                );
            }
        }
        return;
    }
    for (root_owned, is_replaced) in [
        ("", false),
        (".lock", false),
        ("t-0", false),
        ("t-0/00000000000000000000.log", false),
        ("t-0/thalweg-checkpoint", true),
        ("thalweg.reserve", true),
        ("t.topic", true),
    ] {
        let dir = create_as_root(3);
        let data = dir.path().join("data");
        chown_recursively(&data);
        std::os::unix::fs::chown(data.join(root_owned), Some(0), Some(0)).unwrap();
        if !run_as_other_user("open_reports_files_owned_by_another_user", &data) {
            return;
        }
        let broker = Broker::open(&data).unwrap();
        assert!(is_replaced || broker.recovery().clean, "{root_owned}: {}", broker.recovery());
        let end = broker.partition(&name()).unwrap().log_end().unwrap();
        assert_eq!(end, if is_replaced { 4 } else { 3 }, "{root_owned}");
    }
}

#[test]
fn socket_admits_only_users_who_may_write_to_the_directory() {
    const TEST: &str = "socket_admits_only_users_who_may_write_to_the_directory";
    if let Some(directory) = child_directory() {
        let (expected, connected) =
            (fs::read_to_string(directory.join("../expected")).unwrap(), Broker::connect(&directory));
        let outcome = connected.and_then(|connection| {
            connection.queue("q")?.push("job")?.wait()?;
            connection.checkpoint(directory.join("../backup"))
        });
        let error = outcome.unwrap_err().to_string();
        return assert!(error.contains(&expected), "{error}");
    }
    let dir = create_as_root(0);
    let (path, set_mode) = (dir.path().join("data"), |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap()
    });
    let expect = |text: &str| {
        fs::write(dir.path().join("expected"), text).unwrap();
        run_as_other_user(TEST, &path)
    };
    let broker = Broker::open(&path).unwrap();
    if !expect("only users who may write to the data directory can connect") {
        return;
    }
    // The peer's credentials are checked even if the file lets everyone in.
    set_mode(&path.join("thalweg.sock"), 0o666);
    expect("user 65534 may not write to the data directory");
    broker.close().unwrap();

    std::os::unix::fs::chown(&path, None, Some(OTHER_UID)).unwrap();
    set_mode(&path, 0o775);
    let broker = Broker::open(&path).unwrap();
    expect("only root and the user of the running application can ask it for a backup");
    assert_eq!(broker.queue("q").unwrap().len().unwrap(), 1);
}
