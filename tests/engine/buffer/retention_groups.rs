//! Topics that wait for their readers.

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::config::StoreFullPolicy;
use thalweg::queue::QueueConfig;
use thalweg::{AutoOffsetReset, Broker, CleanupPolicy, ConsumerConfig, Durability, ErrorKind, TopicConfig};

use super::{append, fill, log, start_after_maintenance, world_with};
use crate::jobs::world::{DAY, RESTARTS, Restart, World, broker_config};
use crate::log_capture::capture_warnings;
use crate::support::{TestDir, no_fsync, tp};

fn waiting_for(groups: &[&str]) -> TopicConfig {
    TopicConfig::new().retention_groups(groups)
}

fn commit(broker: &Broker, group: &str, offset: i64) {
    broker.alter_group_offsets(group, &[(tp(0), offset.into())]).unwrap();
}

fn missed(broker: &Broker) -> Vec<(Option<String>, MissCause, u64)> {
    broker.stats().missed_records.into_iter().map(|it| (it.group, it.cause, it.count)).collect()
}

/// Defends D42.
#[test]
fn record_is_deleted_once_every_named_group_has_committed_it() {
    for restart in RESTARTS {
        let topic = waiting_for(&["a", "b"]).retention(Some(DAY)).retention_bytes(Some(0)).internal_segment_bytes(3000);
        let w = world_with(topic.clone());
        append(&w.broker, 20);
        commit(&w.broker, "a", 15);
        let w = w.restart_after(restart, 30 * DAY);
        assert_eq!(start_after_maintenance(&w.broker), 0, "a group without a commit holds everything");
        commit(&w.broker, "b", 7);
        assert_eq!(start_after_maintenance(&w.broker), 7);

        let w = w.restart_after(restart, 30 * DAY);
        assert_eq!(start_after_maintenance(&w.broker), 7);
        w.broker.alter_topic("t", topic.clone().retention_groups(&["a"])).unwrap();
        assert_eq!(start_after_maintenance(&w.broker), 15, "the offset of a named group does not expire");
        let of_b = |cause, count| (Some("b".into()), cause, count);
        assert_eq!(missed(&w.broker), [of_b(MissCause::OffsetExpiry, 5), of_b(MissCause::RetentionGroups, 8)]);
        w.broker.alter_topic("t", topic.without_property("retention.groups")).unwrap();
        assert_eq!(start_after_maintenance(&w.broker), 20);
    }
}

#[test]
fn named_group_starts_at_the_log_start_under_every_policy() {
    for policy in [AutoOffsetReset::Latest, AutoOffsetReset::None, AutoOffsetReset::ByDuration(Duration::from_secs(1))]
    {
        let w = world_with(TopicConfig::new());
        append(&w.broker, 10);
        log(&w.broker).delete_records(3).unwrap();
        w.advance(DAY);
        let config = ConsumerConfig::new().group_id("a").enable_auto_commit(false);
        let mut early = w.broker.consumer(config.clone()).unwrap();
        early.assign(&[tp(0)]).unwrap();
        assert_eq!(early.position(&tp(0)).unwrap(), 10);
        drop(early);

        w.broker.alter_topic("t", waiting_for(&["a"])).unwrap();
        assert_eq!(start_after_maintenance(&w.broker), 3, "a start position is no commit");
        let mut consumer = w.broker.consumer(config.auto_offset_reset(policy)).unwrap();
        consumer.assign(&[tp(0)]).unwrap();
        assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 7, "{policy:?}");
    }
}

#[test]
fn power_cut_takes_back_no_commit_whose_records_are_gone() {
    let w = World::with_broker(broker_config().offsets_topic_durability(Durability::Os), QueueConfig::new());
    w.broker.create_topic("t", 1, waiting_for(&["a"])).unwrap();
    append(&w.broker, 10);
    commit(&w.broker, "a", 6);
    assert_eq!(start_after_maintenance(&w.broker), 6);
    let w = w.restart(Restart::PowerCut);
    assert_eq!(w.broker.group("a").unwrap().offsets[0].committed.as_ref().unwrap().offset(), 6);
}

