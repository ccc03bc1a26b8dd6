//! The command as commit 3c85d3d released it: commands, flags, defaults, exit codes and `--json` fields. The modules `commit_*` have
//! the additions of the later releases.
//!
//! A failure here means that a change breaks scripts. New commands, flags and fields are allowed.

#[path = "../../../tests/released/archive.rs"]
mod archive;
mod commit_2e802d38;
mod commit_3a0e6625;
mod commit_58814e4d;
mod commit_a97eaebf;
mod commit_b18ebf37;
mod commit_b1bcdb67;
mod commit_e2b94075;

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use self::archive::Archive;
use crate::Directory;

const CLOSED: Archive = Archive { commit: "3c85d3d", name: "closed" };

impl Directory {
    /// Returns a copy of a data directory that a release wrote.
    fn released(archive: Archive) -> Self {
        let dir = Directory::new();
        archive.unpack_to("data", &dir.path().join("data"));
        dir
    }

    /// Runs a command line whose arguments are separated by spaces, with `$DIR` for the temporary directory.
    #[track_caller]
    fn expect(&self, code: i32, line: &str) -> String {
        let arguments: Vec<_> =
            line.split(' ').map(|word| word.replace("$DIR", self.path().to_str().unwrap())).collect();
        let output = self.run_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), b"k:v\n");
        assert_eq!(output.status.code(), Some(code), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs the rows of `table` in order. Each has an exit code and a command line.
    fn expect_exit_codes(&self, table: &str) {
        for (code, line) in table.lines().map(|row| row.split_once('\t').unwrap()) {
            self.expect(code.parse().unwrap(), line);
        }
    }

    /// Expects a line of JSON that contains `expected`.
    #[track_caller]
    fn expect_json(&self, code: i32, line: &str, expected: &Value) {
        let output = self.expect(code, &format!("{line} --json"));
        let is_found = output.lines().any(|line| contains(&serde_json::from_str(line).unwrap(), expected));
        assert!(is_found, "{line}: no line has {expected} in\n{output}");
    }
}

/// Compares JSON, allowing more fields. `"<number>"` and `"<text>"` match any value of that type.
fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            expected.iter().all(|(key, expected)| actual.get(key).is_some_and(|actual| contains(actual, expected)))
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(a, b)| contains(a, b))
        }
        _ => {
            actual == expected
                || expected == "<number>" && actual.is_number()
                || expected == "<text>" && actual.is_string()
        }
    }
}

#[test]
fn json_comparison_allows_additions_only() {
    let expected = json!({"a": "<number>", "b": null});
    assert!(contains(&json!({"a": 1, "b": null, "c": 2}), &expected));
    assert!(!contains(&json!({"a": 1}), &expected) && !contains(&json!({"a": "1", "b": null}), &expected));
}

#[test]
fn help_lists_every_flag_with_its_default() {
    check_flags(include_str!("flags.tsv"));
}

/// `table` has a row for each command: its flags, with `=` and the default where there is one.
fn check_flags(table: &str) {
    let dir = Directory::new();
    for (command, flags) in table.lines().map(|row| row.split_once('\t').unwrap()) {
        let help = dir.expect(0, format!("{command} -h").trim());
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        for flag in flags.split('\t').filter(|flag| !flag.is_empty()) {
            let (name, default) = flag.split_once('=').map_or((flag, None), |(name, default)| (name, Some(default)));
            let (_, after) = help.split_once("Options:").unwrap().1.split_once(&format!(" {name} ")).expect(flag);
            if let Some(default) = default {
                assert!(
                    after.split_once("[default: ").unwrap().1.starts_with(&format!("{default}]")),
                    "{command} {flag}"
                );
            }
        }
    }
}

/// Includes the flags and aliases that the help hides.
#[test]
fn command_lines_keep_their_exit_codes() {
    let dir = Directory::new();
    fs::write(dir.path().join("settings"), "retention.ms=1000000\n").unwrap();
    fs::write(dir.path().join("lines"), "a\nb\n").unwrap();
    dir.expect_exit_codes(include_str!("exit_codes.tsv"));
}

