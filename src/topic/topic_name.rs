//! Which names a topic may have, and which directories are partitions.

use uuid::Uuid;

use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::types::TopicPartition;

/// Longest topic name, in bytes (Kafka's `Topic.MAX_NAME_LENGTH`).
const NAME_LEN_MAX: usize = 249;

/// Longest name of a directory, in bytes.
const DIR_NAME_LEN_MAX: usize = 255;

/// The topic that holds committed offsets and groups.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The topic that holds the schemas by which records were written. Kafka has none; other topics of users may be called
/// `_schemas`, as that of a registry is.
pub(crate) const SCHEMAS_TOPIC: &str = "__thalweg_schemas";

/// The topic that holds the settings of groups, which Kafka has in the metadata of its cluster.
pub(crate) const GROUP_CONFIGS_TOPIC: &str = "__thalweg_group_configs";

/// The topic that holds how far share groups have come.
pub(crate) const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The topic that holds the state of transactions.
pub(crate) const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// The topic that holds records until their time has come.
pub(crate) const SCHEDULE_TOPIC: &str = "__schedule";

/// Number of its partitions, each of which has the records of one hour.
pub(crate) const SCHEDULE_PARTITIONS: i32 = 256;

/// Whether the engine alone writes to the topic.
pub(crate) fn is_internal(topic: &str) -> bool {
    holds_state(topic) || topic == SCHEDULE_TOPIC
}

/// Whether the topic holds what the engine knows, and not records of applications: it may use the space that is kept back for a
/// full disk.
pub(crate) fn holds_state(topic: &str) -> bool {
    is_compacted(topic) || topic == SHARE_STATE_TOPIC
}

/// Whether the last record of each key is all that the engine needs of the topic.
fn is_compacted(topic: &str) -> bool {
    [OFFSETS_TOPIC, SCHEMAS_TOPIC, TRANSACTION_STATE_TOPIC, GROUP_CONFIGS_TOPIC].contains(&topic)
}

/// Whether a log of this name is what a Kafka broker keeps for itself: the metadata of the cluster and of tiered storage, and the
/// state of its transactions. Nobody but that broker can do anything with them.
pub(crate) fn is_kafkas_own_topic(name: &str) -> bool {
    ["__cluster_metadata", TRANSACTION_STATE_TOPIC, "__remote_log_metadata"].contains(&name)
}

/// The settings of a topic that has come without any, or lost them: nothing is removed until somebody decides.
pub(crate) fn settings_of_unknown(topic: &str) -> TopicConfig {
    let policy = if is_compacted(topic) { CleanupPolicy::Compact } else { CleanupPolicy::Delete };
    TopicConfig::new().cleanup_policy(policy).retention(None)
}

/// Refuses names that Kafka refuses.
///
/// Rule: Kafka's `Topic.validate`.
pub(crate) fn check_topic_name(name: &str) -> Result<()> {
    let reason = if name.is_empty() {
        "it is empty"
    } else if name == "." || name == ".." {
        "\".\" and \"..\" are directories"
    } else if name.len() > NAME_LEN_MAX {
        "it has more than 249 characters"
    } else if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        "only the letters a to z and A to Z, digits, \".\", \"_\" and \"-\" are allowed"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidTopic { topic: name.to_owned(), reason }))
}

/// Refuses a name that a topic cannot have on every system beside those that are `there`, of which none is the same.
///
/// Rule: Windows' reserved names, which are devices in every directory and with every ending.
pub(super) fn check_portable_name<'a>(name: &str, mut there: impl Iterator<Item = &'a str>) -> Result<()> {
    let device = name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let has_number = |name: &str| name.len() == 4 && name.ends_with(|last: char| ('1'..='9').contains(&last));
    let is_port = (device.starts_with("com") || device.starts_with("lpt")) && has_number(&device);
    let reason = if is_port || ["con", "prn", "aux", "nul"].contains(&&*device) {
        "it is the name of a device on Windows"
    } else if name.ends_with('.') {
        "Windows takes no name that ends with a dot"
    } else if !is_internal(name) && is_internal(&name.to_ascii_lowercase()) {
        // These are made when they are needed, and would take the files of this one.
        "Windows and macOS do not tell it from the name of a topic of the engine's own"
    } else if there.any(|other| other.eq_ignore_ascii_case(name)) {
        "a topic is there whose name differs in the case of its letters only, which Windows and macOS do not tell apart"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidTopic { topic: name.to_owned(), reason }))
}

