//! The commands, flags, exit codes and `--json` fields that commit 58814e4d added.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;
use thalweg::queue::QueueConfig;
use thalweg::{Broker, ConsumerConfig};

use super::{Archive, check_flags, contains};
use crate::Directory;

const NUMBER: &str = "<number>";
const TEXT: &str = "<text>";
const CLOSED: Archive = Archive { commit: "58814e4d", name: "closed" };
const KILLED: Archive = Archive { name: "killed", ..CLOSED };

#[test]
fn help_lists_every_flag_with_its_default() {
    check_flags(include_str!("flags.tsv"));
}

#[test]
fn command_lines_keep_their_exit_codes() {
    let dir = Directory::released(CLOSED);
    fs::write(dir.path().join("records"), r#"{"key": "k", "value_base64": "dg==", "headers": []}"#).unwrap();
    dir.expect_exit_codes(include_str!("exit_codes.tsv"));
}

/// The first commands read the directory before its journal is replayed.
#[test]
fn json_fields_of_jobs_are_unchanged() {
    let dir = Directory::released(KILLED);
    let id = |job| KILLED.job_id(job).to_string();
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    check("queue peek states", json!({"value": "retrying", "attempts": 1, "last_failure": "timed out"}));
    check("queue peek states", json!({"value": "waiting", "attempts": 0, "last_failure": null}));
    check("queue dead-letters states", json!({"id": id("dead"), "reason": "malformed"}));
    check("queue redrive states", json!({"queue": "states", "selected": 1}));
    check(&format!("queue discard states --id {}", id("dead")), json!({"queue": "states", "selected": 1}));
    check(
        "queue jobs priorities",
        json!({"id": id("high"), "status": "waiting", "priority": "high", "key": "tenant", "value": "high"}),
    );
    check("queue scheduled states", json!({"id": id("far future"), "status": "scheduled", "due_at": NUMBER}));
    check(
        "queue recurring recurring",
        json!({"name": "paused", "cron": null, "interval_ms": 60_000, "time_zone": "UTC", "paused": true, "next_run": null,
            "last_job": null}),
    );
    check(&format!("queue cancel states {}", id("waiting")), json!({"id": id("waiting"), "status": "cancelled"}));
    check("queue pause states", json!({"queue": "states", "paused": true}));
    check("queue resume states", json!({"queue": "states", "paused": false}));
    check("queue push states a b", json!({"queue": "states", "added": 2}));
    check("queue redrive states --execute", json!({"queue": "states", "sent": 1, "missing": 0, "conflicts": 0}));
    check("queue discard states --execute", json!({"queue": "states", "discarded": 0}));
}

#[test]
fn json_fields_of_administration_are_unchanged() {
    let dir = Directory::released(CLOSED);
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    check("topics create a --partitions 2", json!({"topic": "a", "created": true, "partitions": 2}));
    check("topics create a --if-not-exists", json!({"topic": "a", "created": false}));
    check("topics alter a -c retention.ms=1d", json!({"topic": "a", "changed": true}));
    check("produce a", json!({"topic": "a", "sent": 1}));
    check("topics delete a", json!({"topic": "a", "deleted": true}));
    check(
        "topics delete-records events --before 2 -p 0 --execute",
        json!({"topic": "events", "partition": 0, "old_first": 1, "new_first": 2}),
    );
    check("groups reset-offsets readers --to end", json!({"group": "readers", "old_offset": 4, "new_offset": 5}));
    check("groups delete readers", json!({"group": "readers", "deleted": false, "note": TEXT}));
    check("groups delete readers --execute", json!({"group": "readers", "deleted": true}));
    check("log compact", json!({"records_removed": NUMBER, "bytes_removed": NUMBER}));
    check("log dump $DIR/data/events-1/00000000000000000000.log", json!({"line": TEXT}));
    check("verify", json!({"clean": true, "findings": NUMBER}));
    check("backup $DIR/backup", json!({"target": TEXT, "topics": NUMBER, "bytes": NUMBER, "complete": true}));
    check("users add ann --credentials $DIR/users", json!({"user": "ann", "added": true}));
    check("users list --credentials $DIR/users", json!({"user": "ann"}));
    check("users remove ann --credentials $DIR/users", json!({"user": "ann", "removed": true}));
}

#[cfg(unix)]
#[test]
fn json_fields_of_a_running_application_are_unchanged() {
    let (dir, long) = (Directory::new(), Duration::from_secs(3600));
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    let broker = Broker::open(dir.path().join("data")).unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().retry_backoff(long)).unwrap();
    for (result, expected) in [
        (Some(&b"text"[..]), json!({"id": TEXT, "status": "done", "result": "text"})),
        (Some(&[0xff, 0]), json!({"status": "done", "result_base64": "/wA="})),
        (None, json!({"status": "dead", "attempts": 1, "last_failure": "malformed"})),
    ] {
        let (id, job) = (queue.job("job").push().wait().unwrap().id, queue.take(long).unwrap().unwrap());
        result.inspect(|result| job.set_result(*result).unwrap());
        if result.is_some() { job.accept() } else { job.reject("malformed") }.wait().unwrap();
        queue.finished(id).wait().unwrap();
        check(&format!("queue status q {id}"), expected);
    }
    queue.push_all(["retrying", "running"]).unwrap().wait().unwrap();
    queue.take(long).unwrap().unwrap().fail("timed out").wait().unwrap();
    let running = queue.take(long).unwrap().unwrap();
    running.set_progress("half").unwrap();
    check(
        "queue jobs q",
        json!({"status": "retrying", "attempts": 1, "next_attempt_at": NUMBER, "last_failure": "timed out"}),
    );
    check(
        "queue jobs q",
        json!({"status": "running", "attempt": 1, "started_at": NUMBER, "progress": "half", "is_cancel_requested": false}),
    );

    let config = ConsumerConfig::new().group_id("g").client_id("c").group_instance_id("i");
    let mut consumer = broker.consumer(config.auto_offset_reset(thalweg::AutoOffsetReset::Earliest)).unwrap();
    consumer.subscribe(&["q"]).unwrap();
    assert!(!consumer.poll(long).unwrap().is_empty());
    check(
        "groups describe g --members",
        json!({"group": "g", "member": TEXT, "instance": "i", "client": "c", "host": TEXT, "partitions": ["q-0"]}),
    );
}

