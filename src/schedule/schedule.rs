//! The broker's schedule, which accepts and cancels scheduled records, and runs the timing wheel on a timer.

use std::ops::Range;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::ack::ScheduleAck;
use super::counts::ScheduleStats;
use super::deletions::{EndOffsetByWheelSlot, TopicDeletions};
use super::entry::{
    HEADER_PREFIX, HeaderList, borrow_headers, cancellation_headers, headers_for_moved_entry, headers_for_new_entry,
    target_topic_of,
};
use super::id::ScheduledId;
use super::left_slots::LeftSlots;
use super::observer::ScheduleObserver;
use super::overdue::OverdueIndex;
use super::progress::{ProgressCommit, WheelProgress};
use super::reading::slot_may_have_stored;
use super::reclaim::SlotsToReclaim;
use super::sending::{FailureAction, check_record_fits_topic, encoding_error};
use super::slot::{Hour, hour_of, initial_wheel_hour, wheel_slot_of_hour};
use super::targets::KnownTargets;
use super::wheel::{PROGRESS_GROUP_ID, TimingWheel};
use crate::client_types::ProducerRecord;
use crate::clock::Clock;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{GroupCoordinator, GroupDescription, GroupOffset};
use crate::log::Records;
use crate::record::{BatchBuilder, BatchStamp, Compression};
use crate::sync::{Arc, AtomicBool, Condvar, LeafMutex, LockRank, Mutex, OnceLock, Ordering, Ranked, RwLock, Weak};
use crate::topic::{
    Availability, FetchOptions, InternalTopic, Miss, OFFSETS_TOPIC, Partition, PendingWrite, SCHEDULE_PARTITIONS,
    SCHEDULE_TOPIC, Topic, Topics, partition_for_group,
};
use crate::types::{Durability, MissCause, Offset, Timestamp, TopicPartition, duration_from_millis};
use crate::wait::{Timer, TimerTask, WakeDeferringMutex};

/// Stores scheduled records, and appends each to its topic when it is due.
#[derive(Debug)]
pub(crate) struct Schedule {
    pub(super) topics: Arc<Topics>,
    /// The internal topic that stores the scheduled records. Each of its partitions is one slot of the timing wheel.
    wheel_slots_topic: InternalTopic,
    pub(super) coordinator: Arc<GroupCoordinator>,
    pub(super) clock: Arc<dyn Clock>,
    timer: Arc<Timer>,
    pub(super) position: Ranked<RwLock<WheelPosition>, { LockRank::WheelPosition as u8 }>,
    /// The deleted topics whose scheduled records must be dropped. The read lock is held from checking that a record's
    /// topic is not deleted until the record is appended.
    topic_deletions: Ranked<RwLock<TopicDeletions>, { LockRank::Branch as u8 }>,
    pub(super) overdue: Ranked<Mutex<OverdueIndex>, { LockRank::Overdue as u8 }>,
    pub(super) left_slots: LeafMutex<LeftSlots>,
    pub(super) known_targets: LeafMutex<KnownTargets>,
    pub(super) slots_to_reclaim: LeafMutex<SlotsToReclaim>,
    /// Held while a deletion is stored, so that an older one cannot be stored last.
    storing_deletion: Ranked<WakeDeferringMutex<()>, { LockRank::StoringDeletion as u8 }>,
    /// Why the progress and the deletions could not be loaded.
    progress_error: Option<Error>,
    /// The offsets that the open has lowered. They must be durable before any entry is appended or any progress committed.
    unwritten_clamps: Ranked<WakeDeferringMutex<Vec<ProgressCommit>>, { LockRank::Committing as u8 }>,
    /// The error that has stopped the last run of the wheel.
    pub(super) wheel_error: LeafMutex<Option<Error>>,
    wheel_cell: LeafMutex<TimingWheelHolder>,
    /// Notified when a thread has finished running the timing wheel, so that another thread can take it.
    wheel_returned: Condvar,
    closed: AtomicBool,
    pub(super) counts: LeafMutex<ScheduleStats>,
    observer: OnceLock<Weak<dyn ScheduleObserver>>,
}