#[test]
fn json_fields_are_unchanged() {
    let dir = Directory::released(CLOSED);
    let (number, text) = ("<number>", "<text>");
    let cases = [
        ("topics", json!({"topic": "events", "partitions": 2, "internal": false, "offsets": 4, "bytes": number})),
        (
            "topics describe untouched",
            json!({"topic": "untouched", "partitions": [{"partition": 0, "first": 0, "end": 2, "bytes": number}],
                "settings": {"durability": "os"}}),
        ),
        (
            "consume untouched",
            json!({"topic": "untouched", "partition": 0, "offset": 1, "timestamp": number, "key": "key",
                "value": "second", "headers": [{"key": "trace", "value": "7"}]}),
        ),
        ("groups", json!({"group": "states", "kind": "share", "state": text})),
        (
            "groups describe embedded",
            json!({"group": "embedded", "topic": "embedded", "partition": 0, "committed": 1, "end": number, "lag": number}),
        ),
        ("groups reset-offsets embedded --to beginning", json!({"topic": "embedded", "partition": 0, "new_offset": 0})),
        (
            "queue",
            json!({"queue": "untouched", "topic": "untouched", "partition": 0, "to_do": 2, "in_hand": 0, "waiting": 0,
                "oldest": number}),
        ),
        (
            "queue peek states",
            json!({"topic": "states", "partition": 0, "offset": 1, "timestamp": number, "key": null, "value": "retrying"}),
        ),
        (
            "queue dead-letters letters",
            json!({"queue": "letters", "topic": "letters", "partition": 0, "offset": 3, "tries": 2, "given_up": number,
                "reason": "second failure", "value": "exhausted"}),
        ),
        ("stats", json!({"name": "kafka_consumergroup_lag", "labels": {"topic": "embedded"}, "value": number})),
        (
            "log verify",
            json!({"clean": true, "topics": number, "segments": number, "records": number, "bytes": number, "findings": number}),
        ),
        ("serve --temporary --listen 127.0.0.1:0 --check", json!({"reached": text})),
        ("bench $DIR --size 64KiB", json!({"what": text, "unit": text, "thalweg": number, "plain_file": number})),
    ];
    for (line, expected) in &cases {
        dir.expect_json(0, line, expected);
    }
    dir.text(&["produce", "binary", "-k", ":"], b"\xff:\xfe\n");
    dir.expect_json(0, "consume binary", &json!({"key_base64": "/w==", "value_base64": "/g=="}));
}

#[test]
fn corruption_exits_with_3() {
    let dir = Directory::released(CLOSED);
    let log = dir.path().join("data/events-0/00000000000000000000.log");
    let mut bytes = fs::read(&log).unwrap();
    bytes[70] ^= 1;
    fs::write(&log, bytes).unwrap();
    let finding = json!({"severity": "error", "partition": "events-0", "file": "<text>", "byte": 0, "offset": 0,
        "finding": "<text>"});
    dir.expect_json(3, "log verify", &finding);
    dir.expect(3, "consume events");
    dir.expect(3, "log repair");
    dir.expect(0, "log repair --cut-damage --accept-loss --execute");
    dir.expect(0, "log verify");
}

#[test]
fn serve_announces_its_address_and_mirror_reports_its_counts() {
    let served = Directory::new();
    let mut server = Command::new(env!("CARGO_BIN_EXE_thalweg"))
        .args(["serve", "--listen", "127.0.0.1:0", "--log-level", "off", "--json"])
        .env("THALWEG_DIR", served.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(server.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let outcome = std::panic::catch_unwind(|| {
        let announced: Value = serde_json::from_str(&line).unwrap();
        assert!(contains(&announced, &json!({"listening": "<text>", "advertised": "<text>"})), "{line}");
        let address = announced["listening"].as_str().unwrap();
        let dir = Directory::new();
        dir.expect(0, "produce t");
        let counts = json!({"records": 1, "put_aside": 0, "lost": 0, "topics": 1, "groups": 0, "groups_ahead": [],
            "held_by": []});
        dir.expect_json(
            0,
            &format!("mirror --bootstrap-server {address} --once --keep --prefix edge. --id a"),
            &counts,
        );
        dir.expect_json(0, &format!("mirror --from {address} --once --topics edge.t"), &counts);
        assert_eq!(dir.expect(0, "consume edge.t"), "k:v\n");
    });
    server.kill().unwrap();
    server.wait().unwrap();
    outcome.unwrap();
}
