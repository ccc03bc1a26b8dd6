//! The `--json` fields that release 0.1.8, commit b18ebf37, added. It has no new command or flag.

use serde_json::json;

use super::archive::Archive;
use crate::Directory;

const READERS: Archive = Archive { commit: "b18ebf37", name: "readers" };

#[test]
fn commands_work_on_its_directory_and_replica() {
    super::commit_e2b94075::check_exit_codes(READERS.commit);
}

#[test]
fn json_fields_of_overtaken_groups_are_unchanged() {
    let dir = Directory::released(READERS);
    dir.expect_json(0, "groups describe late", &json!({"topic": "transfers", "committed": 0, "deleted_unread": 4}));
    let deletion = json!({"topic": "buffer", "new_first": 5, "affected_groups": ["slow"]});
    dir.expect_json(0, "topics delete-records buffer --before 5", &deletion);
}

#[test]
#[cfg(unix)]
fn json_fields_of_refused_writes_are_unchanged() {
    let dir = Directory::new();
    let config = thalweg::BrokerConfig::new().store_max_bytes(Some(1 << 20));
    let broker = thalweg::Broker::open_with(dir.path().join("data"), config).unwrap();
    let mails = broker.queue("mails").unwrap();
    assert!((0..20).any(|_| mails.job(vec![7; 100_000]).push().wait().is_err()));

    let refused = json!({"count": 1, "last_at": "<number>", "store_full": true, "message": "<text>"});
    dir.expect_json(0, "health", &json!({"healthy": true, "refused_writes": refused}));
    for name in ["thalweg_store_refused_writes_total", "thalweg_store_full"] {
        dir.expect_json(0, "stats", &json!({"name": name, "value": 1.0}));
    }
}
