//! A release run must fail on each skip that has no listed reason, and resume after the steps that have passed.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const COMMIT: &str =
    "git add . && git -c user.name=test -c user.email=test@example.org commit -q --allow-empty -m Test";

/// A repository with a copy of the gate.
struct Gate(TempDir);

impl Gate {
    /// Commits the copy, with `script` in place of Wine.
    fn new(allowed_skips: &str, script: &str) -> Self {
        let gate = Gate(tempfile::tempdir().unwrap());
        // A child writes the scripts. If this process did, another test's child could inherit the descriptor and make them busy.
        let copy = r#"cp -r "$1/.ci" "$1/.cargo" "$1/.gitignore" "$1/Cargo.toml" . && printf '#!/bin/sh\n%s\n' "$2" >.ci/wine"#;
        gate.shell(copy, &[ROOT, script]);
        fs::write(gate.0.path().join(".ci/allowed_skips"), allowed_skips).unwrap();
        gate.shell(&format!("git init -q && {COMMIT}"), &[]);
        gate
    }

    fn shell(&self, script: &str, arguments: &[&str]) {
        let output =
            Command::new("sh").current_dir(&self.0).args(["-c", script, "sh"]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Returns the command `.ci/run`, without the variables of the run that has started this test.
    fn command(&self, is_release: bool, argument: &str) -> Command {
        let mut gate = Command::new(self.0.path().join(".ci/run"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"THALWEG_")) {
            gate.env_remove(name);
        }
        gate.arg(argument).env_remove("CARGO_TARGET_DIR").env("THALWEG_RELEASE", if is_release { "1" } else { "" });
        gate
    }

    /// Returns whether the run has passed, and its output.
    fn run(&self, is_release: bool, argument: &str) -> (bool, String) {
        let output = self.command(is_release, argument).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }
}

/// Runs the step `wine` of a new copy. Returns whether it has passed, and its summary.
fn run_gate(is_release: bool, allowed_skips: &str, script: &str) -> (bool, String) {
    let (has_passed, printed) = Gate::new(allowed_skips, script).run(is_release, "wine");
    (has_passed, printed.split_once("=== summary").unwrap().1.to_owned())
}

#[test]
fn release_run_repeats_only_the_steps_that_have_not_passed_on_its_commit() {
    let gate = Gate::new("", "echo the step runs; test -e target/works");
    let run = || {
        let (has_passed, printed) = gate.run(true, "wine");
        (has_passed, printed.contains("the step runs"))
    };
    assert_eq!([run(), run()], [(false, true); 2]);
    gate.shell("touch target/works", &[]);
    assert_eq!([run(), run()], [(true, true), (true, false)]);
    gate.shell("echo >>.ci/searched.jsonl", &[]);
    assert_eq!(run(), (true, false));
    gate.shell("touch uncommitted", &[]);
    assert_eq!(run(), (false, false));
    gate.shell(COMMIT, &[]);
    assert_eq!(run(), (true, true));
}

#[test]
fn value_that_looks_like_off_is_refused() {
    let gate = Gate::new("", "true");
    for variable in ["THALWEG_LONG", "THALWEG_RELEASE", "THALWEG_RENEW"] {
        let output = gate.command(false, "wine").env(variable, "0").output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{variable}: {output:?}");
    }
}

#[test]
fn release_run_refuses_variables_that_change_what_it_checks() {
    let gate = Gate::new("", "true");
    for (variable, code) in [("THALWEG_SEEDS", 2), ("THALWEG_ONLY", 2), ("THALWEG_RENEW", 2), ("THALWEG_LOGHUB", 0)] {
        let output = gate.command(true, "wine").env(variable, "1").output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{variable}: {output:?}");
    }
}

#[test]
fn release_run_fails_if_git_cannot_compare_the_working_tree() {
    let gate = Gate::new("", "true");
    gate.shell("echo corrupt >.git/index", &[]);
    assert!(!gate.run(true, "wine").0);
}

#[test]
fn run_fails_if_the_shell_of_a_step_is_killed() {
    let (has_passed, summary) = run_gate(false, "", "kill -TERM 0");
    assert!(!has_passed && summary.ends_with("FAILED in: wine, which has not finished\n"), "{summary}");
}

#[test]
fn workflow_runs_every_ordinary_step() {
    let (_, help) = Gate::new("", "").run(false, "--help");
    let workflow = fs::read_to_string(Path::new(ROOT).join(".github/workflows/test.yml")).unwrap();
    let matrix = workflow.split_once("steps:").unwrap().1.split_once("runs-on:").unwrap().0;
    for step in help.lines().next().unwrap().strip_prefix("steps: ").unwrap().split(' ') {
        assert!(matrix.split_whitespace().any(|name| name == step), "the workflow omits {step}");
    }
}

#[test]
fn only_a_release_run_fails_on_an_unlisted_skip() {
    let lines = ["skip: no disk", "test a ... okskipped: no disk", "skipped the disk", "test a ... ignored, no disk"];
    for script in lines.map(|line| format!("echo '{line}' >&2")) {
        let (has_passed, summary) = run_gate(false, "", &script);
        assert!(has_passed && summary.contains("\n1 skipped\n  wine: "), "{script}: {summary}");
        let (has_passed, summary) = run_gate(true, "", &script);
        assert!(!has_passed && summary.contains("not allowed in a release run: wine: "), "{script}: {summary}");
    }
}

#[test]
fn entry_allows_a_skip_only_with_its_step_its_text_and_a_reason() {
    for (entry, is_allowed) in [
        ("# A comment.\n\ntests wine | there is no disk here | It is not needed.", true),
        ("tests wines | there is no disk here | It is not needed.", false),
        ("wine | there is no tape here | It is not needed.", false),
        ("wine | no disk | It is not needed.", false),
        ("wine | | It is not needed.", false),
        ("wine | there is no disk here |", false),
        ("wine | there is no disk here | It is not needed.\nwine | there is no tape here", false),
    ] {
        let (has_passed, summary) = run_gate(true, entry, "echo 'skip: there is no disk here'");
        assert_eq!(has_passed, is_allowed, "{entry}: {summary}");
    }
}

#[test]
fn failed_step_fails_the_run_and_reports_its_skips() {
    let (has_passed, summary) = run_gate(false, "", "echo 'skip: no disk'; exit 1");
    assert!(
        !has_passed && summary.contains("\n  wine: no disk\n") && summary.ends_with("FAILED in: wine\n"),
        "{summary}"
    );
}

/// Returns a copy of the gate whose ledger has these turns: a search, its seeds and its seconds. Without Python, it prints a skip.
fn gate_with_ledger(turns: &[(&str, &str, u32)]) -> Option<Gate> {
    let check = "import sys; sys.exit(sys.version_info < (3, 15))";
    if !Command::new("python3").args(["-c", check]).output().is_ok_and(|output| output.status.success()) {
        println!("skipped: no Python 3.15 or newer to read the ledger with");
        return None;
    }
    // The copy has no source, and this is the hash of nothing.
    let source = "e3b0c44298fc1c14";
    let lines = turns.iter().map(|(search, seeds, seconds)| {
        format!(r#"{{"search":"{search}","commit":"a","source":"{source}","seeds":"{seeds}","seconds":{seconds}}}"#)
    });
    let gate = Gate::new("", "");
    fs::write(gate.0.path().join(".ci/searched.jsonl"), Vec::from_iter(lines).join("\n\n")).unwrap();
    Some(gate)
}

/// Runs `.ci/search` with a `cargo` that returns a shell script as the simulation. Returns what it has printed.
fn search_with_program(gate: &Gate, script: &str, arguments: &[&str]) -> String {
    let program = gate.0.path().join("target/program");
    let built = format!(r#"{{"executable":{program:?},"manifest_path":{program:?},"target":{{"name":"simulation"}}}}"#);
    let write = r#"mkdir -p target && cd target && printf '#!/bin/sh\n%s\n' "$1" >cargo && printf '#!/bin/sh\n%s\n' "$2" >program"#;
    gate.shell(&format!("{write} && chmod +x cargo program"), &[&format!("echo '{built}'"), script]);
    let path = format!("{}/target:{}", gate.0.path().display(), std::env::var("PATH").unwrap());
    let mut search = Command::new(gate.0.path().join(".ci/search"));
    let output = search.args(arguments).env("PATH", path).env_remove("CARGO_TARGET_DIR").output().unwrap();
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn search_counts_each_turn_of_its_ledger_once() {
    let turns = [("0..100", 60), ("100..200", 60), ("0..100", 60), ("100..200", 70)];
    let Some(gate) = gate_with_ledger(&turns.map(|(seeds, seconds)| ("simulation", seeds, seconds))) else { return };
    let output = Command::new(gate.0.path().join(".ci/search")).arg("--check").output().unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("   2.0 of 36 minutes  simulation\n"), "{output:?}");
}

#[test]
fn search_does_not_count_the_time_that_a_turn_waits() {
    let Some(gate) = gate_with_ledger(&[]) else { return };
    let printed = search_with_program(&gate, "sleep 2; echo test result: ok. 1", &["--seed=7", "0.001", "connected"]);
    assert!(printed.contains("connected 0..500: passed (1 s)\n"), "{printed}");
}

#[test]
fn search_prints_and_records_the_skips_of_a_turn() {
    let Some(gate) = gate_with_ledger(&[]) else { return };
    let script = "echo test a ... skipped: no root; echo skipped the ring; echo test b ... ignored, too slow; echo test result: ok. 1";
    let printed = search_with_program(&gate, script, &["--seed=7", "0.001", "connected"]);
    assert!(printed.contains("passed\n  skipped: no root\n  skipped: the ring\n  skipped: too slow"), "{printed}");
    let ledger = fs::read_to_string(gate.0.path().join(".ci/searched.jsonl")).unwrap();
    assert!(ledger.contains("no root"), "{ledger}");
}

#[test]
fn search_names_a_ledger_that_it_cannot_read() {
    let Some(gate) = gate_with_ledger(&[]) else { return };
    gate.shell("rm .ci/searched.jsonl && mkdir .ci/searched.jsonl", &[]);
    let output = Command::new(gate.0.path().join(".ci/search")).arg("--check").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && printed.lines().count() == 1 && printed.contains("searched.jsonl"),
        "{printed}"
    );
}

#[test]
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
fn broken_toolchain_fails_a_step_instead_of_skipping_it() {
    let gate = Gate::new("", "");
    gate.shell("mkdir target && cp /bin/false target/rustc && cp /bin/false target/cargo", &[]);
    let path = format!("{}/target:{}", gate.0.path().display(), std::env::var("PATH").unwrap());
    for step in ["musl", "format"] {
        let output = gate.command(false, step).env("PATH", &path).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{step}: {output:?}");
    }
}

#[test]
fn remaining_search_ends_when_it_has_had_its_time() {
    let Some(gate) = gate_with_ledger(&[("connected", "0..500", 239), ("real_disk", "0..30", 120)]) else { return };
    let script = "echo test result: ok. 1";
    let printed = search_with_program(&gate, script, &["--seed=0", "--remaining", "connected", "real_disk"]);
    let turns = Vec::from_iter(printed.lines().filter(|line| line.contains(": passed")));
    assert_eq!(turns, ["connected 500..1000: passed (1 s)"]);
    assert!(printed.contains("simulation needs more time") && !printed.contains("connected needs"), "{printed}");
}

#[test]
fn release_run_rejects_a_failed_turn_that_only_the_working_tree_lacks() {
    let gate = Gate::new("", "");
    gate.shell(r#"echo '{"failure": "seed 7"}' >.ci/searched.jsonl && echo '#!/bin/sh' >.ci/search"#, &[]);
    gate.shell(&format!("{COMMIT} && : >.ci/searched.jsonl && git config color.ui always"), &[]);
    assert!(!gate.run(true, "searched").0);
    gate.shell(COMMIT, &[]);
    assert!(gate.run(true, "searched").0);
}

#[test]
fn every_allowed_skip_has_a_reason() {
    let (has_passed, summary) =
        run_gate(true, &fs::read_to_string(Path::new(ROOT).join(".ci/allowed_skips")).unwrap(), "true");
    assert!(has_passed, "{summary}");
}
