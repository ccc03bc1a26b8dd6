//! The names of internal topics and of deleted partitions, and the rules for portable topic names.

use uuid::Uuid;

use crate::config::{CleanupPolicy, TopicConfig};
use crate::entries::{DELETED_PARTITION, name_matches, parse_partition_dir};
use crate::error::{Error, Result};
pub(crate) use crate::types::OFFSETS_TOPIC;
use crate::types::TopicPartition;

/// Maximum length of a directory name in bytes.
const DIR_NAME_LEN_MAX: usize = 255;

/// The internal topic that stores record schemas. Kafka has no equivalent. The name avoids `_schemas`, which a user's
/// schema registry may use.
pub(crate) const SCHEMAS_TOPIC: &str = "__thalweg_schemas";

/// The internal topic that stores group settings, which Kafka stores in its cluster metadata.
pub(crate) const GROUP_CONFIGS_TOPIC: &str = "__thalweg_group_configs";

/// The internal topic that stores the outcomes of jobs, paused queues and recurring jobs. Kafka has no equivalent.
pub(crate) const JOBS_TOPIC: &str = "__thalweg_jobs";

/// The internal topic that stores the delivery state of share groups.
pub(crate) const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The internal topic that stores the state of transactions.
pub(crate) const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// The internal topic that stores scheduled records until they are due.
pub(crate) const SCHEDULE_TOPIC: &str = "__schedule";

/// Number of partitions of the schedule topic. Records are assigned to them by the hour in which they are due.
pub(crate) const SCHEDULE_PARTITIONS: i32 = 256;

/// The name prefix of the groups and topics that mirrors create for themselves.
pub(crate) const MIRROR_PREFIX: &str = "thalweg-mirror-";

/// A placeholder topic name, which never exists. The mirror stores its topic pattern as the metadata of an offset
/// commit for this name. That commit keeps the mirror's group alive even if all mirrored topics are deleted.
pub(crate) const PSEUDO_TOPIC_FOR_STORED_PATTERN: &str = "__mirror_pattern";

/// Returns whether the engine itself stores progress in the offsets of this group. The schedule's group has the name of its topic.
pub(crate) fn is_engine_group(group: &str) -> bool {
    group == SCHEDULE_TOPIC || group.starts_with(MIRROR_PREFIX)
}

/// Returns whether this is an internal topic, which only the broker writes to.
pub(crate) fn is_internal(topic: &str) -> bool {
    stores_broker_state(topic) || topic == SCHEDULE_TOPIC
}

/// Returns whether the topic stores broker state instead of application records. On a full disk, such a topic may use
/// the broker's preallocated disk space reserve.
pub(crate) fn stores_broker_state(topic: &str) -> bool {
    is_compacted_internal_topic(topic) || topic == SHARE_STATE_TOPIC
}

/// Returns whether this is an internal topic that only needs the latest record of each key.
fn is_compacted_internal_topic(topic: &str) -> bool {
    [OFFSETS_TOPIC, SCHEMAS_TOPIC, TRANSACTION_STATE_TOPIC, GROUP_CONFIGS_TOPIC, JOBS_TOPIC].contains(&topic)
}

/// Returns whether `name` is one of Kafka's internal topics for cluster metadata, tiered storage metadata or
/// transaction state. thalweg cannot use the logs that a Kafka broker wrote for these topics.
pub(crate) fn is_kafka_internal_topic(name: &str) -> bool {
    ["__cluster_metadata", TRANSACTION_STATE_TOPIC, "__remote_log_metadata"].contains(&name)
}

/// Returns the settings for a topic that was imported or has lost its topic file. Retention is unlimited until the user
/// changes it.
pub(crate) fn imported_topic_config(topic: &str) -> TopicConfig {
    let policy = if is_compacted_internal_topic(topic) { CleanupPolicy::Compact } else { CleanupPolicy::Delete };
    TopicConfig::new().cleanup_policy(policy).retention(None)
}

/// Fails if the topic name cannot be used as a file name on every operating system. That includes a name that differs
/// only in case from one of the `existing` topic names. `existing` must not contain `name` itself.
///
/// Windows reserves its device names in every directory and with any extension.
pub(super) fn check_portable_name<'a>(name: &str, mut existing: impl Iterator<Item = &'a str>) -> Result<()> {
    let device = name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let has_number = |name: &str| name.len() == 4 && name.ends_with(|last: char| ('1'..='9').contains(&last));
    let is_port = (device.starts_with("com") || device.starts_with("lpt")) && has_number(&device);
    let reason = if is_port || ["con", "prn", "aux", "nul"].contains(&&*device) {
        "the name is reserved for a device on Windows"
    } else if name.ends_with('.') {
        "Windows does not allow names that end with a dot"
    } else if !is_internal(name) && is_internal(&name.to_ascii_lowercase()) {
        // Reject the name even if that internal topic does not exist yet. On a case-insensitive file system, the
        // internal topic would later use this topic's files.
        "the name differs only in case from the name of an internal topic, and Windows and macOS ignore case"
    } else if existing.any(|other| other.eq_ignore_ascii_case(name)) {
        "the name differs only in case from the name of an existing topic, and Windows and macOS ignore case"
    } else {
        return Ok(());
    };
    Err(Error::invalid_topic(name, reason))
}

