//! The topic file, which defines a topic: its id, its partition count, and all its settings.
//!
//! It consists of `key=value` lines like a Java properties file, with Kafka's keys for the settings. The last line
//! holds the CRC-32 of everything before it:
//!
//! ```text
//! version=1
//! topic.id=8XvtwWhcQ4WbGEcuGqCYmA
//! partitions=4
//! segment.bytes=134217728
//! ...
//! crc32=b1e3e9f2
//! ```
//!
//! A topic that is being created or deleted has a line `state=creating` or `state=deleting` after the version. The next
//! open rolls back such a creation, and completes such a deletion. Without that line, the topic is live.
//!
//! Some topics, such as the offsets topic, *materialize* their partitions [on demand](crate::topic::internal): a
//! partition gets its directory when it is first needed. Until all have one, a line such as `made: 3 12` lists those
//! that do. It has no `=`, because the first release would parse such a line as a setting.
//!
//! All settings are written, including defaults, so that a topic keeps its settings when a later release changes a
//! default. A line such as `explicit: retention.ms min.insync.replicas:1` lists those that were given explicitly, with the
//! values of keys that have no effect. It has no `=` either, so older releases skip it.

use std::fmt::Write;
use std::path::Path;

use uuid::Uuid;

use super::small_file::read_text;
use crate::collections::SortedSet;
use crate::config::TopicConfig;
use crate::entries::{ChecksummedText, PARTITION_METADATA_FILE};
use crate::sys::{Disk, if_exists};
use crate::topic::topics::MAX_PARTITIONS;

/// The parsed content of a topic file.
#[derive(Clone, Debug)]
pub(crate) struct TopicFile {
    pub(crate) state: TopicState,
    pub(crate) id: Uuid,
    pub(crate) partitions: i32,
    /// The numbers of the partitions whose directory has been created, or `None` if that is all of them. A partition
    /// without a directory has never held a record.
    pub(crate) partitions_with_directory: Option<SortedSet<i32>>,
    pub(crate) config: TopicConfig,
}

/// The lifecycle state of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicState {
    /// The partition directories are being created, and are not yet in use.
    Creating,
    /// The topic exists and can be used.
    Live,
    /// The topic is deleted, and its directories are being removed.
    Deleting,
}

impl TopicFile {
    /// Reads the topic file at `path`. Returns `None` if it is missing, unreadable or invalid.
    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Option<Self> {
        TopicFile::from_text(&read_text(disk, path).ok()?).ok()
    }

    /// Returns whether `partition` exists in this topic and its directory has been created. If so, a missing directory
    /// means that its records are lost.
    pub(crate) fn has_partition_directory(&self, partition: i32) -> bool {
        (0..self.partitions).contains(&partition)
            && self
                .partitions_with_directory
                .as_ref()
                .is_none_or(|partitions_with_directory| partitions_with_directory.contains(&partition))
    }

    /// Returns this topic file with `partition` added to the list of partitions whose directory has been created.
    pub(in crate::topic) fn with_partition_directory(mut self, partition: i32) -> Self {
        if let Some(partitions_with_directory) = &mut self.partitions_with_directory {
            partitions_with_directory.insert(partition);
        }
        self.partitions_with_directory.take_if(|numbers| i32::try_from(numbers.len()) == Ok(self.partitions));
        self
    }

    /// Serializes the file, including its checksum.
    pub(crate) fn to_text(&self) -> String {
        let state = match self.state {
            TopicState::Creating => "state=creating\n",
            TopicState::Live => "",
            TopicState::Deleting => "state=deleting\n",
        };
        let id = encode_topic_id(self.id);
        let mut text = format!("version=1\n{state}topic.id={id}\npartitions={}\n", self.partitions);
        if let Some(partitions_with_directory) = &self.partitions_with_directory {
            text += CREATED_PARTITIONS_PREFIX;
            for partition in partitions_with_directory {
                _ = write!(text, " {partition}");
            }
            text.push('\n');
        }
        for (key, value) in self.config.to_properties() {
            let _ = writeln!(text, "{key}={value}"); // writing to a String cannot fail
        }
        let explicit = self.config.explicit_list();
        if !explicit.is_empty() {
            _ = writeln!(text, "{EXPLICIT_SETTINGS_PREFIX} {explicit}");
        }
        ChecksummedText::TopicFile.encode(&text)
    }