/// How far the timing wheel has advanced.
///
/// A thread that adds a scheduled record holds the read lock on this value, so that the wheel cannot pass the record's
/// due time before the record is stored. No application code runs under that lock.
#[derive(Debug)]
pub(super) struct WheelPosition {
    /// The hour that the timing wheel is processing. A new record that is due in this hour, or is already overdue, is
    /// stored in this hour's partition of the schedule topic. `None` until the first record is scheduled.
    pub(super) current_wheel_hour: Option<Hour>,
    /// The wall-clock time at which the timing wheel last looked for due records. It may already be sending any record
    /// that was due by then.
    pub(super) last_clock_check: Timestamp,
    /// Which records of the current hour the timing wheel has started to send. If the wall clock was set back, this can
    /// include records that are due after `last_clock_check`.
    pub(super) taken_for_sending: WheelProgress,
    /// Why the wheel could not commit that it has left its earlier hour. Its slot accepts no entry of another hour meanwhile, because
    /// the next open might not look for it there.
    pub(super) unannounced: Option<Error>,
}

impl WheelPosition {
    /// Returns whether the timing wheel may already have started to send the scheduled record `id`, in which case it
    /// can no longer be cancelled.
    fn may_have_started_sending(&self, id: ScheduledId) -> bool {
        let is_taken = |hour| {
            self.taken_for_sending.hour == hour && self.taken_for_sending.is_sent_or_moved((id.at(), id.offset()))
        };
        // Consider a record that is due in or before the wheel's current hour. If it is stored in the current hour's
        // partition, `taken_for_sending` shows whether sending has started. Otherwise it is stored in the partition of
        // an hour that the wheel has already processed.
        let is_past =
            |hour| hour_of(id.at()) <= hour && (id.wheel_slot() != wheel_slot_of_hour(hour) || is_taken(hour));
        id.at() <= self.last_clock_check || self.current_wheel_hour.is_some_and(is_past)
    }
}

/// An encoded entry that is about to be appended.
#[derive(Debug)]
pub(crate) struct NewEntry {
    batch: Vec<u8>,
    due_at: Timestamp,
    kind: EntryKind,
}

#[derive(Debug)]
enum EntryKind {
    /// A record for this topic.
    Add(Arc<Topic>),
    Cancel(ScheduledId),
}

impl NewEntry {
    fn new(
        record: &ProducerRecord<'_>,
        headers: &HeaderList<'_>,
        due_at: Timestamp,
        kind: EntryKind,
        stamp: Option<BatchStamp>,
    ) -> Result<Self> {
        let mut batch = BatchBuilder::new();
        batch.set_stamp(stamp);
        batch.push(due_at, record.get_key(), record.get_value(), borrow_headers(headers));
        let batch = batch.finish(Compression::None, None).map_err(|why| encoding_error(&why, SEGMENT_BYTES))?;
        Ok(NewEntry { batch: batch.to_vec(), due_at, kind })
    }
}

/// The partition of the schedule topic in which an entry belongs, unless the wheel advances first.
#[derive(Debug)]
pub(crate) struct ChosenSlot {
    hour: Hour,
    pub(crate) partition: Arc<Partition>,
}

/// Holds the timing wheel while no thread is running it. A thread takes the wheel out to run it and puts it back
/// afterwards, so that no lock is held when the wheel wakes application tasks.
#[derive(Debug)]
struct TimingWheelHolder {
    wheel: Option<Box<TimingWheel>>,
    taken_by: Option<ThreadId>,
}

/// The longest interval between two checks of the wall clock, which can be changed at any time.
pub(super) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before the timer retries while another thread is running the wheel.
const WHEEL_BUSY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The segment size of the schedule topic. It also limits the size of a scheduled record, including its added headers.
const SEGMENT_BYTES: usize = 128 << 20;