/// Returns the name to which a partition directory is renamed when its topic is deleted. `unique` prevents collisions,
/// since the topic name may be truncated to fit.
///
/// The format is that of Kafka's `LocalLog.logDeleteDirName`.
pub(super) fn deleted_dir_name(partition: &TopicPartition, unique: Uuid) -> String {
    let suffix = format!("-{}.{}-delete", partition.partition(), unique.simple());
    let topic: String = partition.topic().chars().take(DIR_NAME_LEN_MAX - suffix.len()).collect();
    topic + &suffix
}

/// Returns the topic name, which may be truncated, and the partition number in the name of a deleted partition's directory.
pub(super) fn parse_deleted_partition_dir(name: &str) -> Option<(&str, i32)> {
    parse_partition_dir(name.rsplit_once('.').filter(|_| name_matches(DELETED_PARTITION, name))?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::{DATA_DIRECTORY, EntryKind, Use, check_topic_name};
    use crate::error::ErrorKind;

    fn is_kafka_future_or_stray_dir(name: &str) -> bool {
        EntryKind::find(DATA_DIRECTORY, name)
            .is_some_and(|kind| kind.usage == Use::Retired && kind.name != DELETED_PARTITION)
    }

    #[test]
    fn topic_names_unusable_on_windows_or_macos_are_rejected() {
        let check = |name: &str| check_portable_name(name, ["Orders", "a"].into_iter());
        for name in [
            "con",
            "CON",
            "aux",
            "nul.x",
            "com1",
            "LPT9.a",
            "orders.",
            "...",
            "orders",
            "A",
            "__Schedule",
            "__CONSUMER_OFFSETS",
        ] {
            assert!(matches!(check(name).unwrap_err().kind(), ErrorKind::InvalidTopic { .. }), "{name}");
        }
        for name in ["console", "com", "com0", "com10", "lpt", "x.con", "order", "__consumer_offsets"] {
            check(name).unwrap();
        }
    }

    #[test]
    fn names_valid_in_kafka_are_accepted() {
        for name in ["a", "orders", "A.b_c-9", "...", "__consumer_offsets", &"x".repeat(249)] {
            check_topic_name(name).unwrap();
        }
    }

    #[test]
    fn names_invalid_in_kafka_are_rejected() {
        for name in ["", ".", "..", "a/b", "a b", "a\0", "größe", "a:b", "../x", &"x".repeat(250)] {
            let error = check_topic_name(name).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::InvalidTopic { topic, .. } if topic == name), "{name}");
        }
    }

    #[test]
    fn directory_name_of_a_deleted_partition_is_recognized() {
        let unique = Uuid::from_u128(0x00112233_4455_6677_8899_aabbccddeeff);
        let name = deleted_dir_name(&TopicPartition::new("orders", 3), unique);
        assert_eq!(name, "orders-3.00112233445566778899aabbccddeeff-delete");
        let long = deleted_dir_name(&TopicPartition::new("x".repeat(249), 9999), unique);
        assert_eq!(long.len(), 255);
        for name in [&name, &long] {
            assert!(name_matches(DELETED_PARTITION, name) && !is_kafka_future_or_stray_dir(name), "{name}");
        }
        for suffix in ["-future", "-stray"] {
            assert!(is_kafka_future_or_stray_dir(&name.replace("-delete", suffix)), "{suffix}");
        }
        for name in
            ["t-0-delete", "t-0.0f-delete", "t.00112233445566778899aabbccddeeff-delete", "t-0.x-delete", "-delete"]
        {
            assert!(!name_matches(DELETED_PARTITION, name), "{name}");
        }
    }

    #[test]
    fn only_canonical_partition_directory_names_are_parsed() {
        assert_eq!(parse_partition_dir("orders-3"), Some(("orders", 3)));
        assert_eq!(parse_partition_dir("a-b-0"), Some(("a-b", 0)));
        for name in [
            "orders",
            "orders-",
            "-1",
            "orders--x",
            "orders-+1",
            "orders-0.0f-delete",
            "orders-00",
            "orders-07",
            "x-99999999999",
            "a b-1",
        ] {
            assert_eq!(parse_partition_dir(name), None, "{name}");
        }
    }
}
