//! Settings that commit 3c85d3d added. `settings.tsv` has the notation of the first release's table, which covers the rest.

use std::time::Duration;

use thalweg::Durability;
use thalweg::queue::{AcknowledgementMode, AcquireMode, QueueConfig, ShareConsumerConfig, ShareOrder, ShareTopicOrder};

use crate::settings::{check_accepted, check_defaults};

const TABLE: &str = include_str!("settings.tsv");

#[test]
fn defaults_are_unchanged() {
    check_defaults(TABLE);
}

#[test]
fn ranges_are_still_accepted() {
    assert!(check_accepted(TABLE) > 70);
}

/// `QueueConfig` has no getters, so this sets every default explicitly and expects the settings to stay the same.
#[test]
fn queue_defaults_are_unchanged() {
    let explicit = QueueConfig::new()
        .tries(5)
        .first_retry_after(Duration::from_secs(1))
        .time_for_a_job(Duration::from_secs(300))
        .durability(Durability::Fsync);
    for config in [explicit, QueueConfig::new().group(ShareConsumerConfig::new()), QueueConfig::default()] {
        assert_eq!(format!("{config:?}"), format!("{:?}", QueueConfig::new()));
    }

    let dir = tempfile::tempdir().unwrap();
    let broker = thalweg::Broker::open(dir.path()).unwrap();
    broker.queue("mails").unwrap();
    let topic = broker.topic("mails").unwrap();
    assert_eq!(topic.partitions(), 1);
    for (key, value) in [("retention.ms", "0"), ("retention.share.hold", "true"), ("durability", "fsync")] {
        assert!(topic.config().to_properties().contains(&(key, value.to_owned())), "{key}");
    }
}

#[test]
fn enum_defaults_are_unchanged() {
    assert_eq!(AcknowledgementMode::default(), AcknowledgementMode::Implicit);
    assert_eq!(AcquireMode::default(), AcquireMode::RecordLimit);
    assert_eq!(ShareOrder::default(), ShareOrder::None);
    assert_eq!(ShareTopicOrder::default(), ShareTopicOrder::Rotate);
}
