//! A thread that checks progress and cost while the load and the faults continue. Its calls are not part of the history.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::replica::{ReplicaState, ReplicaStats};
use thalweg::scheduler::thread;
use thalweg::simulation::Background;
use thalweg::{FetchOptions, Offset, TopicPartition};

use super::Actors;
use super::jobs::QUEUE;
use super::readers::read_to_end;
use crate::history::LATENESS_MAX;
use crate::models::faults::Need;
use crate::models::misses::check_misses_are_possible;
use crate::models::read::{Batch, Read};
use crate::models::space::Waste;
use crate::models::topics::{CHANGING, Place, STABLE, TOPICS, partition_name};
use crate::offline::{entries, segments};
use crate::plan::Feature;
use crate::process::Phase;

/// The free time in which the broker must run a periodic task of any kind, with the longest intervals of a plan.
const MAINTENANCE_TIME: Duration = Duration::from_secs(35);

/// The time after the end of the load in which all timers of a log with expiry have run.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(12);

/// The size up to which an internal partition with small segments need not have been compacted.
const INTERNAL_BYTES_MAX: u64 = 12_000;

/// The size of a batch with one record, without its key and value.
const BATCH_OVERHEAD_BYTES: u64 = 75;

/// The most that a partition needs beyond its batches: small files, indexes, snapshots and zeros after the active segment.
const PARTITION_OVERHEAD_BYTES: u64 = 16_000;

/// Returns the size of the largest snapshot. It has an entry for each producer, which outlives its records until it expires.
fn snapshot_bytes(dir: &Path) -> u64 {
    let snapshots = entries(dir).into_iter().filter(|path| path.extension().is_some_and(|it| it == "snapshot"));
    snapshots.map(|path| size_of(&path)).max().unwrap_or(0)
}

/// Returns the size of the files in a directory, at any depth.
pub(super) fn size_of(path: &Path) -> u64 {
    let of_file = || path.metadata().map_or(0, |metadata| metadata.len());
    if path.is_dir() { entries(path).iter().map(|entry| size_of(entry)).sum() } else { of_file() }
}

