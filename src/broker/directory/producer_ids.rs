//! Allocation of ids for idempotent producers.
//!
//! A partition distinguishes producers by their ids, so an id must never be allocated twice in a data directory, even
//! across crashes. Ids are allocated in blocks of 1000. Before the first id of a block is used, the start of the next
//! block is written durably to the file `producer-ids`. Its format resembles a checkpoint file:
//!
//! ```text
//! 0
//! 1
//! next-id 02305843009213694000
//! crc32 1c291ca3
//! ```
//!
//! If the file is missing or corrupt, it is unknown which ids were used by this directory, or by the Kafka broker or
//! directory that it was copied from. The first block then starts at a random number below 2^62. With a thousand such
//! directories of a million ids each, the probability that any two collide is below one in a million. Backups therefore
//! omit the file, and logs from two backups can even be combined.
//!
//! The file is written when the first id is allocated, not when the directory is opened.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::entries::{ChecksummedText, PRODUCER_IDS, PRODUCER_IDS_TEMP};
use crate::error::{Error, Result};
use crate::log::DamagedFile;
use crate::random::random_uuid;
use crate::sync::{Arc, Mutex};
use crate::sys::{Disk, DiskSpaceReserve, IoContext, SyncPoint, if_exists, write_via_temporary};
use crate::topic::read_text;

/// Number of ids per block, as in Kafka. Each block costs one write, and a crash skips at most one block.
const IDS_PER_BLOCK: i64 = 1000;

/// The exclusive upper bound for a randomly chosen first producer id. It is half the range of `i64`, so that 2^62 ids
/// remain for later allocations.
const RANDOM_FIRST_ID_UPPER_BOUND: u128 = 1 << 62;

/// Allocates producer ids that are unique within the data directory.
#[derive(Debug)]
pub(crate) struct ProducerIds {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Preallocated disk space that is released to write the `producer-ids` file on a full disk. A new producer must
    /// get an id even then, because freeing space may require it to write a record.
    disk_space_reserve: Arc<DiskSpaceReserve>,
    state: Mutex<ProducerIdState>,
}

#[derive(Debug, Default)]
struct ProducerIdState {
    /// The ids of the current block that are not allocated yet. The `producer-ids` file already records the whole block
    /// as used.
    block: Range<i64>,
    /// The first id of the next block of producer ids, or `None` until the `producer-ids` file has been read.
    next_block_start: Option<i64>,
    /// Set at shutdown, after which another broker may own the directory.
    closed: bool,
}

impl ProducerIds {
    /// Creates the allocator for the data directory `dir`, without any I/O.
    pub(in crate::broker) fn new(disk: Arc<dyn Disk>, dir: &Path, disk_space_reserve: Arc<DiskSpaceReserve>) -> Self {
        ProducerIds { disk, path: dir.join(PRODUCER_IDS), disk_space_reserve, state: Mutex::default() }
    }

    /// Allocates an id that has never been used and will not be allocated again.
    ///
    /// # Errors
    ///
    /// A disk error if the next block cannot be reserved, in which case the next call retries. `Closed` after shutdown.
    pub(crate) fn next(&self) -> Result<i64> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Error::closed());
        }
        if let Some(id) = state.block.next() {
            return Ok(id);
        }
        let block_start = match state.next_block_start.filter(|next| is_valid_block_start(*next)) {
            Some(next) => next,
            None => self.load_next_block_start()?.unwrap_or_else(random_block_start),
        };
        let end = block_start + IDS_PER_BLOCK;
        state.next_block_start = Some(block_start); // a failed write allocates no id, so the retry can start here too
        self.store_next_block_start(end)?;
        state.next_block_start = Some(end);
        state.block = block_start + 1..end;
        Ok(block_start)
    }

    /// Returns a report for the `producer-ids` file if it is corrupt.
    pub(in crate::broker) fn id_file_damage(&self) -> Option<DamagedFile> {
        let text = read_text(&*self.disk, &self.path).ok()?;
        let is_damaged = parse_id_file(&text).is_none();
        is_damaged.then(|| {
            DamagedFile::new(
                self.path.clone(),
                "the producer id file is corrupt, so new producer ids start at a random number to avoid reusing \
                 old ones",
            )
        })
    }

    /// Makes all further allocations fail.
    pub(in crate::broker) fn close(&self) {
        self.state.lock().closed = true;
    }

    /// Reads the first id of the next block from the `producer-ids` file. Returns `None` if the file is missing or
    /// corrupt.
    fn load_next_block_start(&self) -> Result<Option<i64>> {
        let text = if_exists(read_text(&*self.disk, &self.path));
        Ok(text.context("read the producer ids", &self.path)?.as_deref().and_then(parse_id_file))
    }

    fn store_next_block_start(&self, next: i64) -> Result<()> {
        let (text, points) = (format_id_file(next), [SyncPoint::ProducerIds, SyncPoint::ProducerIdsName]);
        let store = || write_via_temporary(&*self.disk, PRODUCER_IDS_TEMP, &self.path, text.as_bytes(), points);
        self.disk_space_reserve.retry_io_releasing_space(store).context("write the producer ids", &self.path)
    }
}

