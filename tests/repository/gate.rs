//! A release run of the gate must fail on each skip that has no listed reason.

use std::fs;
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs the step `wine` in a copy of the gate, with `script` in place of Wine. Returns whether it has passed, and its summary.
fn run_gate(is_release: bool, allowed_skips: &str, script: &str) -> (bool, String) {
    let dir = tempfile::tempdir().unwrap();
    // A child writes the scripts. If this process did, another test's child could inherit the descriptor and make them busy.
    let copy = r#"cp -r "$1/.ci" "$1/.cargo" "$1/Cargo.toml" . && printf '#!/bin/sh\n%s\n' "$2" >.ci/wine"#;
    assert!(Command::new("sh").current_dir(&dir).args(["-c", copy, "sh", ROOT, script]).status().unwrap().success());
    fs::write(dir.path().join(".ci/allowed_skips"), allowed_skips).unwrap();
    let mut gate = Command::new(dir.path().join(".ci/run"));
    gate.arg("wine").env_remove("THALWEG_ROW_SKIPS").env("THALWEG_RELEASE", if is_release { "1" } else { "" });
    let output = gate.output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), printed.split_once("=== summary").unwrap().1.to_owned())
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
    assert!(!has_passed && summary.contains("wine: no disk\nFAILED in: wine"), "{summary}");
}

#[test]
fn every_allowed_skip_has_a_reason() {
    let (has_passed, summary) =
        run_gate(true, &fs::read_to_string(Path::new(ROOT).join(".ci/allowed_skips")).unwrap(), "true");
    assert!(has_passed, "{summary}");
}
