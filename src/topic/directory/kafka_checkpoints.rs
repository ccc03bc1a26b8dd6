//! What a Kafka broker has written down about its logs, in files that it keeps for all of them together.
//!
//! | file | what it says of a partition | taken over as |
//! |---|---|---|
//! | `log-start-offset-checkpoint` | the log start, where that is not the first offset of a segment | the log start |
//! | `recovery-point-offset-checkpoint` | up to where it was synced; after a clean stop, to its end | the recovery point: damage below it is not cut off |
//! | `cleaner-offset-checkpoint` | how far compaction has come | the same |
//!
//! They are read when a log is found that has no checkpoint of its own. It gets one when it opens without damage, and these
//! files are not asked again. They stay what they are. Rule: Kafka's `OffsetCheckpointFile`.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use crate::log::{Checkpoint, DamagedFile};
use crate::sys::{Disk, OpenMode};
use crate::types::{Offset, TopicPartition};

const LOG_START: &str = "log-start-offset-checkpoint";
const RECOVERY_POINT: &str = "recovery-point-offset-checkpoint";
const CLEANER: &str = "cleaner-offset-checkpoint";

/// Bytes that are read of a file: more than a million partitions take.
const LEN_MAX: u64 = 1 << 28;

/// Offsets by partition.
type Offsets = HashMap<TopicPartition, Offset>;

/// What the files say.
#[derive(Debug, Default)]
pub(in crate::topic) struct KafkaCheckpoints {
    log_start: Offsets,
    recovery_point: Offsets,
    cleaner: Offsets,
}

impl KafkaCheckpoints {
    /// Reads the files in `dir` that are there. What is wrong with one is added to `damaged`, and it counts for nothing.
    pub(in crate::topic) fn load(disk: &dyn Disk, dir: &Path, damaged: &mut Vec<DamagedFile>) -> Self {
        let mut load = |name: &str, instead: &str| {
            let path = dir.join(name);
            let read = match read(disk, &path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Offsets::new(),
                Err(error) => Err(format!("could not read: {error}")),
                Ok(text) => parse(&text),
            };
            read.unwrap_or_else(|what| {
                damaged.push(DamagedFile::new(path, format!("{what}; {instead}")));
                Offsets::new()
            })
        };
        KafkaCheckpoints {
            log_start: load(LOG_START, "logs start with their first segment, and deleted records may be back"),
            recovery_point: load(RECOVERY_POINT, "the end of each log is where its whole batches end"),
            cleaner: load(CLEANER, "compaction begins anew"),
        }
    }

    /// What they say of a partition, if anything: nothing can be missing from a log of which they say nothing.
    pub(in crate::topic) fn of(&self, partition: &TopicPartition) -> Option<Checkpoint> {
        let [log_start, recovery_point, cleaner] = [&self.log_start, &self.recovery_point, &self.cleaner]
            .map(|offsets| offsets.get(partition).copied().unwrap_or(0));
        (0 < log_start.max(recovery_point)).then(|| Checkpoint::of_elsewhere(log_start, recovery_point, cleaner))
    }
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut content = vec![0; usize::try_from(file.len()?.min(LEN_MAX)).unwrap_or_default()];
    let read = file.read_at(&mut content, 0)?;
    content.truncate(read);
    Ok(String::from_utf8_lossy(&content).into_owned())
}

/// Version 0, the number of entries, and `topic partition offset` for each. An empty file has none.
fn parse(text: &str) -> Result<Offsets, String> {
    let mut lines = text.lines();
    match lines.next() {
        None => return Ok(Offsets::new()),
        Some("0") => {}
        Some(_) => return Err("the version is not 0".to_owned()),
    }
    let count: usize = lines.next().and_then(|line| line.parse().ok()).ok_or("the number of entries is missing")?;
    let entry = |line: &str| {
        let mut fields = line.split(' ');
        let (topic, partition, offset) = (fields.next()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        (0 <= offset && fields.next().is_none()).then(|| (TopicPartition::new(topic, partition), offset))
    };
    let offsets: Offsets = lines
        .map(|line| entry(line).ok_or_else(|| format!("\"{}\" is no entry", line.escape_default())))
        .collect::<Result<_, _>>()?;
    if offsets.len() == count { Ok(offsets) } else { Err(format!("it has {} entries but says {count}", offsets.len())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_checkpoint_is_refused() {
        assert!(parse("").unwrap().is_empty());
        let whole = "0\n2\norders 0 5\na-b.c 11 7000000000\n";
        let offsets = parse(whole).unwrap();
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