impl Actors<'_> {
    pub(super) fn inspect(&self, _: usize) {
        let process = self.process;
        for round in (0_u32..).take_while(|_| process.phase() < Phase::Closing) {
            self.inspect_replica();
            self.check_store_bound();
            self.places().for_each(|place| _ = self.inspect_syncs(place));
            if round % 2 == 0 && process.plan.has_any(&[Feature::Retention, Feature::Compaction, Feature::StoreLimit]) {
                self.inspect_retention();
            }
            if self.queue.is_some() && self.may_lack_room_for_job() {
                process.models().jobs.on_full_store(self.process.now());
            }
            if self.queue.is_some() && process.phase() < Phase::Closing {
                process.models().jobs.check_progress(process.now());
            }
            if round % 8 == 4 {
                let missed = self.broker.stats().missed_records;
                let is_first_process = process.models().is_first_process();
                check_misses_are_possible(&process.plan, process.faults(), is_first_process, &missed);
                self.inspect_queue_space();
            }
            if round % 32 == 12 {
                self.inspect_directory();
            }
            // Settling can take minutes, in which little changes.
            let is_quiet =
                process.phase() == Phase::Settling && process.phase_start().time + QUIET_TIME < process.now().time;
            if is_quiet && self.has_store_limit() {
                process.models().jobs.recurring.stop_attending(); // no actor checks whether the store has room for an occurrence
            }
            thread::sleep(if is_quiet { QUIET_TIME } else { Duration::from_millis(250) });
        }
    }

    pub(super) fn inspect_syncs(&self, place: Place) -> Option<()> {
        let (log, now) = (self.broker.partition(&partition_name(place)).ok()?, self.process.now());
        let durable_end = Background::of(self.broker).durable_end_offset(&log);
        (self.process.phase() < Phase::Closing)
            .then(|| self.process.models().logs.check_is_synced(place, durable_end, now))
    }

    pub(super) fn inspect_replica(&self) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        let ReplicaStats { lag, state, last_error, .. } = self.broker.replica().ok()?.stats();
        let is_overtaken = last_error.is_some_and(|(_, error)| error.contains("does not keep up with deletions"));
        let has_clock_jumped = process.clock().has_jumped_since(crate::history::Moment::default());
        let models = process.models();
        let replica = &mut (process.phase() < Phase::Closing).then_some(models)?.replica;
        if is_overtaken && state == ReplicaState::Failing {
            replica.on_overtaken_cuts(start);
        }
        replica.check_reported_lag(lag, start, has_clock_jumped);
        replica.check_lag(process.now());
        Some(())
    }

    pub(super) fn inspect_retention(&self) {
        self.places().filter(|place| place.0 == CHANGING).for_each(|place| _ = self.inspect_log(place));
    }

    /// Returns a whole log, and its size while it had that start.
    pub(super) fn measure_log(&self, place: Place) -> Option<(Read, u64)> {
        let empty = Read::new(place, self.process.now(), false, 0);
        let log = self.broker.partition(&partition_name(place)).ok()?;
        let (read, size) = (read_to_end(&log, empty).ok()?, log.size().ok()?);
        (log.log_start().ok()? == read.offsets.start && self.process.phase() < Phase::Closing).then_some((read, size))
    }

    fn inspect_log(&self, place: Place) -> Option<()> {
        let ((read, size), now) = (self.measure_log(place)?, self.process.now());
        let models = &mut *self.process.models();
        models.logs.check_read(&read, now);
        models.space.check_log(&models.logs, &read, size, now);
        Some(())
    }

    fn is_overdue(&self, waste: Waste, oldest: Option<i64>, need: Need, bound: Duration) -> bool {
        let process = self.process;
        process.phase() < Phase::Closing && process.models().space.is_overdue(waste, oldest, need, bound, process.now())
    }

    /// Checks that the queue frees the segments whose jobs have all finished.
    fn inspect_queue_space(&self) -> Option<()> {
        let (plan, name) = (&self.process.plan, TopicPartition::new(QUEUE, 0));
        let queue = self.queue.as_ref().filter(|_| !plan.has(Feature::CompactedQueue))?;
        let finished_below = queue.describe().ok()?.partitions.into_iter().find(|state| state.partition == name)?.start;
        let log = self.broker.partition(&name).ok()?;
        let start = log.log_start().ok()?;
        let oldest = log.fetch(start, &FetchOptions::new().max_bytes(plan.segment_bytes as usize + 1000)).ok()?;
        // A merged segment is larger than `segment.bytes`, and stays while it has an unfinished job.
        let base_offset = |path: PathBuf| path.file_stem()?.to_str()?.parse::<i64>().ok();
        let bases = segments(&self.process.data.join(name.to_string())).filter_map(base_offset);
        let segment_end = bases.filter(|base| start < *base).min().unwrap_or(0);
        let has_waste =
            plan.segment_bytes < oldest.len() as u64 && oldest.next_offset().max(segment_end) <= finished_below;
        let may_keep_job = self.process.models().jobs.may_keep_finished_job();
        let (oldest, bound) =
            ((has_waste && !may_keep_job).then_some(start), plan.times.retention_interval + LATENESS_MAX);
        assert!(!self.is_overdue(Waste::FinishedJobs, oldest, Need::Queue, bound), "finished jobs keep their space");
        Some(())
    }

    /// Checks the limits on files, and that the directory is not much larger than what its topics keep.
    fn inspect_directory(&self) {
        let (process, plan) = (self.process, &self.process.plan);
        let journal_bytes = size_of(&process.data.join("thalweg.journal"));
        assert!(
            journal_bytes <= plan.journal_bytes_max + 4096,
            "a journal of {journal_bytes} bytes exceeds journal.max.bytes"
        );
        let open_files = self.broker.stats().open_files as i64;
        let surplus = (plan.open_files_max < open_files as usize).then_some(0);
        assert!(
            !self.is_overdue(Waste::OpenFiles, surplus, Need::Everything, Duration::from_secs(2)),
            "max.open.files is exceeded"
        );

        for dir in entries(&process.data) {
            let name = dir.file_name().unwrap().to_str().unwrap();
            let partition = name
                .rsplit_once('-')
                .and_then(|(topic, number)| Some(TopicPartition::new(topic, number.parse().ok()?)));
            let size = partition.as_ref().and_then(|it| self.broker.partition(it).and_then(|log| log.size()).ok());
            // A directory without a partition is the rest of a deleted topic.
            let allowed =
                size.map_or(0, |size| 3 * size + plan.segment_bytes + PARTITION_OVERHEAD_BYTES + snapshot_bytes(&dir));
            // The next creation of an internal topic sets aside what a failed one has left.
            let is_empty_stray = name.ends_with("-stray") && segments(&dir).all(|path| size_of(&path) == 0);
            let is_too_large = dir.is_dir() && name != "thalweg.journal" && !is_empty_stray && allowed < size_of(&dir);
            let waste = Waste::Files(name.to_owned());
            assert!(
                !self.is_overdue(waste, is_too_large.then_some(0), Need::Everything, MAINTENANCE_TIME),
                "{name} is too large"
            );

            // As in Kafka, a batch can grow in a compaction, which adds the time at which its tombstones expire.
            // A queue merges its segments up to 256 KiB, which is less than an application can choose for `segment.bytes`.
            if partition.as_ref().is_some_and(|it| it.topic() == TOPICS[STABLE]) {
                let largest = segments(&dir).map(|path| size_of(&path)).max();
                assert!(largest <= Some(plan.segment_bytes), "{name} has a segment of {largest:?} bytes");
            }

            let is_compacted = ["__consumer_offsets", "__transaction_state", "__share_group_state"]
                .iter()
                .any(|it| name.starts_with(it));
            // The cleaner waits until a log has twice its compacted size.
            let is_too_large = is_compacted
                && plan.lowers_all_caps()
                && Some(INTERNAL_BYTES_MAX) < size
                && partition.and_then(|it| self.compacted_size(&it)).is_some_and(|it| Some(2 * it + 4000) < size);
            let waste = Waste::Internal(name.to_owned());
            assert!(
                !self.is_overdue(waste, is_too_large.then_some(0), Need::Everything, MAINTENANCE_TIME),
                "{name} is not compacted"
            );
        }
    }

    /// Returns about how many bytes the newest record of each key takes, in a batch of its own. Tombstones stay for a day. A marker
    /// whose records a compaction has removed stays until a later one, which the marker does not cause.
    pub(super) fn compacted_size(&self, partition: &TopicPartition) -> Option<u64> {
        let log = self.broker.partition(partition).ok()?;
        let (mut sizes, mut offset, end) = (BTreeMap::new(), log.log_start().ok()?, log.high_watermark().ok()?);
        let mut markers = ObsoleteMarkers::default();
        while offset < end {
            let fetched = log.fetch(offset, &FetchOptions::new()).ok().filter(|it| offset < it.next_offset())?;
            offset = fetched.next_offset();
            fetched.slices().flat_map(|slice| Batch::parse_all(&slice)).for_each(|batch| markers.add(&batch));
            for record in &fetched.decode(true).ok()? {
                let (key, value) = (record.key().unwrap_or_default(), record.value().unwrap_or_default());
                sizes.insert(key.to_vec(), BATCH_OVERHEAD_BYTES + (key.len() + value.len()) as u64);
            }
        }
        Some(sizes.values().sum::<u64>() + markers.bytes)
    }
}

/// Sums the sizes of the markers that a compaction has left without records. It takes a log's batches in order.
#[derive(Default)]
struct ObsoleteMarkers {
    bytes: u64,
    next_offset: Offset,
    /// The end of the last range of offsets that a compaction has removed.
    gap_end: Offset,
    /// The offset of each producer's last marker.
    last_markers: BTreeMap<i64, Offset>,
    producers_with_records: BTreeSet<i64>,
}

impl ObsoleteMarkers {
    fn add(&mut self, batch: &Batch) {
        if self.next_offset < batch.offsets.start {
            self.gap_end = batch.offsets.start;
        }
        self.next_offset = batch.offsets.end;
        if !batch.is_marker {
            self.producers_with_records.insert(batch.producer_id);
            return;
        }
        // Without a gap since its producer's last marker, the transaction never had records here.
        let follows_gap = self.last_markers.insert(batch.producer_id, batch.offsets.start).unwrap_or(0) < self.gap_end;
        let has_records = self.producers_with_records.remove(&batch.producer_id);
        if follows_gap && !has_records {
            self.bytes += batch.len as u64;
        }
    }
}
