//! The commands, flags, exit codes and `--json` fields that release 0.1.7, commit 2e802d38, added.

use serde_json::json;
use thalweg::TopicConfig;

use super::archive::Archive;
use super::check_flags;
use crate::Directory;

const CLOSED: Archive = Archive { commit: "2e802d38", name: "closed" };
const TEXT: &str = "<text>";

#[test]
fn help_lists_every_flag_with_its_default() {
    check_flags(include_str!("flags.tsv"));
}

#[test]
fn commands_work_on_its_directory_and_replica() {
    super::commit_e2b94075::check_exit_codes(CLOSED.commit);
}

#[test]
fn command_lines_keep_their_exit_codes() {
    let dir = Directory::released(CLOSED);
    dir.expect_exit_codes(include_str!("exit_codes.tsv"));
    dir.expect(0, &format!("queue dead-letters states --id {}", CLOSED.id("dead")));
    dir.expect(1, &format!("queue dead-letters states --id {}", CLOSED.id("waiting")));
}

#[test]
fn filters_select_dead_letters() {
    let dir = Directory::released(CLOSED);
    for (filter, count) in [("--reason malformed", 1), ("--reason other", 0), ("--count 1", 1), ("--count 0", 0)] {
        let letters = dir.expect(0, &format!("queue dead-letters states {filter} --json"));
        assert_eq!(letters.lines().count(), count, "{filter}");
    }
}

#[test]
fn json_fields_of_a_queues_settings_are_unchanged() {
    let setting = json!({"queue": "states", "key": "share.delivery.count.limit", "value": "7", "default": false});
    Directory::released(CLOSED).expect_json(0, "queue settings states", &setting);
}

#[test]
fn preview_names_a_target_topic_that_would_delete_jobs() {
    let cluster = thalweg::testing::server().unwrap();
    let one_week = TopicConfig::from_properties([("retention.ms", "604800000")]).unwrap();
    cluster.broker().create_topic("q", 1, one_week).unwrap();
    let dir = Directory::new();
    dir.expect(0, "queue push q a");
    let notice = json!({"queue": "q", "kind": "target-topic", "problem": TEXT, "advice": TEXT});
    dir.expect_json(0, &format!("mirror --preview --to {}", cluster.bootstrap_servers()), &notice);
}

#[test]
#[cfg(unix)]
fn json_fields_of_missed_records_are_unchanged() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"a\nb\nc\n");
    let broker = thalweg::Broker::open(dir.path().join("data")).unwrap();
    let partition = thalweg::TopicPartition::new("t", 0);
    broker.alter_group_offsets("g", &[(partition.clone(), 1.into())]).unwrap();
    broker.partition(&partition).unwrap().delete_records(3).unwrap();

    let labels = json!({"topic": "t", "group": "g", "cause": "delete_records"});
    let missed = json!({"topic": "t", "group": "g", "cause": "delete_records", "count": 2, "last_at": "<number>",
        "message": TEXT});
    dir.expect_json(0, "health", &json!({"healthy": true, "missed_record_count": 2, "missed_records": [missed]}));
    dir.expect_json(0, "stats", &json!({"name": "thalweg_missed_records_total", "value": "<number>"}));
    dir.expect_json(0, "stats", &json!({"name": "thalweg_topic_missed_records_total", "labels": labels}));
}
