//! An application, a pusher, a worker and commands, in processes of their own that share one directory.

mod backup;
mod kills;
mod restarts;
mod same_output;
mod stand_in;
#[cfg(target_os = "linux")]
mod users;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The variables that make this test binary play a role, in a directory.
const ROLE: &str = "THALWEG_CHILD_CASE";
const ROOT: &str = "THALWEG_CHILD_DIRECTORY";

/// A timeout that a passing test never reaches.
const LONG: Duration = Duration::from_secs(60);

/// A child process, which is killed when this is dropped.
struct Process(Child);

impl Process {
    /// Runs `test` again, with a role.
    fn start(test: &str, role: &str, root: &Path) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--nocapture"]).env(ROLE, role).env(ROOT, root);
        Process(command.stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the `thalweg` command for a data directory. The words of `line` are its arguments.
fn command(data: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(data).args(line.split(' '));
    command
}

/// Returns the role and the directory if this process is a child.
fn role() -> Option<(String, PathBuf)> {
    Some((std::env::var(ROLE).ok()?, std::env::var_os(ROOT)?.into()))
}

/// Appends a line with one write. It starts with a line break, because a kill can cut off the line before it.
fn note(file: &Path, line: &str) {
    File::options().create(true).append(true).open(file).unwrap().write_all(format!("\n{line};").as_bytes()).unwrap();
}

fn notes(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.lines().filter_map(|line| line.strip_suffix(';')).map(str::to_owned).collect()
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < LONG, "timed out until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