impl Schedule {
    /// Opens the schedule at its last committed progress. No record is sent before [`start`](Schedule::start).
    pub(crate) fn open(
        topics: &Arc<Topics>,
        coordinator: &Arc<GroupCoordinator>,
        clock: &Arc<dyn Clock>,
        timer: &Arc<Timer>,
    ) -> Arc<Self> {
        let now = clock.now();
        // Without committed progress, the timing wheel must scan all partitions of the schedule topic.
        let topic_exists = topics.get(SCHEDULE_TOPIC).is_ok();
        let (stored, progress_error) = match load_progress(topics, coordinator) {
            Ok(stored) => (stored, None),
            Err(error) => (StoredProgress::default(), Some(error)),
        };
        let wheel = TimingWheel::new(stored.wheel, initial_wheel_hour(hour_of(now)));
        let schedule = Arc::new(Schedule {
            slots_to_reclaim: Ranked::new(Mutex::new(stored.deletions.slots().map(|slot| (slot, None)).collect())),
            storing_deletion: Ranked::default(),
            topic_deletions: Ranked::new(RwLock::new(stored.deletions)),
            left_slots: Ranked::new(Mutex::new(stored.left_slots)),
            known_targets: Ranked::default(),
            progress_error,
            unwritten_clamps: Ranked::default(),
            overdue: Ranked::new(Mutex::new(OverdueIndex::new(wheel.progress()))),
            wheel_slots_topic: InternalTopic::with_on_demand_partitions(
                topics,
                SCHEDULE_TOPIC,
                SCHEDULE_PARTITIONS,
                topic_config(),
            ),
            topics: Arc::clone(topics),
            coordinator: Arc::clone(coordinator),
            clock: Arc::clone(clock),
            timer: Arc::clone(timer),
            position: Ranked::new(RwLock::new(WheelPosition {
                current_wheel_hour: topic_exists.then(|| wheel.progress().hour),
                last_clock_check: if topic_exists { now } else { Timestamp::MIN }, // without the topic, nothing can have been sent
                taken_for_sending: wheel.progress(),
                unannounced: None,
            })),
            wheel_cell: Ranked::new(Mutex::new(TimingWheelHolder { wheel: Some(Box::new(wheel)), taken_by: None })),
            wheel_error: Ranked::default(),
            wheel_returned: Condvar::new(),
            closed: AtomicBool::new(false),
            counts: Ranked::default(),
            observer: OnceLock::new(),
        });
        *schedule.unwritten_clamps.lock() = stored.clamps;
        if let Err(error) = schedule.store_clamps() {
            tracing::warn!("the schedule waits until its progress can be stored: {error}");
        }
        let task: Weak<Schedule> = Arc::downgrade(&schedule);
        timer.add(task);
        schedule.wheel_slots_topic.apply_own_config();
        schedule
    }

    /// Connects the jobs layer. It must be called before the schedule is started.
    pub(crate) fn set_observer(&self, observer: Weak<dyn ScheduleObserver>) {
        let _ = self.observer.set(observer); // a broker has one jobs layer
    }

    pub(super) fn observer(&self) -> Option<Arc<dyn ScheduleObserver>> {
        self.observer.get()?.upgrade()
    }

    /// Starts to send the records that were scheduled before the broker was opened.
    pub(crate) fn start(&self) {
        match self.topic() {
            Ok(Some(_)) => self.timer.wake_at(self, self.clock.instant()),
            Ok(None) => {}
            Err(error) => tracing::error!("no scheduled record is sent until the broker is reopened: {error}"),
        }
    }

    /// Schedules a [prepared](Schedule::prepare) record. It is scheduled on return, and durable once the acknowledgement resolves.
    pub(crate) fn add(&self, mut entry: NewEntry) -> Result<ScheduleAck> {
        loop {
            if let Some((id, write)) = self.try_append_and_wake(&mut entry)? {
                return Ok(ScheduleAck::new(id, write));
            }
        }
    }

    fn try_append_and_wake(&self, entry: &mut NewEntry) -> Result<Option<(ScheduledId, PendingWrite)>> {
        let slot = self.choose_slot(entry)?;
        let appended = self.try_append(entry, &slot);
        slot.partition.wake_waiters();
        appended
    }

    /// Validates and encodes a record that is to be appended to its topic at time `at`, in `partition` if that is given.
    pub(crate) fn prepare(
        &self,
        record: &ProducerRecord<'_>,
        partition: Option<i32>,
        at: Timestamp,
        stamp: Option<BatchStamp>,
    ) -> Result<NewEntry> {
        if at < 0 {
            return Err(Error::illegal_argument(format!("cannot schedule a record for the negative timestamp {at}")));
        }
        if let Some((name, _)) = record.get_headers().find(|(name, _)| name.starts_with(HEADER_PREFIX)) {
            let reason = format!(
                "a header of a scheduled record cannot be called {name}: the prefix {HEADER_PREFIX} is reserved"
            );
            return Err(Error::illegal_argument(reason));
        }
        let topic = self.topics.get(record.get_topic())?;
        partition.map_or(Ok(()), |partition| topic.partition(partition).map(drop))?;
        check_record_fits_topic(topic.config(), record, at)?;
        let headers = headers_for_new_entry(record, partition, self.topics.restores.generation());
        NewEntry::new(record, &headers, at, EntryKind::Add(topic), stamp)
    }

