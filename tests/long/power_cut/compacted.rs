//! Stories about a log that is compacted: whatever a power cut leaves, the last value of every key is there.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{Broker, CleanupPolicy, ProducerConfig, ProducerRecord, TopicConfig};

use crate::story::{After, Story, read};

/// The last value of every key. Values begin with their key.
type Latest = BTreeMap<String, String>;

pub(crate) fn create_topic(broker: &Broker, segment_bytes: u64) {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(segment_bytes);
    broker.create_topic("t", 1, config.delete_retention(Duration::from_secs(1))).unwrap();
}

/// A batch for each record: a key, with a value if there is a number behind it.
pub(crate) fn send(broker: &Broker, records: &[&str]) {
    let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    for record in records {
        let key = &record[..1];
        let sent = if *record == key { ProducerRecord::tombstone("t", key) } else { ProducerRecord::new("t", record) };
        producer.send(sent.key(key)).unwrap().wait().unwrap();
    }
}

pub(crate) fn latest(broker: &Broker) -> Result<Latest, String> {
    let seen = read(broker)?;
    if !seen.is_sorted_by(|a, b| a.offset < b.offset) {
        return Err(format!("offsets go back: {seen:?}"));
    }
    let with_value = seen.into_iter().filter(|seen| !seen.value.is_empty());
    Ok(with_value.map(|seen| (seen.value[..1].to_owned(), seen.value)).collect())
}

/// As it is found, and after another compaction.
pub(crate) fn is_still(after: &After, expected: &Latest) -> Result<(), String> {
    let is_it = |broker: &Broker| {
        let found = latest(broker)?;
        if found == *expected { Ok(()) } else { Err(format!("there is {found:?}")) }
    };
    let broker = after.open()?;
    is_it(&broker)?;
    broker.compact_now().map_err(|error| error.to_string())?;
    is_it(&broker)
}

/// Three segments become one: of the second nothing is the latest, and nothing of it may come back.
pub(crate) fn a_log_is_compacted(off: Option<SyncPoint>) -> Result<(), String> {
    let story = Story::begin(off);
    let broker = story.open();
    create_topic(&broker, 300);
    send(&broker, &["a1", "a2", "a3", "b1", "a4", "a5", "a6", "c1", "a7"]);
    broker.compact_now().unwrap();
    send(&broker, &["c2", "a8", "b2", "c3", "b3", "a9", "d1", "e1", "e2"]);
    let (sent, expected) = (story.now(), latest(&broker)?);
    assert!(broker.compact_now().unwrap().records_removed > 0);
    story.disk.kill_broker(broker);
    story.cut(sent, |after| is_still(after, &expected))
}

/// Nothing but one segment changes from one compaction to the next: no checkpoint makes its name durable in between.
pub(crate) fn tombstones_go_one_after_the_other(off: Option<SyncPoint>) -> Result<(), String> {
    let story = Story::begin(off);
    let broker = story.open();
    create_topic(&broker, 500);
    let compact_later = || {
        story.disk.clock().advance(Duration::from_millis(600));
        broker.compact_now().unwrap().records_removed
    };
    for (tombstone, value) in [("a", "c1"), ("b", "d1")] {
        send(&broker, &[tombstone, value, "z1", "z2", "z3", "z4", "z5", "z6"]);
        compact_later();
    }
    broker.compact_now().unwrap(); // both are in one segment now
    let expected = latest(&broker)?;
    assert_eq!(compact_later(), 1, "a tombstone");
    let began = story.now();
    assert_eq!(compact_later(), 1, "the other one");
    story.disk.kill_broker(broker);
    story.cut(began, |after| is_still(after, &expected))
}

/// What a compaction has done before it failed is taken back.
pub(crate) fn a_compaction_fails(off: Option<SyncPoint>) -> Result<(), String> {
    let story = Story::begin(off);
    let broker = story.open();
    create_topic(&broker, 300);
    send(&broker, &["a1", "a2", "a3", "b1", "a4"]);
    Background::of(&broker).flush();
    let (sent, expected) = (story.now(), latest(&broker)?);
    // That of the checkpoint succeeds, that of the new name does not.
    story.disk.fail(Fault::of(OperationKind::SyncDir).after(1));
    broker.compact_now().unwrap_err();
    story.disk.heal();
    broker.compact_now().unwrap();
    story.disk.kill_broker(broker);
    story.cut(sent, |after| is_still(after, &expected))
}
