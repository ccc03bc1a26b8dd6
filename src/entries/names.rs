//! The patterns of the table, and the names that contain a topic, a partition or an offset.

use super::{CLEAN_SHUTDOWN, META_PROPERTIES};
use crate::error::{Error, Result};
use crate::types::Offset;

/// Returns whether `name` matches a pattern of the table, in which `<…>` is a placeholder and `[…]` is optional.
pub(crate) fn name_matches(pattern: &str, name: &str) -> bool {
    let Some(start) = pattern.find(['<', '[']) else { return pattern == name };
    let (literal, pattern) = pattern.split_at(start);
    let Some(name) = name.strip_prefix(literal) else { return false };
    if let Some((optional, rest)) = pattern.strip_prefix('[').and_then(|pattern| pattern.split_once(']')) {
        return name_matches(rest, name) || name_matches(&format!("{optional}{rest}"), name);
    }
    let Some((placeholder, rest)) = pattern[1..].split_once('>') else { return false };
    let mut splits = (0..=name.len()).filter_map(|len| name.split_at_checked(len));
    splits.any(|(value, after)| name_matches(rest, after) && fills_placeholder(placeholder, value))
}

fn fills_placeholder(placeholder: &str, value: &str) -> bool {
    match placeholder {
        "topic" => check_topic_name(value).is_ok(),
        "partition" => parse_partition_number(value).is_some(),
        "offset" => value.len() == OFFSET_DIGITS && leading_offset(value).is_some(),
        "extension" => ["log", "index", "timeindex", "txnindex", "snapshot"].contains(&value),
        "number" => !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()),
        "spare" => (0..SPARE_INODE_FILE_COUNT).any(|number| value == number.to_string()),
        "hex" => value.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "uuid" => value.len() == 32 && fills_placeholder("hex", value),
        _ => placeholder == "any",
    }
}

/// The length of an offset in a file name.
pub(crate) const OFFSET_DIGITS: usize = 20;

/// Returns the offset with which `name` starts.
pub(crate) fn leading_offset(name: &str) -> Option<Offset> {
    name.get(..OFFSET_DIGITS).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
}

/// Returns the offset in `name`, if that matches `pattern`, which must start with `<offset>`.
pub(crate) fn offset_in_name(pattern: &str, name: &str) -> Option<Offset> {
    name_matches(pattern.strip_prefix("<offset>")?, name.get(OFFSET_DIGITS..)?).then(|| leading_offset(name))?
}

fn parse_partition_number(text: &str) -> Option<i32> {
    text.parse().ok().filter(|number: &i32| 0 <= *number && text == number.to_string())
}

/// Returns the name of the file of `topic`.
pub(crate) fn topic_file_name(topic: &str) -> String {
    format!("{topic}{TOPIC_FILE_EXTENSION}")
}

/// Maximum length of a topic name in bytes (Kafka's `Topic.MAX_NAME_LENGTH`).
const NAME_LEN_MAX: usize = 249;

/// Fails for topic names that Kafka rejects.
///
/// The rules are those of Kafka's `Topic.validate`.
pub(crate) fn check_topic_name(name: &str) -> Result<()> {
    let reason = if name.is_empty() {
        "it is empty"
    } else if name == "." || name == ".." {
        "\".\" and \"..\" are not allowed, because they refer to directories"
    } else if name.len() > NAME_LEN_MAX {
        "the name has more than 249 characters"
    } else if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        "only the letters a to z and A to Z, digits, \".\", \"_\" and \"-\" are allowed"
    } else {
        return Ok(());
    };
    Err(Error::invalid_topic(name, reason))
}

/// Parses the topic and the partition number from a directory name. The number follows the last `-`, as in Kafka's
/// `LocalLog.parseTopicPartitionName`.
pub(crate) fn parse_partition_dir(name: &str) -> Option<(&str, i32)> {
    let (topic, partition) = name.rsplit_once('-')?;
    check_topic_name(topic).ok()?;
    Some((topic, parse_partition_number(partition)?))
}

/// The extension of topic files, which store a topic's id, partition count and settings. The topic file decides whether
/// a topic exists.
const TOPIC_FILE_EXTENSION: &str = ".topic";

/// The end of the name of a directory in which a backup is built. It has the same effect as the marker.
pub(crate) const INCOMPLETE_BACKUP_SUFFIX: &str = ".incomplete.tmp";

/// The start of the name of a subdirectory with a backup that another process is copying.
pub(crate) const BACKUP_EXPORT_PREFIX: &str = "thalweg.export";

/// Returns the topic name if `name` is the name of a topic file.
pub(crate) fn topic_name_from_file_name(name: &str) -> Option<&str> {
    name.strip_suffix(TOPIC_FILE_EXTENSION).filter(|topic| check_topic_name(topic).is_ok())
}

/// Returns whether a file with this name identifies its directory as a data directory of thalweg or Kafka.
pub(crate) fn identifies_data_directory(name: &str) -> bool {
    [META_PROPERTIES, CLEAN_SHUTDOWN].contains(&name) || topic_name_from_file_name(name).is_some()
}

/// Number of empty files that are kept to reserve inodes. Deleting a topic or records needs one inode at a time, or two
/// if a segment is rolled. The number is higher because several deletions can run concurrently, and a new index file
/// may take a freed inode first.
pub(crate) const SPARE_INODE_FILE_COUNT: usize = 6;
