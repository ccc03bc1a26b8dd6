//! Settings by name: `settings.tsv` has every key of the released version with its default and values that it took, the
//! smallest and the largest among them. `given>kept` is a value that is kept in another spelling, or not at all.

use std::time::Duration;

use thalweg::{
    Acks, AutoOffsetReset, BrokerConfig, CleanupPolicy, CloseOptions, Compression, ConsumerConfig, DumpOptions,
    Durability, FetchOptions, GroupMembershipOperation, GroupProtocol, IsolationLevel, OnCorruption, ProducerConfig,
    ReadMode, RepairOptions, Result, StoreFullPolicy, TimestampType, TopicCompression, TopicConfig,
};

const TABLE: &str = include_str!("settings.tsv");

/// Whose setting, its key, its default, and values that are accepted.
fn rows(table: &'static str) -> impl Iterator<Item = [&'static str; 4]> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    let rows = rows.filter(|row| cfg!(feature = "server") || !row.starts_with("server"));
    rows.map(|row| row.split('\t').collect::<Vec<_>>().try_into().unwrap())
}

/// The value of `key` in a configuration that is made of these properties; empty if it is not set.
fn value(who: &str, key: &str, properties: &[(&str, &str)]) -> Result<String> {
    let properties = properties.iter().copied();
    let all = match who {
        "broker" => BrokerConfig::from_properties(properties)?.to_properties(),
        "topic" => TopicConfig::from_properties(properties)?.to_properties(),
        "producer" => ProducerConfig::from_properties(properties)?.to_properties(),
        "consumer" => ConsumerConfig::from_properties(properties)?.to_properties(),
        "share" => thalweg::queue::ShareConsumerConfig::from_properties(properties)?.to_properties(),
        #[cfg(feature = "server")]
        "server" => thalweg::server::ServerConfig::from_properties(properties)?.to_properties(),
        _ => panic!("{who}"),
    };
    Ok(all.into_iter().find(|(name, _)| *name == key).map(|(_, value)| value).unwrap_or_default())
}

#[test]
fn defaults_are_what_they_were() {
    check_defaults(TABLE);
}

pub(crate) fn check_defaults(table: &'static str) {
    let changed = rows(table).filter(|[who, key, default, _]| value(who, key, &[]).unwrap() != *default);
    assert_eq!(changed.collect::<Vec<_>>(), Vec::<[&str; 4]>::new());
}

#[test]
fn what_was_accepted_still_is() {
    let accepted = check_accepted(TABLE);
    assert!(accepted > 500, "{accepted}");
}

/// Returns the number of values that were checked.
pub(crate) fn check_accepted(table: &'static str) -> usize {
    let mut accepted = 0;
    for [who, key, default, values] in rows(table) {
        for value_then in values.split('|').chain([default]).filter(|value| !value.is_empty()) {
            let (given, kept) = value_then.split_once('>').unwrap_or((value_then, value_then));
            if who == "producer" && given == "zstd" && !Compression::Zstd.is_supported() {
                continue;
            }
            match value(who, key, &[(key, given)]) {
                Ok(now) => assert_eq!(now, kept, "{who}: {key}={given}"),
                Err(error) => panic!("{who}: {key}={given} was accepted: {error}"),
            }
            accepted += 1;
        }
    }
    accepted
}

#[test]
fn defaults_without_a_key_are_what_they_were() {
    let fetch = FetchOptions::new().min_bytes(1).max_bytes(52_428_800).max_partition_bytes(1_048_576);
    let fetch = fetch.max_wait(Duration::ZERO).isolation_level(IsolationLevel::ReadUncommitted);
    assert_eq!(fetch, FetchOptions::new());
    let close = CloseOptions::new().timeout(Duration::from_secs(30)).membership(GroupMembershipOperation::Default);
    assert_eq!(close, CloseOptions::new());
    let repair = RepairOptions::new().dry_run(false).cut_damage(false).accept_loss(false).rebuild_topics(false);
    assert_eq!(format!("{repair:?}"), format!("{:?}", RepairOptions::new()));
    let dump = DumpOptions::new().records(false).hex(false);
    assert_eq!(format!("{dump:?}"), format!("{:?}", DumpOptions::new()));

    assert_eq!(Acks::default(), Acks::All);
    assert_eq!(AutoOffsetReset::default(), AutoOffsetReset::Latest);
    assert_eq!(CleanupPolicy::default(), CleanupPolicy::Delete);
    assert_eq!(Compression::default(), Compression::None);
    assert_eq!(Durability::default(), Durability::Fsync);
    assert_eq!(GroupMembershipOperation::default(), GroupMembershipOperation::Default);
    assert_eq!(GroupProtocol::default(), GroupProtocol::Classic);
    assert_eq!(IsolationLevel::default(), IsolationLevel::ReadUncommitted);
    assert_eq!(OnCorruption::default(), OnCorruption::Fail);
    assert_eq!(ReadMode::default(), ReadMode::Mmap);
    assert_eq!(StoreFullPolicy::default(), StoreFullPolicy::Refuse);
    assert_eq!(TimestampType::default(), TimestampType::CreateTime);
    assert_eq!(TopicCompression::default(), TopicCompression::Producer);
}
