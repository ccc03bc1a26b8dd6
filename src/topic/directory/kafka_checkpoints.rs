//! Import of Kafka's offset checkpoint files, each of which covers all logs of a data directory.
//!
//! | file | content for each partition | imported as |
//! |---|---|---|
//! | `log-start-offset-checkpoint` | the log start, if it is not the base offset of a segment | the log start |
//! | `recovery-point-offset-checkpoint` | the synced offset, which is the log end after a clean shutdown | the recovery point; corruption below it is not truncated |
//! | `cleaner-offset-checkpoint` | the offset up to which the log is compacted | the cleaner offset |
//!
//! These files are read for a log that has no thalweg checkpoint. Once the log opens without corruption, it gets its
//! own checkpoint, and they are no longer used for it. They are never modified. The format is that of Kafka's
//! `OffsetCheckpointFile`.

use std::io;
use std::path::Path;

use crate::collections::HashMap;
use crate::entries::{KAFKA_CLEANER_CHECKPOINT, KAFKA_LOG_START_CHECKPOINT, KAFKA_RECOVERY_CHECKPOINT};
use crate::log::{Checkpoint, DamagedFile};
use crate::sys::{Disk, read_up_to};
use crate::types::{Offset, TopicPartition};

/// Maximum number of bytes read from a file, which is enough for more than a million partitions.
const MAX_FILE_BYTES: u64 = 1 << 28;

/// The entries of one checkpoint file.
type PartitionOffsets = HashMap<TopicPartition, Offset>;

/// The contents of Kafka's three offset checkpoint files.
#[derive(Debug, Default)]
pub(in crate::topic) struct KafkaCheckpoints {
    log_start: PartitionOffsets,
    recovery_point: PartitionOffsets,
    cleaner: PartitionOffsets,
}

impl KafkaCheckpoints {
    /// Reads the checkpoint files that exist in `dir`. A corrupt or unreadable file is added to `damaged` and treated
    /// as empty.
    pub(in crate::topic) fn load(disk: &dyn Disk, dir: &Path, damaged: &mut Vec<DamagedFile>) -> Self {
        let mut load = |name: &str, consequence: &str| {
            let path = dir.join(name);
            let read = match read_up_to(disk, &path, MAX_FILE_BYTES) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return PartitionOffsets::default(),
                Err(error) => Err(format!("could not read: {error}")),
                Ok(content) => parse(&String::from_utf8_lossy(&content)),
            };
            read.unwrap_or_else(|what| {
                damaged.push(DamagedFile::new(path, format!("{what}; {consequence}")));
                PartitionOffsets::default()
            })
        };
        KafkaCheckpoints {
            log_start: load(
                KAFKA_LOG_START_CHECKPOINT,
                "without Kafka's log start offsets, each imported log starts at its first segment, so deleted \
             records may reappear",
            ),
            recovery_point: load(
                KAFKA_RECOVERY_CHECKPOINT,
                "without Kafka's recovery points, each imported log ends at its last intact batch",
            ),
            cleaner: load(
                KAFKA_CLEANER_CHECKPOINT,
                "without Kafka's cleaner offsets, compaction restarts from the log start",
            ),
        }
    }

    /// Returns the checkpoint for a partition, or `None` if the files record neither a log start nor a recovery point
    /// above 0 for it.
    pub(in crate::topic) fn for_partition(&self, partition: &TopicPartition) -> Option<Checkpoint> {
        let [log_start, recovery_point, cleaner] = [&self.log_start, &self.recovery_point, &self.cleaner]
            .map(|offsets| offsets.get(partition).copied().unwrap_or(0));
        (0 < log_start.max(recovery_point))
            .then(|| Checkpoint::from_imported_offsets(log_start, recovery_point, cleaner))
    }
}

/// Parses a checkpoint file: the version 0, the number of entries, and one line `topic partition offset` per entry. An
/// empty file has no entries.
fn parse(text: &str) -> Result<PartitionOffsets, String> {
    let mut lines = text.lines();
    match lines.next() {
        None => return Ok(PartitionOffsets::default()),
        Some("0") => {}
        Some(_) => return Err("the checkpoint file has an unsupported version: expected version 0".to_owned()),
    }
    let count: usize = lines
        .next()
        .and_then(|line| line.parse().ok())
        .ok_or("the number of entries is missing from the checkpoint file")?;
    let entry = |line: &str| {
        let mut fields = line.split(' ');
        let (topic, partition, offset) = (fields.next()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        (0 <= offset && fields.next().is_none()).then(|| (TopicPartition::new(topic, partition), offset))
    };
    let offsets: PartitionOffsets = lines
        .map(|line| entry(line).ok_or_else(|| format!("\"{}\" is not a valid entry", line.escape_default())))
        .collect::<Result<_, _>>()?;
    if offsets.len() == count {
        Ok(offsets)
    } else {
        Err(format!("the file has {} entries, but its header declares {count}", offsets.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_checkpoint_files_are_rejected() {
        assert!(parse("").unwrap().is_empty());
        let valid = "0\n2\norders 0 5\na-b.c 11 7000000000\n";
        let offsets = parse(valid).unwrap();
        assert_eq!(offsets[&TopicPartition::new("a-b.c", 11)], 7_000_000_000);
        for wrong in [
            "1\n0\n",
            "0\n",
            "0\n1\n",
            "0\n1\norders 0 5\norders 1 5\n",
            "0\n1\norders 0\n",
            "0\n1\norders 0 -5\n",
            "\0\0\0",
        ] {
            parse(wrong).unwrap_err();
        }
    }
}
