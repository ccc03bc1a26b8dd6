//! The commands, flags, exit codes and `--json` fields that commit b1bcdb67 added.

use serde_json::json;

use super::check_flags;
use crate::Directory;

const TEXT: &str = "<text>";

#[test]
fn help_lists_every_flag_with_its_default() {
    check_flags(include_str!("flags.tsv"));
}

#[test]
fn command_lines_keep_their_exit_codes() {
    Directory::new().expect_exit_codes(include_str!("exit_codes.tsv"));
}

#[test]
fn json_fields_are_unchanged() {
    let dir = Directory::new();
    let check = |line: &str, expected| dir.expect_json(0, line, &expected);
    let id = dir.expect(0, "queue push q a --delay 1h --max-attempts 2").trim().to_owned();
    check(
        "queue",
        json!({"queue": "q", "kind": "queue", "waiting_jobs": 0, "running": 0, "retrying": 0, "scheduled": 1, "dead": 0,
            "paused": false, "error": null, "wait": null}),
    );
    check("queue run-now q --scheduled", json!({"queue": "q", "due": 1}));
    let wait = json!({"reason": "no_worker", "message": TEXT, "until": null, "runnable_since": null});
    check("queue why q", json!({"queue": "q", "wait": wait}));
    check(&format!("queue why q {id}"), json!({"id": id, "status": "waiting", "wait": {"reason": "no_worker"}}));
    check("groups", json!({"group": "q", "queue": "q"}));
    check("topics", json!({"topic": "q", "queue": "q"}));
    check("topics describe q", json!({"topic": "q", "queue": "q"}));
    check("mirror --preview", json!({"queue": "q", "kind": "job-attempts", "problem": TEXT, "advice": TEXT}));
}