    /// Parses a topic file. The error describes why it is invalid.
    pub(crate) fn from_text(text: &str) -> Result<Self, String> {
        let body = ChecksummedText::TopicFile.decode(text)?;
        let value = |key| ChecksummedText::TopicFile.value(body, key);
        let version = value("version").unwrap_or("(none)");
        if version != "1" {
            return Err(format!("topic file version {version} is not supported by this release"));
        }
        let settings =
            body.lines().filter_map(|line| line.split_once('=')).filter(|(key, _)| !NON_CONFIG_KEYS.contains(key));
        let state = match value("state") {
            None => TopicState::Live,
            Some("creating") => TopicState::Creating,
            Some("deleting") => TopicState::Deleting,
            Some(state) => return Err(format!("topic state {state} is not supported by this release")),
        };
        let partitions = value("partitions")
            .and_then(|count| count.parse().ok())
            .filter(|count| (1..=MAX_PARTITIONS).contains(count))
            .ok_or("the number of partitions is missing or out of range")?;
        let partitions_with_directory =
            body.lines().find_map(|line| line.strip_prefix(CREATED_PARTITIONS_PREFIX)).map(|list| {
                let number = |text: &str| text.parse().ok().filter(|number| (0..partitions).contains(number));
                list.split_whitespace()
                    .map(number)
                    .collect::<Option<_>>()
                    .ok_or("the list of materialized partitions is invalid")
            });
        let explicit = body.lines().find_map(|line| line.strip_prefix(EXPLICIT_SETTINGS_PREFIX)).unwrap_or_default();
        Ok(TopicFile {
            state,
            id: value("topic.id").and_then(parse_topic_id).ok_or("the topic id is missing")?,
            partitions,
            partitions_with_directory: partitions_with_directory.transpose()?,
            config: TopicConfig::from_properties(settings)
                .map_err(|error| error.to_string())?
                .with_explicit_list(explicit),
        })
    }

    /// Returns the format version of a topic file that has a valid checksum, but a version that this release does not
    /// support. Returns `None` for a supported or corrupt file.
    pub(crate) fn unsupported_version(text: &str) -> Option<&str> {
        let body = ChecksummedText::TopicFile.decode(text).ok()?;
        ChecksummedText::TopicFile.value(body, "version").filter(|version| *version != "1")
    }
}

/// The prefix of the line in a topic file that lists the partitions whose directory has been created.
const CREATED_PARTITIONS_PREFIX: &str = "made:";

/// The prefix of the line in a topic file that lists the settings that were given explicitly.
const EXPLICIT_SETTINGS_PREFIX: &str = "explicit:";

const NON_CONFIG_KEYS: [&str; 4] = ["version", "state", "topic.id", "partitions"];

const BASE64_URL_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encodes a topic id as 22 characters of URL-safe base64 without padding, like Kafka's `Uuid.toString`.
pub(crate) fn encode_topic_id(id: Uuid) -> String {
    // 22 characters hold 132 bits, so the 128 bits of the id are followed by four zero bits.
    let bits = id.as_u128();
    let sextet = |index: u32| if index == 21 { bits << 4 } else { bits >> (122 - 6 * index) } & 63;
    (0..22).filter_map(|index| BASE64_URL_ALPHABET.get(sextet(index) as usize)).map(|byte| char::from(*byte)).collect()
}

/// Parses the output of [`encode_topic_id`]. The nil UUID is rejected.
pub(crate) fn parse_topic_id(text: &str) -> Option<Uuid> {
    let sextets = text
        .bytes()
        .map(|byte| BASE64_URL_ALPHABET.iter().position(|letter| *letter == byte).map(|index| index as u128));
    let bits = sextets.enumerate().try_fold(0u128, |bits, (index, sextet)| match index {
        0..=20 => Some(bits << 6 | sextet?),
        21 => sextet.filter(|sextet| sextet & 15 == 0).map(|sextet| bits << 2 | sextet >> 4),
        _ => None,
    })?;
    (text.len() == 22 && bits != 0).then(|| Uuid::from_u128(bits))
}

/// Returns the content of Kafka's `partition.metadata` for this topic id.
pub(crate) fn partition_metadata(id: Uuid) -> String {
    format!("version: 0\ntopic_id: {}", encode_topic_id(id))
}

/// Parses the topic id from the content of a `partition.metadata` file.
pub(crate) fn id_in_partition_metadata(text: &str) -> Option<Uuid> {
    text.lines().find_map(|line| parse_topic_id(line.strip_prefix("topic_id:")?.trim()))
}

/// Returns whether `text` is a plausible `meta.properties`. That file has no checksum, so only its version is checked.
pub(crate) fn is_meta_properties(text: &str) -> bool {
    text.lines().any(|line| ["version=1", "version=0"].contains(&line.trim_end()))
}

/// Reads the topic id from the `partition.metadata` in `dir`.
pub(crate) fn topic_id_in(disk: &dyn Disk, dir: &Path) -> Option<Uuid> {
    read_topic_id(disk, dir).ok()?
}

