//! Administration through a connection.

use thalweg::admin::OffsetReset;
use thalweg::queue::QueueConfig;
use thalweg::{Broker, Connection, Durability, OffsetAndMetadata, TopicConfig, TopicPartition};

use super::Pair;
use crate::support::{consumer, no_fsync, tp};

/// Runs every administrative call, most of them also with an invalid argument, and returns the printed results.
fn transcript(connection: &Connection) -> Vec<String> {
    let mut lines = Vec::new();
    macro_rules! note {
        ($($result:expr),* $(,)?) => { $(lines.push(format!("{}: {:?}", stringify!($result), $result));)* };
    }
    let shape = |topic: thalweg::admin::TopicDescription| (topic.partitions(), topic.config().clone());
    let (q, backup) = ([TopicPartition::new("q", 0)], tempfile::tempdir().unwrap());
    note!(
        connection.create_topic("t", 1, no_fsync()).map(shape),
        connection.create_topic("t", 1, no_fsync()).map(shape),
        connection.create_topic_if_missing("t", 3, no_fsync()).map(shape),
        connection.create_topic_if_missing("new", 3, no_fsync()).map(shape),
        connection.create_topic("a b", 1, no_fsync()).map(shape),
        connection.create_topic("u", 1, no_fsync().max_message_bytes(usize::MAX)).map(shape),
        connection.alter_topic("t", TopicConfig::new().durability(Durability::Interval)).map(shape),
        connection.create_partitions("t", 2).map(shape),
        connection.create_partitions("t", 1).map(shape),
        connection.topic("missing").map(shape),
    );
    let queue = connection.queue("q").unwrap();
    for _ in 0..5 {
        queue.producer().send(thalweg::ProducerRecord::new("t", "v").partition(0)).unwrap().wait().unwrap();
    }
    queue.push("job").unwrap().wait().unwrap();
    queue.close(std::time::Duration::ZERO).unwrap();
    let offset = OffsetAndMetadata::new(2).with_metadata("note").with_leader_epoch(0);
    note!(
        connection.topics().map(|topics| topics.iter().any(|topic| topic.name() == "t")),
        connection.delete_records(&tp(0), 1),
        connection.delete_records(&tp(0), 99),
        connection.alter_group_offsets("g", &[(tp(0), offset.clone())]),
        connection.group("g").map(|group| (
            group.listing,
            group.offsets[0].lag(),
            group.offsets[0].committed == Some(offset.clone())
        )),
        connection.groups(),
        connection.plan_group_offsets("g", &[tp(0)], OffsetReset::Latest),
        connection.reset_group_offsets("g", &[tp(0)], OffsetReset::ShiftBy(1)),
        connection.remove_group_members("g", Some(&["instance"])),
        connection.delete_group_offsets("g", &[tp(0)]),
        connection.delete_group("missing"),
        connection.share_group("q").map(|group| group.partitions[0].backlog),
        connection.share_records("q", &q[0]),
        connection.plan_share_group_offsets("q", &q, OffsetReset::Latest),
        connection.reset_share_group_offsets("q", &q, OffsetReset::Latest),
        connection.delete_share_group_offsets("missing", "q"),
        connection.redrive("missing", |_| true, None),
        connection.enforce_retention().is_ok(),
        connection.compact_now().is_ok(),
        connection.backup(backup.path()).map(|report| report.topics),
        connection.stats().map(|stats| (
            stats.topics,
            stats.partitions,
            stats.bytes_max,
            stats.schedule,
            0 < stats.bytes
        )),
        connection.recovery().map(|text| text.lines().count()),
        connection.metrics().map(|text| text.contains("messagesin_total{topic=\"t\"} 5")),
        connection.schemas().add(b"1", "first", &|stored| if stored.is_empty() { Ok(()) } else { Err("no".into()) }),
        connection.schemas().add(b"2", "second", &|stored| Err(stored.concat().into())),
        connection.schemas().find(b"1"),
        connection.schemas().find(b"2"),
        connection.delete_topic("t"),
        connection.delete_topic("t"),
    );
    lines
}

#[test]
fn administration_gives_the_same_results_as_in_the_owner() {
    let dir = tempfile::tempdir().unwrap();
    let (expected, pair) = (transcript(&Broker::open(dir.path()).unwrap().into()), Pair::new());
    assert!(expected.iter().filter(|line| line.contains(": Ok(")).count() > 20, "{expected:#?}");
    for (found, expected) in transcript(&pair.connection).iter().zip(&expected) {
        assert_eq!(found, expected);
    }
}

#[test]
fn offset_of_a_deleted_topic_is_rejected_for_its_successor() {
    let Pair { connection, broker, dir: _dir, .. } = Pair::new();
    connection.create_topic("t", 1, no_fsync()).unwrap();
    connection.alter_group_offsets("g", &[(tp(0), 0.into())]).unwrap();
    let stale = connection.group("g").unwrap().offsets.remove(0).committed.unwrap();
    connection.delete_topic("t").unwrap();
    connection.create_topic("t", 1, no_fsync()).unwrap();
    let error = consumer(&broker, "g").commit_sync_offsets(&[(tp(0), stale)]).unwrap_err();
    assert!(matches!(error.kind(), thalweg::ErrorKind::InconsistentTopicId { .. }), "{error}");
}

#[test]
fn queue_with_changes_the_durability_and_the_job_size_through_a_connection() {
    let pair = Pair::new();
    pair.broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    let config = QueueConfig::new().durability(Durability::Fsync).topic(TopicConfig::new().max_message_bytes(3 << 20));
    let queue = pair.connection.queue_with("q", config).unwrap();
    let sent = queue.push_all([vec![0; 2 << 20]]).unwrap().wait().unwrap();
    assert_eq!(sent[0].durability, Durability::Fsync);
}
