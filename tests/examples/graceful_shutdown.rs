//! The `graceful_shutdown` example: how it reacts to signals and errors, and the directory that it leaves.

#![cfg(unix)]

use std::io::{BufRead, BufReader, Lines, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

use thalweg::{Broker, ConsumerConfig, Offset, OffsetAndMetadata, TopicPartition};

use crate::example;

#[test]
fn signal_causes_clean_shutdown_and_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut printed = 0;
    for signal in ["TERM", "INT", "TERM"] {
        let mut example = ExampleProcess::start(dir.path());
        let before = printed;
        printed = example.read_lines_from(printed, 3);
        example.signal(signal);
        printed = example.read_lines_from(printed, usize::MAX);
        let (status, stderr) = example.end();
        assert_eq!((status.code(), &*stderr), (Some(0), ""), "{signal}");
        assert!(before + 3 <= printed);
        let (clean, end, committed) = final_state(dir.path());
        assert!(clean, "{signal}");
        assert_eq!(committed, printed, "every printed record should be committed");
        assert!(printed <= end, "{printed} of {end}");
    }
}

#[test]
fn sigkill_loses_no_record_but_next_open_reports_unclean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let mut example = ExampleProcess::start(dir.path());
    let printed = example.read_lines_from(0, 3);
    example.signal("KILL");
    let printed = example.read_lines_from(printed, usize::MAX);
    assert_eq!(example.end().0.signal(), Some(9));
    let (clean, end, committed) = final_state(dir.path());
    assert!(!clean);
    assert!(committed <= printed && printed <= end, "{committed} {printed} {end}");
}

/// An error in one component stops the others cleanly, and is printed.
#[test]
fn component_error_causes_clean_shutdown_and_exit_code_1() {
    let dir = tempfile::tempdir().unwrap();
    let mut example = ExampleProcess::start(dir.path());
    example.read_lines_from(0, 1);
    example.stdout = None; // closes the pipe
    let (status, stderr) = example.end();
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.starts_with("graceful_shutdown: consume: ") && stderr.lines().count() == 1, "{stderr}");
    assert!(final_state(dir.path()).0);
    let broker = Broker::open(dir.path()).unwrap();
    let (status, stderr) = ExampleProcess::start(dir.path()).end();
    assert_eq!(status.code(), Some(1));
    assert!(stderr.starts_with("graceful_shutdown: start: ") && stderr.contains("already open"), "{stderr}");
    broker.close().unwrap();
}

/// A running process of the example.
struct ExampleProcess {
    process: Child,
    stdout: Option<Lines<BufReader<ChildStdout>>>,
}

impl ExampleProcess {
    fn start(dir: &Path) -> Self {
        let mut command = Command::new(example("graceful_shutdown"));
        command.arg(dir).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        ExampleProcess { process, stdout: Some(stdout) }
    }

    /// Reads up to `count` lines, which must start at offset `from`. Returns the offset after the last line.
    fn read_lines_from(&mut self, from: Offset, count: usize) -> Offset {
        let mut next = from;
        for line in self.stdout.as_mut().unwrap().take(count) {
            assert_eq!(line.unwrap(), format!("{next} tick"));
            next += 1;
        }
        next
    }

    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Waits for the process, and returns its exit status and standard error.
    fn end(mut self) -> (ExitStatus, String) {
        let mut stderr = String::new();
        self.process.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        (self.process.wait().unwrap(), stderr)
    }
}

/// Returns whether the directory was closed cleanly, its log end offset, and the group's committed offset.
fn final_state(dir: &Path) -> (bool, Offset, Offset) {
    let broker = Broker::open(dir).unwrap();
    let name = TopicPartition::new("ticks", 0);
    let end = broker.partition(&name).unwrap().log_end().unwrap();
    let committed = broker.consumer(ConsumerConfig::new().group_id("clock")).unwrap().committed(&[name]).unwrap();
    let committed = committed[0].1.as_ref().map_or(0, OffsetAndMetadata::offset);
    let clean = broker.recovery().clean;
    broker.close().unwrap();
    (clean, end, committed)
}
