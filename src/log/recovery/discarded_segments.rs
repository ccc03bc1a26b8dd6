//! Segment files that an earlier recovery has cut off, and that a power cut has brought back, as it can on Btrfs.
//!
//! New records have reused their offsets since. Readers would look for those in the old file, because it starts later than the
//! segment that has them.

use std::io;
use std::ops::ControlFlow;

use super::quarantine::quarantine_file;
use super::report::DamagedFile;
use crate::log::log::LogContext;
use crate::segment::{ExpectedOffsets, SegmentFile, scan_until, segment_path};
use crate::sys::OpenMode;
use crate::types::{FilePos, Offset};

/// The base offset and the file length of a segment.
type FoundSegment = (Offset, FilePos);

/// Quarantines such files, and removes them from `segments`. `is_suspect` selects the segments to examine, by their base offsets.
/// `epoch_at` returns the leader epoch of an offset, which rises whenever records are cut off. An obsolete file therefore
/// starts with an older epoch, or with no valid batch.
pub(super) fn quarantine_discarded_segments(
    context: &LogContext,
    segments: &mut Vec<FoundSegment>,
    is_suspect: impl Fn(Offset) -> bool,
    epoch_at: impl Fn(Offset) -> Option<i32>,
) -> io::Result<Vec<DamagedFile>> {
    let (mut quarantined, mut kept) = (Vec::new(), Vec::new());
    for (base, len) in std::mem::take(segments) {
        // Reading a segment later reports an error that occurs here.
        if let Some(previous) = kept.last().filter(|_| is_suspect(base))
            && let Ok(epoch) = stored_epoch_at(context, (base, len), base)
            && epoch < epoch_at(base).or(Some(0))
            && stored_epoch_at(context, *previous, base).is_ok_and(|overlapping| epoch < overlapping)
        {
            let path = segment_path(&context.dir, base, SegmentFile::Log);
            let moved = quarantine_file(&*context.disk, &path, len.into())?;
            let what = "this segment is obsolete, because an earlier recovery truncated the log before it";
            quarantined.extend(moved.map(|path| DamagedFile::new(path, what)));
        } else {
            kept.push((base, len));
        }
    }
    *segments = kept;
    Ok(quarantined)
}

/// Returns the epoch of the first batch that ends after `offset`, if the segment is valid up to there.
fn stored_epoch_at(context: &LogContext, (base, len): FoundSegment, offset: Offset) -> io::Result<Option<i32>> {
    let file = context.disk.open(&segment_path(&context.dir, base, SegmentFile::Log), OpenMode::Read)?;
    let offset_gaps_allowed_below = context.offset_gaps_allowed_below;
    let expected = ExpectedOffsets { segment_base_offset: base, first_batch_offset: base, offset_gaps_allowed_below };
    let mut found = None;
    scan_until(&*file, 0..len, expected, |_, batch| {
        found = (offset < batch.next_offset()).then(|| batch.leader_epoch());
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::sys::{Cut, SimulatedDisk, Survival};
    use crate::{
        Broker, BrokerConfig, Durability, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
    };

    fn send(broker: &Broker, count: usize, value: &[u8]) {
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..count {
            producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
        }
    }

    #[test]
    fn discarded_segment_that_reappears_hides_no_record() {
        for is_empty in [false, true] {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
            let broker = disk.open_broker(&first, BrokerConfig::new()).unwrap();
            broker
                .create_topic("t", 1, TopicConfig::new().durability(Durability::Os).internal_segment_bytes(1000))
                .unwrap();
            send(&broker, 3, &[1; 400]);
            disk.cut(&Cut { at: disk.operations(), survival: Survival::Entries, seed: 0 })
                .write(&first, &second)
                .unwrap();

            let reopened = Broker::open(&second).unwrap();
            send(&reopened, 20, b"new");
            reopened.close().unwrap();
            let name = "t-0/00000000000000000002.log";
            assert!(!second.join(name).exists());
            fs::write(second.join(name), if is_empty { Vec::new() } else { fs::read(first.join(name)).unwrap() })
                .unwrap();

            let reopened = Broker::open(&second).unwrap();
            let fetched = reopened.partition(&TopicPartition::new("t", 0)).unwrap().fetch(2, &FetchOptions::new());
            let records = fetched.unwrap().decode(true).unwrap();
            assert_eq!(records.iter().map(|record| record.value().unwrap()).collect::<Vec<_>>(), [b"new"; 18]);
        }
    }
}