/// The name that the directory of a partition gets when its topic is deleted. `unique` tells it from others, since the
/// topic's name is shortened to fit.
///
/// Rule: Kafka's `LocalLog.logDeleteDirName`.
pub(super) fn deleted_dir_name(partition: &TopicPartition, unique: Uuid) -> String {
    let suffix = format!("-{}.{}-delete", partition.partition(), unique.simple());
    let topic: String = partition.topic().chars().take(DIR_NAME_LEN_MAX - suffix.len()).collect();
    topic + &suffix
}

/// Whether a directory of this name is one of a deleted topic, ours or Kafka's.
pub(super) fn is_deleted_dir(name: &str) -> bool {
    is_set_aside(name, "-delete")
}

/// Returns the topic name, which may be truncated, and the partition number in the name of a deleted partition's directory.
pub(super) fn deleted_partition(name: &str) -> Option<(&str, i32)> {
    parse_partition_dir(name.rsplit_once('.').filter(|_| is_deleted_dir(name))?.0)
}

/// Whether a directory of this name is what a Kafka broker makes of a partition for reasons that do not concern us.
pub(super) fn is_kafkas_own_dir(name: &str) -> bool {
    is_set_aside(name, "-future") || is_set_aside(name, "-stray")
}

/// Whether it is `<topic>-<partition>.<32 hex><suffix>`.
fn is_set_aside(name: &str, suffix: &str) -> bool {
    name.strip_suffix(suffix).and_then(|name| name.rsplit_once('.')).is_some_and(|(partition, unique)| {
        let is_unique = unique.len() == 32 && unique.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_unique && parse_partition_dir(partition).is_some()
    })
}

/// Topic and partition of a directory name: the digits behind the last `-` are the partition
/// (`LocalLog.parseTopicPartitionName`).
pub(crate) fn parse_partition_dir(name: &str) -> Option<(&str, i32)> {
    let (topic, partition) = name.rsplit_once('-')?;
    check_topic_name(topic).ok()?;
    let number: i32 = partition.parse().ok().filter(|number| 0 <= *number)?;
    (partition == number.to_string()).then_some((topic, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_not_every_system_takes() {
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
    fn names_that_kafka_takes() {
        for name in ["a", "orders", "A.b_c-9", "...", "__consumer_offsets", &"x".repeat(249)] {
            check_topic_name(name).unwrap();
        }
    }

    #[test]
    fn names_that_kafka_refuses() {
        for name in ["", ".", "..", "a/b", "a b", "a\0", "größe", "a:b", "../x", &"x".repeat(250)] {
            let error = check_topic_name(name).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::InvalidTopic { topic, .. } if topic == name), "{name}");
        }
    }

    #[test]
    fn directories_of_deleted_topics() {
        let unique = Uuid::from_u128(0x00112233_4455_6677_8899_aabbccddeeff);
        let name = deleted_dir_name(&TopicPartition::new("orders", 3), unique);
        assert_eq!(name, "orders-3.00112233445566778899aabbccddeeff-delete");
        let long = deleted_dir_name(&TopicPartition::new("x".repeat(249), 9999), unique);
        assert_eq!(long.len(), 255);
        for name in [&name, &long] {
            assert!(is_deleted_dir(name) && !is_kafkas_own_dir(name), "{name}");
        }
        for suffix in ["-future", "-stray"] {
            assert!(is_kafkas_own_dir(&name.replace("-delete", suffix)), "{suffix}");
        }
        for name in
            ["t-0-delete", "t-0.0f-delete", "t.00112233445566778899aabbccddeeff-delete", "t-0.x-delete", "-delete"]
        {
            assert!(!is_deleted_dir(name), "{name}");
        }
    }

    #[test]
    fn partition_directories() {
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