#[test]
fn repair_drops_damaged_batches_and_reports_them() {
    let dir = Directory::released(CLOSED);
    let log = dir.path().join("data/events-1/00000000000000000000.log");
    let mut bytes = fs::read(&log).unwrap();
    bytes[70] ^= 1;
    fs::write(&log, bytes).unwrap();
    dir.expect(3, "verify");
    let left = json!([{"partition": "events-1", "file": TEXT, "what": TEXT}]);
    dir.expect_json(3, "log repair --keep-damaged", &json!({"executed": false, "steps": [], "left": left}));
    let lost = json!([{"partition": "events-1", "first": 0, "end": 1, "records": 1, "is_exact": true}]);
    dir.expect_json(0, "log repair --execute", &json!({"executed": true, "left": [], "lost": lost}));
}

#[test]
fn ui_announces_its_url() {
    let dir = Directory::released(CLOSED);
    let mut ui = Command::new(env!("CARGO_BIN_EXE_thalweg"))
        .args(["ui", "--listen", "127.0.0.1:0", "--read-only", "--json"])
        .env("THALWEG_DIR", dir.path().join("data"))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let line = BufReader::new(ui.stdout.take().unwrap()).lines().next();
    ui.kill().unwrap();
    ui.wait().unwrap();
    assert!(contains(&serde_json::from_str(&line.unwrap().unwrap()).unwrap(), &json!({"url": TEXT})));
}