#[test]
fn full_store_names_the_slowest_group_and_drains_when_it_commits() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(1 << 20)), QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync().retention_groups(&["fast", "slow"])).unwrap();
    append(&w.broker, 900);
    commit(&w.broker, "fast", 900);
    let warnings = capture_warnings(|| drop(fill(&w.broker)));
    assert!(warnings.len() == 1 && warnings[0].contains("group \"slow\" has not committed"), "{warnings:#?}");
    commit(&w.broker, "slow", 500);
    append(&w.broker, 400);
}

/// Defends D40.
#[test]
fn eviction_is_reported_for_a_named_group_that_does_not_exist_yet() {
    let config = broker_config().store_max_bytes(Some(1 << 20)).store_full_policy(StoreFullPolicy::DropOldest);
    let w = World::with_broker(config, QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync().retention_groups(&["later"])).unwrap();
    append(&w.broker, 2000);
    let evicted = log(&w.broker).log_start().unwrap().unsigned_abs();
    assert!(0 < evicted);
    assert_eq!(missed(&w.broker), [(Some("later".into()), MissCause::DropOldest, evicted)]);
}

#[test]
fn setting_is_refused_where_it_has_no_meaning() {
    let w = world_with(waiting_for(&["a"]));
    let long = "g".repeat(40_000);
    let policies = [CleanupPolicy::Compact, CleanupPolicy::CompactAndDelete, CleanupPolicy::Keep];
    let conflicts = policies.map(|policy| waiting_for(&["a"]).cleanup_policy(policy));
    let names = ["", "a,b", " a", "a\nb", "__schedule", &long].map(|name| waiting_for(&[name]));
    for config in conflicts.into_iter().chain(names).chain([waiting_for(&["a"]).retention_share_hold(true)]) {
        for error in
            [w.broker.create_topic("u", 1, config.clone()).unwrap_err(), w.broker.alter_topic("t", config).unwrap_err()]
        {
            assert!(
                matches!(error.kind(), ErrorKind::InvalidConfig { key, .. } if key == "retention.groups"),
                "{error}"
            );
        }
    }
    assert!(w.broker.queue("t").is_err());
}

/// An older release refuses a key that it does not know, so it cannot delete what the groups still need.
#[test]
fn topic_file_has_the_key_only_while_it_names_a_group() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::from_properties([("retention.groups", "b=1, a ,a")]).unwrap());
    let text = || std::fs::read_to_string(store.dir.path().join("t.topic")).unwrap();
    assert!(text().contains("\nretention.groups=a,b=1\n"));
    drop(broker);
    let broker = store.open();
    assert_eq!(broker.topic("t").unwrap().config().get_retention_groups(), ["a", "b=1"]);
    broker.alter_topic("t", waiting_for(&[])).unwrap();
    assert!(!text().contains("retention.groups="));
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn connection_sets_and_clears_the_groups() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, waiting_for(&["a"]));
    let connection = Broker::connect(store.dir.path()).unwrap();
    for config in [waiting_for(&["b"]), TopicConfig::new()] {
        assert_eq!(*connection.alter_topic("t", config.clone()).unwrap().config(), config);
        assert_eq!(*broker.topic("t").unwrap().config(), config);
    }
}

#[test]
fn commit_beyond_the_end_gives_up_no_record() {
    let w = world_with(waiting_for(&["a"]));
    commit(&w.broker, "a", 1000);
    append(&w.broker, 20);
    assert_eq!(start_after_maintenance(&w.broker), 0);
}

#[test]
fn list_in_brackets_is_refused() {
    assert!(TopicConfig::from_properties([("retention.groups", "[a,b]")]).is_err());
}