/// Like [`topic_id_in`], but fails if the file exists and cannot be read.
pub(super) fn read_topic_id(disk: &dyn Disk, dir: &Path) -> std::io::Result<Option<Uuid>> {
    let text = if_exists(read_text(disk, &dir.join(PARTITION_METADATA_FILE)))?;
    Ok(text.and_then(|text| id_in_partition_metadata(&text)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn sample() -> TopicFile {
        let id = Uuid::from_u128(0x00112233_4455_6677_8899_aabbccddeeff);
        let config = TopicConfig::new().segment_bytes(1 << 20).flush_interval(Duration::from_millis(77));
        TopicFile { state: TopicState::Live, id, partitions: 4, partitions_with_directory: None, config }
    }

    #[test]
    fn topic_file_round_trips_in_every_state() {
        for state in [TopicState::Creating, TopicState::Live, TopicState::Deleting] {
            let text = TopicFile { state, ..sample() }.to_text();
            assert_eq!(text.contains("state="), state != TopicState::Live);
            let read = TopicFile::from_text(&text).unwrap();
            assert_eq!((read.state, read.id, read.partitions), (state, sample().id, 4));
            assert_eq!(read.config.to_properties(), sample().config.to_properties());
        }
    }

    /// Also checks that a list with an invalid partition number is rejected.
    #[test]
    fn topic_file_round_trips_the_list_of_created_partitions() {
        let mut file = TopicFile { partitions_with_directory: Some(SortedSet::new()), ..sample() };
        for number in [3, 0, 3, 2] {
            assert!(!file.has_partition_directory(1));
            file = TopicFile::from_text(&file.with_partition_directory(number).to_text()).unwrap();
            assert!(file.has_partition_directory(number));
        }
        let text = file.to_text();
        assert!(text.contains("\npartitions=4\nmade: 0 2 3\n"), "{text}");
        for (former, other) in [("made: 0", "made: -1"), ("2 3", "2 4"), ("2 3", "2 x")] {
            let body = text.rsplit_once("crc32=").unwrap().0.replace(former, other);
            let text = format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()));
            assert!(TopicFile::from_text(&text).unwrap_err().contains("materialized partitions"), "{other}");
        }
        assert_eq!(
            file.with_partition_directory(1).to_text(),
            sample().to_text(),
            "a fully materialized topic should use the first release's format"
        );
    }

    /// Covers a partition count that is out of range, and an unknown format version.
    #[test]
    fn topic_file_with_invalid_values_is_rejected() {
        let with_sum = |body: &str| format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()));
        let text = sample().to_text();
        let body = text.rsplit_once("crc32=").unwrap().0;
        assert_eq!(TopicFile::unsupported_version(&text), None);
        for count in ["0", "-1", "10001", "2147483647", "x"] {
            let text = with_sum(&body.replace("partitions=4", &format!("partitions={count}")));
            assert!(TopicFile::from_text(&text).unwrap_err().contains("number of partitions"), "{count}");
        }
        TopicFile::from_text(&with_sum(&body.replace("partitions=4", "partitions=10000"))).unwrap();
        let newer = with_sum(&body.replace("version=1", "version=2"));
        assert_eq!(TopicFile::unsupported_version(&newer), Some("2"));
        TopicFile::from_text(&newer).unwrap_err();
        assert_eq!(TopicFile::unsupported_version(&newer[1..]), None, "damaged");
    }

    #[test]
    fn corruption_of_the_topic_file_is_detected() {
        let text = sample().to_text();
        for len in 0..text.len() {
            TopicFile::from_text(&text[..len]).unwrap_err();
        }
        for index in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[index] ^= 1;
            TopicFile::from_text(std::str::from_utf8(&bytes).unwrap()).unwrap_err();
        }
    }

    #[test]
    fn topic_id_encoding_matches_kafka() {
        // Computed with Java: new Uuid(0x0011223344556677L, 0x8899aabbccddeeffL).toString()
        assert_eq!(encode_topic_id(sample().id), "ABEiM0RVZneImaq7zN3u_w");
        assert_eq!(parse_topic_id("ABEiM0RVZneImaq7zN3u_w"), Some(sample().id));
        for wrong in
            ["", "AAAAAAAAAAAAAAAAAAAAAA", "ABEiM0RVZneImaq7zN3u_x", "ABEiM0RVZneImaq7zN3u_", "ABEiM0RVZneImaq7zN3u/w"]
        {
            assert_eq!(parse_topic_id(wrong), None, "{wrong}");
        }
        assert_eq!(id_in_partition_metadata(&partition_metadata(sample().id)), Some(sample().id));
    }
}