    /// Returns the id and the write of the record that a repeated request has scheduled for `at`, if it has.
    pub(crate) fn find_stamped(&self, stamp: BatchStamp, at: Timestamp) -> Result<Option<(ScheduledId, PendingWrite)>> {
        let Some(slots) = self.topic()? else { return Ok(None) };
        for slot in slots.partitions().iter().filter(|slot| matches!(slot.availability(), Availability::Loaded(_))) {
            if let Some(batch) = slot.find_stamped(stamp)? {
                let id = ScheduledId::new(at, slot.name().partition(), batch.base_offset());
                let id = id.in_generation(self.topics.restores.generation_at(id.wheel_slot(), id.offset())?);
                return Ok(Some((id, PendingWrite::new(Arc::clone(slot), batch.end_offset()))));
            }
        }
        slots.loaded_partitions().map(|_| None)
    }

    /// Cancels a scheduled record if it is not being sent yet. Returns whether it was cancelled. The cancellation is
    /// durable on return.
    pub(crate) fn cancel(&self, id: ScheduledId) -> Result<bool> {
        if !self.may_have_stored(id)? {
            return self.has_cancellation(id);
        }
        let Some(write) = self.append_cancellation(id, false)? else { return Ok(false) };
        write.wait()?;
        self.on_entry_obsolete(id);
        Ok(true)
    }

    /// Keeps the wheel from sending a record, unless it may have started to. `is_sent_early` says that the record is durable in its
    /// topic. Returns the write, if there is one.
    pub(crate) fn append_cancellation(&self, id: ScheduledId, is_sent_early: bool) -> Result<Option<PendingWrite>> {
        let empty = ProducerRecord { value: None, ..ProducerRecord::new(SCHEDULE_TOPIC, "") };
        let mut entry =
            NewEntry::new(&empty, &cancellation_headers(id, is_sent_early), id.at(), EntryKind::Cancel(id), None)?;
        while !self.may_have_started_sending(id) {
            if let Some((_, write)) = self.try_append_and_wake(&mut entry)? {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }

    pub(crate) fn may_have_started_sending(&self, id: ScheduledId) -> bool {
        self.position.read().may_have_started_sending(id)
    }

    /// Returns false if the record `id` was never stored in this directory, for example because it is newer than its backup.
    pub(crate) fn may_have_stored(&self, id: ScheduledId) -> Result<bool> {
        let was_due = || id.at() <= self.clock.now() || self.may_have_started_sending(id); // the clock may have been set back
        self.first_slot_of(id)?.map_or(Ok(false), |slot| slot_may_have_stored(&slot, id, &was_due))
    }

    /// Returns the slot for `entry`, and creates it if necessary. That can wake tasks.
    pub(crate) fn choose_slot(&self, entry: &NewEntry) -> Result<ChosenSlot> {
        self.check_progress_is_loaded()?;
        self.store_clamps()?;
        let hour = self.current_wheel_hour().max(hour_of(entry.due_at));
        Ok(ChosenSlot { hour, partition: self.wheel_slots_topic.partition(wheel_slot_of_hour(hour))? })
    }

    /// Returns whether [`choose_slot`](Schedule::choose_slot) would have to create the slot, which syncs.
    pub(crate) fn lacks_slot(&self, at: Timestamp) -> bool {
        let Ok(slots) = self.topic() else { return false }; // `choose_slot` fails at once
        let Some(slots) = slots else { return true };
        let slot = wheel_slot_of_hour(self.current_wheel_hour().max(hour_of(at)));
        !slots.partition(slot).is_ok_and(|slot| slot.has_directory())
    }

    /// Appends an entry, and returns its id and its write. Returns `None` if the wheel has left the slot, or may have
    /// started to send the record that the entry cancels. The caller must wake the slot's waiters after releasing its locks.
    pub(crate) fn try_append(
        &self,
        entry: &mut NewEntry,
        slot: &ChosenSlot,
    ) -> Result<Option<(ScheduledId, PendingWrite)>> {
        let position = self.position.read();
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::closed());
        }
        let topic_deletions = self.topic_deletions.read();
        match &entry.kind {
            EntryKind::Cancel(id) if position.may_have_started_sending(*id) => return Ok(None),
            EntryKind::Add(topic) if topic.is_deleted() => return Err(Error::unknown_topic(topic.name())),
            _ => {}
        }
        if position.current_wheel_hour.is_some_and(|current| current.max(hour_of(entry.due_at)) != slot.hour) {
            return Ok(None);
        }
        if let Some(error) = position.unannounced.as_ref().filter(|_| hour_of(entry.due_at) < slot.hour) {
            return Err(error.clone());
        }
        let appended = slot.partition.append(&mut entry.batch, Durability::Os, false)?;
        drop((topic_deletions, position));
        let due = duration_from_millis(entry.due_at.saturating_sub(self.clock.now()));
        self.timer.wake_at(self, self.clock.instant() + due.min(CLOCK_CHECK_INTERVAL));
        let id = ScheduledId::new(entry.due_at, slot.partition.name().partition(), appended.base_offset)
            .in_generation(self.topics.restores.generation());
        Ok(Some((id, PendingWrite::new(Arc::clone(&slot.partition), appended.end_offset))))
    }

