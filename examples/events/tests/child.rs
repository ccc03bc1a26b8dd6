//! Runs an example in a child process, and kills it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const DIRECTORY: &str = "EXAMPLE_DIRECTORY";

/// Returns the directory in which this process must run the example, if it is the child.
pub(super) fn directory_of_child() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY).map(PathBuf::from)
}

/// Runs this test in a child until `is_last` accepts a line of its output. Kills it then, and returns all that it has printed.
pub(super) fn run_and_kill(directory: &Path, mut is_last: impl FnMut(&str) -> bool) -> Vec<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--nocapture", "--quiet"]).env(DIRECTORY, directory).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (mut lines, mut is_killed) = (Vec::new(), false);
    for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
        if !is_killed && is_last(&line) {
            child.kill().unwrap();
            is_killed = true;
        }
        lines.push(line);
    }
    child.wait().unwrap();
    assert!(is_killed, "the example has ended by itself: {lines:#?}");
    lines
}

/// Returns the numbers in each line that starts with `word`.
pub(super) fn numbers_after(word: &str, lines: &[String]) -> Vec<Vec<i64>> {
    let numbers = |line: &String| line.split(' ').filter_map(|word| word.parse().ok()).collect();
    lines.iter().filter(|line| line.starts_with(word)).map(numbers).collect()
}
