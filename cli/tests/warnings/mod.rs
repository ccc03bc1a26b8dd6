//! Tests of the library's warnings on standard error.

use std::process::{Command, Stdio};

use crate::Directory;

const WARNING: &str = "so expiry pauses as after a jump of the clock";

/// Returns a directory in which the library warns when it is opened for writing.
fn directory_with_unreadable_clock_file() -> Directory {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"one\n");
    let path = dir.path().join("data/wall-clock");
    let _ = std::fs::remove_file(&path); // a short run may not have written it
    std::fs::create_dir(path).unwrap();
    dir
}

#[test]
fn command_prints_a_warning_of_the_library_once_on_standard_error() {
    let dir = directory_with_unreadable_clock_file();
    let output = dir.run_with(&["topics", "create", "u", "--json"], b"");
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    let lines: Vec<_> = errors.lines().filter(|line| line.contains(WARNING)).collect();
    assert!(lines.len() == 1 && lines[0].starts_with("warning: cannot read "), "{errors}");
}

#[test]
fn warning_does_not_fail_a_command_whose_standard_error_is_closed() {
    let dir = directory_with_unreadable_clock_file();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(dir.path().join("data")).args(["topics", "create", "u"]);
    assert!(command.stdout(Stdio::null()).stderr(writer).status().unwrap().success());
}

#[test]
fn possible_loss_is_reported_once() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"one\n");
    // A directory at this path marks a journal, which is missing.
    let marker = dir.path().join("data/.kafka_cleanshutdown");
    std::fs::remove_file(&marker).unwrap();
    std::fs::create_dir(marker).unwrap();
    let errors = String::from_utf8(dir.run_with(&["produce", "t"], b"").stderr).unwrap();
    assert_eq!(errors.matches("possible loss").count(), 1, "{errors}");
}

#[test]
fn group_that_continues_after_deleted_records_is_told() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"a\nb\nc\nd\n");
    dir.text(&["consume", "t", "--group", "g", "-n", "1"], b"");
    let errors = |arguments| String::from_utf8(dir.run_with(arguments, b"").stderr).unwrap();
    let deletion = errors(&["topics", "delete-records", "t", "--before", "3", "--execute"]);
    assert!(deletion.contains("2 records were deleted before the group had read them"), "{deletion}");
    let reading = errors(&["consume", "t", "--group", "g"]);
    assert!(reading.contains("skipped offsets 1 to 2 of t-0"), "{reading}");
}