    /// Looks up the target topic `name` of the scheduled record at `offset` of schedule partition `slot`. Fails if the
    /// topic was deleted after the record was scheduled.
    pub(super) fn target_topic(&self, name: &str, slot: i32, offset: Offset) -> Result<Arc<Topic>> {
        // Look up the topic before checking `topic_deletions`. A deletion is recorded there before the name can be
        // reused, so if the lookup finds a recreated topic, the check sees the deletion.
        let topic = self.topics.find(name);
        if self.is_dropped(name, slot, offset) {
            Err(Error::unknown_topic(name))
        } else {
            topic?.ok_or_else(|| Error::storage(format!("topic {name} is missing, although it was not deleted")))
        }
    }

    pub(super) fn is_dropped(&self, topic: &str, slot: i32, offset: Offset) -> bool {
        self.topic_deletions.read().is_entry_for_deleted_topic(topic, slot, offset)
    }

    /// Drops all records that were scheduled for a deleted topic. Durable when it returns, and safe to repeat.
    pub(crate) fn drop_records_of_deleted_topic(&self, name: &str) -> Result<()> {
        self.drop_records(name);
        self.store_dropped_records(name)
    }

    /// Keeps the wheel from sending the records that are scheduled for a topic so far, except those that it has already read for
    /// sending. It wakes no task. The next open sends them, unless the caller [stores](Self::store_dropped_records) that.
    pub(crate) fn drop_records(&self, name: &str) {
        // A schedule that cannot be opened must not prevent the deletion of topics.
        let Some(slots) = self.wheel_slots_topic.get_if_exists().transpose() else { return };
        let end_if_used = |slot| {
            // Recovery can find a failed write beyond the end.
            let has_failed = |slots: &Topic| slots.partition(slot).and_then(|it| it.log()?.check_not_failed()).is_err();
            let slots = slots.as_ref().ok().filter(|slots| !has_failed(slots));
            let offsets = slots.and_then(|slots| loaded_offsets(slots, slot)).unwrap_or(0..Offset::MAX);
            (!offsets.is_empty()).then_some((slot, offsets.end))
        };
        let mut topic_deletions = self.topic_deletions.write();
        let ends: EndOffsetByWheelSlot = (0..SCHEDULE_PARTITIONS).filter_map(end_if_used).collect();
        if !ends.is_empty() {
            topic_deletions.record_deletion(name, ends);
        }
    }

    pub(crate) fn store_dropped_records(&self, name: &str) -> Result<()> {
        let Some(slots) = self.wheel_slots_topic.get_if_exists().transpose() else { return Ok(()) };
        let _storing = self.storing_deletion.lock();
        let (obsolete, (commit, ends)) = {
            let mut topic_deletions = self.topic_deletions.write();
            let log_start = |slot| Some(loaded_offsets(slots.as_ref().ok()?, slot)?.start);
            (topic_deletions.remove_obsolete_deletions(log_start), topic_deletions.commit_of(name).unzip())
        };
        let ends = ends.unwrap_or_default();
        self.slots_to_reclaim.lock().extend(ends.keys().map(|slot| (*slot, None)));
        ends.keys().for_each(|slot| self.overdue.lock().invalidate_slot_counts(*slot));
        // Sync the schedule partitions before recording their end offsets. Otherwise a power failure could truncate a
        // partition, and records scheduled later would get offsets below the recorded end and be dropped by mistake.
        for (slot, end) in ends.into_iter().filter(|(_, end)| *end < Offset::MAX) {
            self.topics.partition(&slot_topic_partition(slot))?.sync_to(end)?;
        }
        for slot in slots.iter().flat_map(|slots| slots.partitions()) {
            // A slot that is not loaded has no recorded end.
            slot.log().map_or(Ok(()), |log| log.sync_undone_appends()).inspect_err(|_| slot.wake_all())?;
        }
        if !obsolete.is_empty()
            && let Err(error) = self.coordinator.delete_offsets(PROGRESS_GROUP_ID, &obsolete)
        {
            tracing::warn!(
                "cannot delete obsolete committed offsets of the scheduler's internal group {PROGRESS_GROUP_ID}: {error}"
            );
        }
        self.store_clamps()?;
        commit.map_or(Ok(()), |commit| self.commit_and_sync(&[commit]))
    }

