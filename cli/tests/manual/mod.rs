//! The transcript in the manual's page about the command.

use std::path::Path;
use std::process::Command;

use crate::Directory;

#[test]
fn manual_shows_what_the_command_prints() {
    let page = include_str!("../../../src/manual/command.md");
    let transcript = page.split_once("```text\n$ ").unwrap().1.split_once("```").unwrap().0;
    let (dir, program) = (Directory::new(), Path::new(env!("CARGO_BIN_EXE_thalweg")));
    let path = format!("{}:/usr/bin:/bin", program.parent().unwrap().display());
    for step in transcript.split("\n$ ") {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &format!("exec 2>&1; {line}")]).current_dir(dir.path());
        let output = shell.env("PATH", &path).env_remove("THALWEG_DIR").output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        assert_eq!(String::from_utf8(output.stdout).unwrap().trim_end(), expected.trim_end(), "{line}");
    }
}
