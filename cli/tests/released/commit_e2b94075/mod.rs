//! The commands, flags, exit codes and `--json` fields that commit e2b94075 added.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Archive, check_flags, contains};
use crate::Directory;

const NUMBER: &str = "<number>";
const TEXT: &str = "<text>";
const CLOSED: Archive = Archive { commit: "e2b94075", name: "closed" };
const REPLICA: Archive = Archive { name: "replica", ..CLOSED };

/// Adds a copy of the release's replica as `$DIR/replica`.
fn with_replica(dir: Directory) -> Directory {
    REPLICA.unpack_to("replica", &dir.path().join("replica"));
    dir
}

/// The gap is the first record of `events-0`, which was written and deleted between two points.
fn newest_point() -> Value {
    let points = REPLICA.read("points.tsv");
    let row: Vec<i64> = points.lines().last().unwrap().split('\t').map(|it| it.parse().unwrap()).collect();
    json!({"time": row[0], "epoch": row[1], "number": row[2], "gap_records": 1, "intact": true})
}

#[test]
fn help_lists_every_flag_with_its_default() {
    check_flags(include_str!("flags.tsv"));
}

/// Runs the command lines on the directory and the replica that `commit` wrote.
pub(super) fn check_exit_codes(commit: &str) {
    let dir = Directory::released(Archive { commit, ..CLOSED });
    Archive { commit, ..REPLICA }.unpack_to("replica", &dir.path().join("replica"));
    dir.expect_exit_codes(include_str!("exit_codes.tsv"));
}

#[test]
fn command_lines_keep_their_exit_codes() {
    check_exit_codes(CLOSED.commit);
}

#[test]
fn json_fields_of_queues_are_unchanged() {
    let dir = Directory::released(CLOSED);
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    let holder = CLOSED.id("holder");
    check("queue push unique again --unique held", json!({"queue": "unique", "added": 0, "ids": [holder]}));
    assert_eq!(dir.expect(0, "queue push unique again --unique held"), holder + "\n");
    check("queue push q a b --delay 1h", json!({"added": 2, "ids": [TEXT, TEXT]}));
    for command in ["purge", "delete"] {
        check(
            &format!("queue {command} q"),
            json!({"queue": "q", "executed": false, "waiting": 0, "running": 0, "retrying": 0, "scheduled": 2, "dead": 0,
                "recurring": 0, "other_groups": []}),
        );
    }
    check("queue purge q --execute", json!({"queue": "q", "purged": 2}));
    check("queue delete q --execute", json!({"queue": "q", "deleted": true}));
    let id = dir.expect(0, "queue push q a");
    dir.expect(0, &format!("queue cancel q {}", id.trim()));
    dir.expect_json(1, &format!("queue wait q {}", id.trim()), &json!({"id": id.trim(), "status": "cancelled"}));
    check("verify", json!({"live": false, "complete": true, "unchecked": []}));
}

#[test]
fn possible_loss_exits_with_3_until_it_is_cleared() {
    let dir = Directory::released(Archive { name: "damaged", ..CLOSED });
    let loss = |cleared| json!({"found_at": NUMBER, "file": "thalweg.journal", "what": TEXT, "cleared": cleared});
    dir.expect_json(3, "losses", &loss(false));
    dir.expect_json(0, "losses --clear", &loss(true));
    dir.expect(0, "losses");
}

#[test]
fn json_fields_of_a_replica_are_unchanged() {
    let (dir, point) = (with_replica(Directory::new()), newest_point());
    let check = |code, line, expected| dir.expect_json(code, &format!("replica {line} --url $DIR/replica"), &expected);
    check(0, "status", json!({"state": "stopped", "newest_point": point["time"]}));
    check(0, "points", point.clone());
    check(
        0,
        "verify --deep",
        json!({"points": NUMBER, "objects": NUMBER, "bytes": NUMBER, "deep": true, "problems": [], "newest_intact": point}),
    );
    check(
        0,
        "restore --at now",
        json!({"restored": true, "point": point, "topics": NUMBER, "bytes": NUMBER, "paused_queues": []}),
    );
    check(0, "restore --if-missing", json!({"restored": false, "reason": TEXT}));
    check(0, "take-over", json!({"taken_over": true}));
    fs::remove_dir_all(dir.path().join("replica/0000000002/packs")).unwrap();
    check(3, "verify", json!({"deep": false}));
}

#[test]
fn restore_names_the_paused_queues_and_expiring_topics() {
    let dir = with_replica(Directory::new());
    let output = dir.expect(0, "replica restore --url $DIR/replica --pause-queues --json");
    let report: Value = serde_json::from_str(&output).unwrap();
    assert!(report["paused_queues"].as_array().unwrap().contains(&json!("states")), "{report}");
    assert!(report["expiring_topics"].is_array(), "{report}");
}

#[cfg(unix)]
#[test]
fn json_fields_of_a_running_application_are_unchanged() {
    let dir = Directory::new();
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    dir.expect_json(1, "health", &json!({"healthy": false, "reason": TEXT}));
    fs::create_dir(dir.path().join("replica")).unwrap();
    let config = thalweg::BrokerConfig::new().replica_url(dir.path().join("replica"));
    let broker = thalweg::Broker::open_with(dir.path().join("data"), config).unwrap();
    let queue = broker.queue("q").unwrap();
    let id = queue.job("job").push().wait().unwrap().id;
    queue.take(std::time::Duration::from_secs(3600)).unwrap().unwrap().accept().wait().unwrap();
    check(&format!("queue wait q {id}"), json!({"id": id.to_string(), "status": "done"}));

    check("replica flush", json!({"flushed": true}));
    let status = json!({"state": TEXT, "lag_seconds": NUMBER, "lag_bytes": NUMBER, "newest_point": NUMBER,
        "last_error": null, "requests": NUMBER, "gap_records": 0, "damaged_objects": 0});
    check("health --max-replica-lag 1h", json!({"healthy": true, "replica": status}));
    check("replica status", status);
    check("replica take-over", json!({"taken_over": true}));
    check("verify", json!({"live": true}));
}

#[test]
fn ui_announces_its_public_url_and_its_address() {
    let dir = Directory::released(CLOSED);
    let mut ui = Command::new(env!("CARGO_BIN_EXE_thalweg"))
        .args(["ui", "--listen", "127.0.0.1:0", "--public-url", "https://ops.example.com/thalweg", "--json"])
        .env("THALWEG_DIR", dir.path().join("data"))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let line = BufReader::new(ui.stdout.take().unwrap()).lines().next();
    ui.kill().unwrap();
    ui.wait().unwrap();
    let announced: Value = serde_json::from_str(&line.unwrap().unwrap()).unwrap();
    assert!(contains(&announced, &json!({"listening": TEXT})), "{announced}");
    assert!(announced["url"].as_str().unwrap().starts_with("https://ops.example.com/thalweg"), "{announced}");
}