    /// Returns the hour that the timing wheel is processing. If the wheel has not started yet, starts it at the current
    /// hour.
    fn current_wheel_hour(&self) -> Hour {
        let known = self.position.read().current_wheel_hour;
        known.unwrap_or_else(|| {
            let now = self.clock.now();
            *self.position.write().current_wheel_hour.get_or_insert(hour_of(now))
        })
    }

    /// Makes the next open visit `slot`, before a due entry is copied there. After a crash, it would otherwise stay for an hour.
    ///
    /// If the log of the progress has failed too, the wheel therefore stops here, as it would after 1000 more records.
    fn prepare_deferral(&self, slot: i32) -> Result<()> {
        let Some(commit) = self.left_slots.lock().commit_for_deferral(slot) else { return Ok(()) };
        // The commit must not replace the progress of a wheel that is a whole revolution behind.
        let is_own_slot = slot == wheel_slot_of_hour(self.overdue.lock().wheel_progress().hour);
        if !is_own_slot {
            self.commit_and_sync(&[commit])?;
        }
        self.left_slots.lock().add_deferred(slot, !is_own_slot);
        Ok(())
    }

    /// Copies the first `count` of `entries` from the schedule partition `slot` to the schedule partition for `hour`.
    /// Returns the partition that was written and its end offset.
    ///
    /// If the partition for `hour` has failed, the partitions for the next two hours are tried, and the timing wheel
    /// later moves the records again. Records for deleted topics are dropped. The next open visits the target if the records
    /// may be due before its hour, as they are if `is_deferral` is set.
    pub(super) fn move_entries_to_hour(
        &self,
        slot: &Partition,
        hour: Hour,
        entries: &Records,
        count: usize,
        is_deferral: bool,
    ) -> Result<Option<(Arc<Partition>, Offset)>> {
        let (now, number) = (self.current_wheel_hour(), slot.name().partition());
        let append = |target_hour| {
            let target_slot = self.wheel_slots_topic.partition(wheel_slot_of_hour(target_hour))?;
            target_slot.log()?.check_not_failed()?;
            if is_deferral || hour < target_hour {
                self.prepare_deferral(target_slot.name().partition())?;
            }
            let topic_deletions = self.topic_deletions.read();
            let mut batch = BatchBuilder::new();
            for entry in entries.iter().take(count) {
                if !target_topic_of(&entry)
                    .is_some_and(|topic| topic_deletions.is_entry_for_deleted_topic(topic, number, entry.offset()))
                {
                    let headers = headers_for_moved_entry(&entry, number);
                    batch.push(entry.timestamp(), entry.key(), entry.value(), borrow_headers(&headers));
                }
            }
            if batch.is_empty() {
                return Ok(None);
            }
            let batch = batch.finish(Compression::None, None).map_err(|why| encoding_error(&why, SEGMENT_BYTES))?;
            let appended = target_slot.append(batch, Durability::Os, true);
            drop(topic_deletions);
            target_slot.wake_waiters();
            Ok(Some((target_slot, appended?.end_offset)))
        };
        let mut hour = hour;
        for fallback in now + 1..now + 3 {
            let target = self.topics.partition(&slot_topic_partition(wheel_slot_of_hour(hour)))?;
            match append(hour) {
                Err(error) if FailureAction::for_partition(&target, &error) == FailureAction::Defer => hour = fallback,
                outcome => return outcome,
            }
        }
        append(hour)
    }

    /// Reads the record at `offset` of `slot`, a partition of the schedule topic. Returns `None` if the record is
    /// missing or corrupt. Corruption is counted and logged.
    pub(super) fn read_entry(&self, slot: &Partition, offset: Offset) -> Result<Option<Records>> {
        let entries = self.read(slot, offset, &FetchOptions::new().max_bytes(1))?;
        Ok(entries.iter().next().is_some_and(|first| first.offset() == offset).then_some(entries))
    }