fn random_block_start() -> i64 {
    i64::try_from(random_uuid().as_u128() % RANDOM_FIRST_ID_UPPER_BOUND).unwrap_or(0) / IDS_PER_BLOCK * IDS_PER_BLOCK
}

/// Returns whether `next` can be the first id of a block of producer ids, so that all ids of the block are valid
/// non-negative `i64` values.
fn is_valid_block_start(next: i64) -> bool {
    (0..=i64::MAX - IDS_PER_BLOCK).contains(&next)
}

fn format_id_file(next: i64) -> String {
    ChecksummedText::Checkpoint.encode(&format!("0\n1\nnext-id {next:020}\n"))
}

fn parse_id_file(text: &str) -> Option<i64> {
    let next = ChecksummedText::Checkpoint.value(text, "next-id")?.parse().ok()?;
    (is_valid_block_start(next) && format_id_file(next) == text).then_some(next)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::io;

    use super::*;
    use crate::error::ErrorKind;
    use crate::sys::{FaultyDisk, RealDisk};

    fn ids(dir: &Path) -> ProducerIds {
        ProducerIds::new(Arc::new(RealDisk::default()), dir, Arc::default())
    }

    fn allocate_unique(ids: &ProducerIds, count: usize, seen: &mut HashSet<i64>) {
        for _ in 0..count {
            let id = ids.next().unwrap();
            assert!(0 <= id && seen.insert(id), "id {id} was allocated twice");
        }
    }

    #[test]
    fn producer_ids_are_unique_across_restarts() {
        let (dir, mut seen) = (tempfile::tempdir().unwrap(), HashSet::new());
        for count in [1, 2500, 3, 999, 1000, 1001] {
            allocate_unique(&ids(dir.path()), count, &mut seen); // not closed, as if the process were killed
        }
        let (lowest, highest) = (seen.iter().min().unwrap(), seen.iter().max().unwrap());
        assert!(highest - lowest < 12_000, "blocks should be consecutive");
    }

    #[test]
    fn producer_id_file_is_written_once_per_block_of_ids() {
        let dir = tempfile::tempdir().unwrap();
        let ids = ids(dir.path());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        ids.next().unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "a temporary file was left");
        let text = std::fs::read_to_string(dir.path().join(PRODUCER_IDS)).unwrap();
        ids.next().unwrap();
        assert_eq!(
            std::fs::read_to_string(dir.path().join(PRODUCER_IDS)).unwrap(),
            text,
            "the file was rewritten within a block"
        );
    }

    #[test]
    fn producer_ids_stay_unique_after_losing_the_id_file() {
        let (dir, mut seen) = (tempfile::tempdir().unwrap(), HashSet::new());
        let path = dir.path().join(PRODUCER_IDS);
        let corrupt: [fn(&Path); 5] = [
            |path| std::fs::remove_file(path).unwrap(),
            |path| std::fs::write(path, "").unwrap(),
            |path| std::fs::write(path, "0\n1\nnext-id 00000000000000000000\ncrc32 00000000\n").unwrap(),
            |path| std::fs::write(path, [0xff; 60]).unwrap(),
            |path| std::fs::write(path, format_id_file(i64::MAX - 3)).unwrap(),
        ];
        for corrupt in corrupt {
            allocate_unique(&ids(dir.path()), 1500, &mut seen);
            corrupt(&path);
        }
        allocate_unique(&ids(dir.path()), 1500, &mut seen);
    }

    #[test]
    fn corruption_of_the_producer_id_file_is_detected() {
        let text = format_id_file(4_711_000);
        assert_eq!(parse_id_file(&text), Some(4_711_000));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!(parse_id_file(&String::from_utf8(bytes).unwrap()), None, "byte {at}");
            assert_eq!(parse_id_file(&text[..at]), None, "truncated to {at} bytes");
        }
    }

    #[test]
    fn id_allocation_can_be_retried_after_a_failed_write() {
        let (dir, mut seen) = (tempfile::tempdir().unwrap(), HashSet::new());
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let ids = ProducerIds::new(Arc::new(disk), dir.path(), Arc::default());
        for fault in
            [&faults.next_create_error, &faults.next_write_error, &faults.next_sync_error, &faults.next_rename_error]
        {
            *fault.lock() = Some(io::ErrorKind::Other);
            ids.next().unwrap_err();
            allocate_unique(&ids, 1000, &mut seen); // uses up one block
        }
        *faults.next_rename_error.lock() = Some(io::ErrorKind::Other);
        ids.next().unwrap_err();
        allocate_unique(&self::ids(dir.path()), 1001, &mut seen);
    }

    /// Returns how many ids are allocated a second time after simulated power cuts, with the sync `skipped_sync`
    /// disabled.
    #[cfg(feature = "simulation")]
    fn count_reused_ids(skipped_sync: Option<SyncPoint>) -> usize {
        use crate::search_size::search_size;
        use crate::simulation::{Cut, SimulatedDisk, Survival};

        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let disk = SimulatedDisk::new();
        if let Some(point) = skipped_sync {
            disk.switch_off(point);
        }
        let mut allocated = Vec::new(); // each id with the number of disk operations at its allocation
        for count in [1, 1500, 1001] {
            let ids = ProducerIds::new(Arc::new(disk.clone()), &data, Arc::default());
            for _ in 0..count {
                allocated.push((ids.next().unwrap(), disk.operations()));
            }
        }
        let mut reused = 0;
        for at in 1..=disk.operations() {
            for (survival, seed) in
                [(Survival::Nothing, 0)].into_iter().chain((1..=search_size(1, 20)).map(|seed| (Survival::Some, seed)))
            {
                let after = tempfile::tempdir().unwrap();
                disk.cut(&Cut { at, survival, seed }).write(&data, after.path()).unwrap();
                let mut seen: HashSet<_> = allocated.iter().filter(|(_, by)| *by <= at).map(|(id, _)| *id).collect();
                let ids = ids(after.path());
                reused += (0..1500).filter(|_| !seen.insert(ids.next().unwrap())).count();
            }
        }
        reused
    }

    #[test]
    #[cfg(feature = "simulation")]
    fn ids_stay_unique_after_a_power_cut() {
        assert_eq!(count_reused_ids(None), 0);
        assert!(
            count_reused_ids(Some(SyncPoint::ProducerIdsName)) > 0,
            "omitting the directory sync should cause duplicate ids"
        );
        // Without the sync of its content, the file is corrupt. That is detected, so no id is reused.
        assert_eq!(count_reused_ids(Some(SyncPoint::ProducerIds)), 0);
    }

    #[test]
    fn producer_id_allocation_fails_after_close() {
        let dir = tempfile::tempdir().unwrap();
        let ids = ids(dir.path());
        ids.next().unwrap();
        ids.close();
        assert_eq!(*ids.next().unwrap_err().kind(), ErrorKind::Closed);
    }
}