    /// Reads records from `slot`, a partition of the schedule topic, starting at `offset`. Corruption is counted and
    /// logged, and yields an empty result whose next offset is past the corrupt data.
    pub(super) fn read(&self, slot: &Partition, offset: Offset, options: &FetchOptions) -> Result<Records> {
        let error = match slot.fetch(offset, options).and_then(|fetched| fetched.decode(true)) {
            Ok(records) => return Ok(records),
            Err(error) => error,
        };
        let offset = match error.kind() {
            ErrorKind::CorruptRecord { offset, .. } => offset,
            // Obsolete entries can be deleted at any time.
            ErrorKind::OffsetOutOfRange { log_start, .. } if offset < *log_start => {
                return Ok(Records::empty(slot.name().clone(), *log_start));
            }
            _ => return Err(error),
        };
        self.observer().map_or(Ok(()), |observer| observer.on_records_lost(slot))?;
        self.counts.lock().unreadable += 1;
        let miss = Miss::new(slot.name(), None, *offset..offset + 1, MissCause::Corruption);
        slot.miss_reporter().report(Miss { error: Some(&error), ..miss });
        Ok(Records::empty(slot.name().clone(), offset + 1))
    }

    /// Returns the schedule's topic, or `None` if nothing was ever scheduled. Fails if it or its progress is unavailable.
    pub(super) fn topic(&self) -> Result<Option<Arc<Topic>>> {
        self.wheel_slots_topic.get_if_exists()?.map(|topic| self.check_progress_is_loaded().map(|()| topic)).transpose()
    }

    /// Makes the offsets that the open has lowered durable, unless they are already.
    pub(super) fn store_clamps(&self) -> Result<()> {
        let mut clamps = self.unwritten_clamps.lock();
        if !clamps.is_empty() {
            self.commit_and_sync(&clamps)?;
            clamps.clear();
        }
        Ok(())
    }

    /// Commits offsets of the schedule's group, and syncs them regardless of `offsets.topic.durability`.
    pub(super) fn commit_and_sync(&self, commits: &[ProgressCommit]) -> Result<()> {
        self.coordinator.commit_internal_offsets(PROGRESS_GROUP_ID, commits)?;
        let offsets = self.topics.get(OFFSETS_TOPIC)?;
        let partition = offsets.partition(partition_for_group(PROGRESS_GROUP_ID, offsets.partition_count()))?;
        partition.sync_to(partition.log_end()?)
    }

    fn check_progress_is_loaded(&self) -> Result<()> {
        self.progress_error.clone().map_or(Ok(()), Err)
    }

    /// Lowers the limit on how many of the current hour's scheduled records are indexed in memory.
    #[cfg(all(test, feature = "simulation"))]
    pub(super) fn set_max_entries_in_memory(&self, entries: usize) {
        if let Some(wheel) = &mut self.wheel_cell.lock().wheel {
            wheel.set_max_entries_in_memory(entries);
        }
    }

    /// Returns the error that keeps due records from being sent.
    pub(crate) fn last_error(&self) -> Option<Error> {
        self.wheel_error.lock().clone()
    }

    pub(crate) fn stats(&self) -> ScheduleStats {
        self.counts.lock().clone()
    }

    /// Stops sending records, and commits the wheel's progress.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let mut wheel_cell = self.wheel_cell.lock();
        let this_thread = thread::current().id();
        while wheel_cell.wheel.is_none() && wheel_cell.taken_by != Some(this_thread) {
            self.wheel_returned.wait(&mut wheel_cell.guard);
        }
        let wheel = wheel_cell.wheel.take();
        drop(wheel_cell);
        if let Some(mut wheel) = wheel.filter(|_| self.progress_error.is_none())
            && let Err(error) = wheel.commit(self)
        {
            tracing::warn!(
                "cannot commit the progress of the schedule; the latest scheduled records may be sent again: {error}"
            );
        }
    }
}

impl TimerTask for Schedule {
    fn run(&self, now: Instant) -> Option<Instant> {
        if self.closed.load(Ordering::Acquire) {
            return None;
        }
        let Some(mut guard) = WheelGuard::try_take(self) else { return Some(now + WHEEL_BUSY_RETRY_DELAY) };
        let wheel = guard.wheel.as_mut()?;
        let pause = wheel.process_due_entries(self);
        Some(self.clock.instant() + pause?)
    }
}

/// Exclusive ownership of the wheel while a thread runs it. Dropping the guard returns the wheel.
struct WheelGuard<'a> {
    schedule: &'a Schedule,
    wheel: Option<Box<TimingWheel>>,
}

impl<'a> WheelGuard<'a> {
    /// Takes the wheel, or returns `None` if another thread is running it.
    fn try_take(schedule: &'a Schedule) -> Option<Self> {
        let mut wheel_cell = schedule.wheel_cell.lock();
        let wheel = wheel_cell.wheel.take()?;
        wheel_cell.taken_by = Some(thread::current().id());
        Some(WheelGuard { schedule, wheel: Some(wheel) })
    }
}

impl Drop for WheelGuard<'_> {
    fn drop(&mut self) {
        let schedule = self.schedule;
        let wheel = match self.wheel.take() {
            // After a panic, the timing wheel's state is unreliable. Restart from the last commit and read the current
            // hour's partition again.
            Some(wheel) if thread::panicking() => {
                let wheel = wheel.restarted_from_last_commit();
                *schedule.overdue.lock() = OverdueIndex::new(wheel.progress());
                Some(Box::new(wheel))
            }
            wheel => wheel,
        };
        *schedule.wheel_cell.lock() = TimingWheelHolder { wheel, taken_by: None };
        schedule.wheel_returned.notify_all();
    }
}

/// Returns the settings of the schedule topic. The timing wheel deletes processed records itself, so retention is off.
/// Segments do not roll by age, because the timestamps in one partition can be weeks apart.
pub(super) fn topic_config() -> TopicConfig {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Delete).retention(None).retention_bytes(None);
    config.segment_age(Duration::MAX).segment_bytes(SEGMENT_BYTES as u64).max_message_bytes(SEGMENT_BYTES)
}

/// The state that the schedule's group stores.
#[derive(Default)]
struct StoredProgress {
    wheel: Option<WheelProgress>,
    left_slots: LeftSlots,
    deletions: TopicDeletions,
    /// The commits that store what loading has lowered.
    clamps: Vec<ProgressCommit>,
}

/// Loads the progress, and lowers the offsets in it that lie beyond the end of a loaded slot. New entries get those
/// offsets, and would otherwise be dropped.
fn load_progress(topics: &Topics, coordinator: &GroupCoordinator) -> Result<StoredProgress> {
    let offsets = progress_commits(coordinator.describe(PROGRESS_GROUP_ID))?;
    let Some(slots) = topics.find(SCHEDULE_TOPIC)? else { return Ok(StoredProgress::default()) };
    let log_end = |slot| Some(loaded_offsets(&slots, slot)?.end);
    let clamp = |slot, progress: WheelProgress| log_end(slot).map_or(progress, |end| progress.clamped_to(end));
    let (mut deletions, (mut left_slots, committed)) = (TopicDeletions::load(&offsets), LeftSlots::load(&offsets));
    let mut commits = deletions.clamp_end_offsets_to_log_end(log_end);
    for slot in left_slots.slots() {
        let progress = left_slots.resume(slot, 0);
        if clamp(slot, progress) != progress {
            left_slots.insert(slot, clamp(slot, progress));
        }
    }
    let wheel = committed.map(|progress| clamp(wheel_slot_of_hour(progress.hour), progress));
    if let Some(progress) = wheel.filter(|_| wheel != committed || !left_slots.is_committed()) {
        commits.extend(left_slots.to_commits(progress, committed));
    }
    Ok(StoredProgress { wheel, left_slots, deletions, clamps: commits })
}

/// Returns the offsets that a slot holds, or `None` if they are unknown because it is not loaded.
pub(super) fn loaded_offsets(slots: &Topic, slot: i32) -> Option<Range<Offset>> {
    let log = slots.partition(slot).ok()?.availability().loaded().ok()?;
    Some(log.log_start()..log.log_end())
}

/// Returns the name of the schedule topic's partition with this number.
pub(super) fn slot_topic_partition(number: i32) -> TopicPartition {
    TopicPartition::new(SCHEDULE_TOPIC, number)
}

/// Returns the commits of the schedule's group, which does not exist before the first one.
pub(super) fn progress_commits(group: Result<GroupDescription>) -> Result<Vec<GroupOffset>> {
    match group {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Ok(Vec::new()),
        group => Ok(group?.offsets),
    }
}
