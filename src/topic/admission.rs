//! Admission: the one place that decides whether a write fits within `store.max.bytes`.
//!
//! [`Topics::admit`] checks the ceiling of a write, frees what was given up, applies `store.full.policy`, and checks the same ceiling
//! again. The [kind](WriteKind) of the write determines that ceiling.
//!
//! # The bound
//!
//! The logs stay below 1.25 times the limit plus 2 MiB. Beyond the limit, that is the sum of:
//!
//! | part | share of the limit | constant |
//! |---|---|---|
//! | the highest fixed ceiling, which also holds the state of retries | 3/32 | 1 MiB |
//! | tombstones | 1/16 | |
//! | one step of moves and progress | 1/16 | 256 KiB |
//! | finished jobs that are not worth a rewrite, and superseded state | 1/32 | 128 KiB |
//! | what jobs write to nearly empty topics, and redrives | | 512 KiB |
//!
//! Each writer can add its last batch.
//!
//! # Invariants
//!
//! 1. The *counted bytes* are the batches of all logs, the journal, and the batches whose write a producer has deferred. At a close, the
//!    first part equals the sum of the logs.
//! 2. No ceiling is below the limit, so a write that fits below the limit needs no lock.
//! 3. Tombstones use at most their reserve before the store is below its limit again.
//! 4. A move and progress are never refused. Each time that they have added one step to a full store, they wait until it has freed
//!    what it can. That includes the sources of the earlier moves.
//! 5. Admission reserves nothing. Writers that are admitted at the same time can each pass their ceiling by one batch.

mod handler_scope;
mod refusals;
mod room;

use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

pub(crate) use self::handler_scope::HandlerScope;
use self::handler_scope::{names_lack_of_space, names_refusal_in_scope};
pub(crate) use self::refusals::Refusal;
use self::refusals::RefusalHistory;
pub use self::refusals::RefusedWrites;
use self::room::RoomWaiters;
use super::background::eviction::COMPACTION_WAIT;
use super::background::reclaimer::OutcomeScope;
use super::partition::Partition;
use super::topic_name::JOBS_TOPIC;
use super::topics::Topics;
use crate::cap::Cap;
use crate::config::{BrokerConfig, StoreFullPolicy};
use crate::error::{Error, ErrorKind};
use crate::log::{DiskUsage, SpaceReclaimUrgency};
use crate::sync::{Arc, Mutex, OnceLock};
use crate::types::TopicPartition;

const TOMBSTONE_RESERVE_BYTES_MIN: u64 = 4096;

/// A step has this many bytes more than a sixteenth of the limit, because freeing space costs about ten syncs.
const STEP_EXTRA_BYTES: Cap<u64> = Cap::new(256 << 10, 1024);

/// The constant parts of the reserves of dead letters and of follow-up writes. They let a small store hold a usual outage.
const DEAD_LETTER_EXTRA_BYTES: Cap<u64> = Cap::new(768 << 10, 1536);
const FOLLOW_UP_EXTRA_BYTES: Cap<u64> = Cap::new(256 << 10, 1024);

/// A target of at most this size accepts what jobs write, so that others cannot hold it up by using all of a reserve.
const NEARLY_EMPTY_BYTES_MAX: Cap<u64> = Cap::new(32 << 10, 512);

/// How far such writes may take the store beyond the highest fixed ceiling.
const LAST_RESERVE_BYTES: Cap<u64> = Cap::new(512 << 10, 4096);

/// A write of this size may fit later, however small the limit is.
const SMALL_WRITE_BYTES_MAX: u64 = 1 << 20;

/// A partition may always have this much state of retries and failure reasons.
const SMALL_JOB_STATE_BYTES_MAX: Cap<u64> = Cap::new(64 << 10, 512);

/// How long a job waits after its handler has lacked space.
const POSTPONEMENT: Duration = Duration::from_secs(1);

/// How often a writer that waits for space tries to free some.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The kind of a write, which determines its ceiling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// Records, jobs and scheduled records. They may exceed the limit only by what tombstones are about to free, up to a 64th.
    New,
    /// A result that is larger than its job. It may exceed the limit by a 32nd.
    Result,
    /// Tombstones and their markers. They may add a sixteenth of the limit to a full store, however full it is.
    Tombstone,
    /// The bytes that a dead letter adds to its job. They may exceed the limit by a sixteenth. No worker frees them, so they leave room for follow-ups.
    DeadLetter,
    /// A write of a handler, such as the next job. It may exceed the limit by three 32nds. It is no move, because the handler may fail.
    FollowUp,
    /// The copy of a record whose original can then be freed, such as a due or a redriven one.
    Move,
    /// The check that a redrive has freed its sources. Another reader of the letters can keep them.
    Redrive,
    /// The state of groups and jobs. It is written under locks, so it is admitted before the next job starts, and once a second.
    Progress,
}

impl WriteKind {
    fn is_caused_by_job(self) -> bool {
        matches!(self, WriteKind::DeadLetter | WriteKind::FollowUp)
    }
}

/// The steps that a call may take if its write does not fit. The released calls differ in this.
#[derive(Clone, Copy)]
pub(crate) enum Patience<'a> {
    /// It does not block, and frees nothing.
    None,
    /// It frees what was given up.
    Free,
    /// It also evicts records under `drop-oldest`.
    Evict,
    /// It also waits under `block`, until `deadline` if there is one, or until `is_cancelled` returns true.
    Wait { deadline: Option<Instant>, is_cancelled: &'a dyn Fn() -> bool },
}

/// Bytes that count toward the limit for one writer, besides the counted bytes.
pub(crate) trait Overhead {
    fn bytes(&self) -> u64;

    /// Returns the part that no eviction frees.
    fn permanent_bytes(&self) -> u64 {
        0
    }
}

impl Overhead for u64 {
    fn bytes(&self) -> u64 {
        *self
    }
}

/// A write that asks for space.
#[derive(Clone, Copy)]
pub(crate) struct SpaceRequest<'a> {
    kind: WriteKind,
    bytes: u64,
    overhead: &'a dyn Overhead,
    /// The partitions of which the write goes to one. It is empty if that is unknown.
    target: &'a [Arc<Partition>],
}

impl<'a> SpaceRequest<'a> {
    pub(crate) const PROGRESS: SpaceRequest<'static> = SpaceRequest::new(WriteKind::Progress, 0);

    pub(crate) const fn new(kind: WriteKind, bytes: u64) -> Self {
        SpaceRequest { kind, bytes, overhead: &0_u64, target: &[] }
    }

    /// Describes the append of an encoded batch of the application.
    pub(crate) fn for_batch(partition: &'a Arc<Partition>, batch: &[u8]) -> Self {
        let limited = partition.log().ok().filter(|log| log.disk_usage().limit_bytes().is_some());
        let only_deletes = limited.is_some_and(|log| log.only_deletes(batch));
        let kind = if only_deletes { WriteKind::Tombstone } else { WriteKind::of_new_data() };
        SpaceRequest::new(kind, batch.len() as u64).with_target(std::slice::from_ref(partition))
    }

    pub(crate) fn with_overhead(self, overhead: &'a dyn Overhead) -> Self {
        SpaceRequest { overhead, ..self }
    }

    pub(crate) fn with_target(self, target: &'a [Arc<Partition>]) -> Self {
        SpaceRequest { target, ..self }
    }

    fn has_nearly_empty_target(&self) -> bool {
        self.has_target_within(NEARLY_EMPTY_BYTES_MAX.get())
    }

    fn has_target_within(&self, bytes: u64) -> bool {
        let sizes = self.target.iter().map(|partition| partition.size().unwrap_or(0));
        !self.target.is_empty() && sizes.sum::<u64>() + self.overhead.bytes() <= bytes
    }

    /// Returns the size that the store would have after the write.
    #[inline]
    fn total_bytes(&self, usage: &DiskUsage) -> u64 {
        usage.counted_bytes().saturating_add(self.overhead.bytes()).saturating_add(self.bytes)
    }
}

/// The ceiling below which freeing space must bring a write.
#[derive(Clone, Copy)]
pub(super) struct SpaceGoal<'a> {
    usage: &'a DiskUsage,
    request: SpaceRequest<'a>,
    ceiling: u64,
}

impl<'a> SpaceGoal<'a> {
    pub(super) fn new(usage: &'a DiskUsage, request: SpaceRequest<'a>, ceiling: u64) -> Self {
        SpaceGoal { usage, request, ceiling }
    }

    /// Returns the goal that `bytes` more fit below the limit, if there is one.
    pub(super) fn below_limit(usage: &'a DiskUsage, bytes: u64) -> Self {
        SpaceGoal::new(usage, SpaceRequest::new(WriteKind::New, bytes), usage.limit_bytes().unwrap_or(u64::MAX))
    }

    pub(super) fn wanted_bytes(&self) -> u64 {
        self.request.bytes
    }

    pub(super) fn is_met(&self) -> bool {
        self.is_met_without(0)
    }

    /// Returns whether the goal is met once `freed_bytes` more are freed.
    pub(super) fn is_met_without(&self, freed_bytes: u64) -> bool {
        self.request.total_bytes(self.usage).saturating_sub(freed_bytes) <= self.ceiling
    }

    /// Returns how many bytes are worth freeing. They leave a twentieth of the limit, so that the next write need not free more.
    pub(super) fn excess_bytes(&self) -> u64 {
        let headroom = self.usage.limit_bytes().map_or(0, |limit| limit / 20);
        let total = self.request.total_bytes(self.usage).saturating_add(headroom.saturating_sub(self.request.bytes));
        total.saturating_sub(self.ceiling)
    }

    /// Returns whether the write would fit if the logs had only `kept_bytes`.
    pub(super) fn is_reachable_beside(&self, kept_bytes: u64) -> bool {
        let permanent = kept_bytes.saturating_add(self.request.overhead.permanent_bytes());
        permanent.saturating_add(self.request.bytes) <= self.ceiling
    }
}

/// The policy, and the use of the space above the limit.
#[derive(Debug)]
pub(super) struct Admission {
    policy: StoreFullPolicy,
    reserves: Mutex<Reserves>,
    refusals: Mutex<RefusalHistory>,
    room_waiters: OnceLock<Arc<RoomWaiters>>,
}

#[derive(Debug, Default)]
struct Reserves {
    /// The part of their reserve that tombstones have used since the store was last below its limit.
    tombstone_bytes: u64,
    /// The size that they have brought the store to. Space that is freed below it can be used again.
    tombstone_level: u64,
    /// The bytes that the next compactions are expected to free for tombstones.
    expected_gain: u64,
    /// The smallest size of the store since it last freed what it could, once it has. Moves and progress may add a step to it.
    settled_level: Option<u64>,
    /// The smallest size of the store since its open. A lowered limit can leave that above all fixed ceilings.
    floor: u64,
    /// The threads on which a handler without a [`HandlerScope`] has recently lacked space, and until when that counts.
    handler_threads: Vec<(ThreadId, Instant)>,
}

impl Admission {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Admission {
            policy: config.get_store_full_policy(),
            reserves: Mutex::default(),
            refusals: Mutex::default(),
            room_waiters: OnceLock::new(),
        }
    }
}

impl Reserves {
    /// Returns the size from which the current step began.
    fn level(&self, limit: u64) -> u64 {
        self.settled_level.map_or(limit, |level| level.max(limit))
    }

    fn ceiling(&self, kind: WriteKind, limit: u64) -> u64 {
        let ceiling = match kind {
            WriteKind::New => limit.saturating_add(self.expected_gain.min(limit / 64)),
            WriteKind::Result => limit.saturating_add(tombstone_reserve_bytes(limit) - limit / 32),
            WriteKind::Tombstone => self.tombstone_level.max(limit.saturating_add(tombstone_reserve_bytes(limit))),
            WriteKind::DeadLetter => limit.saturating_add(limit / 16 + DEAD_LETTER_EXTRA_BYTES.get()),
            WriteKind::FollowUp => {
                self.ceiling(WriteKind::DeadLetter, limit).saturating_add(limit / 32 + FOLLOW_UP_EXTRA_BYTES.get())
            }
            WriteKind::Redrive => self.last_ceiling(limit),
            WriteKind::Move | WriteKind::Progress => self.level(limit).saturating_add(step_bytes(limit)),
        };
        debug_assert!(limit <= ceiling);
        ceiling
    }

    /// Returns the size above which no job adds anything, not even to a nearly empty topic.
    fn last_ceiling(&self, limit: u64) -> u64 {
        self.ceiling(WriteKind::FollowUp, limit).max(self.floor).saturating_add(LAST_RESERVE_BYTES.get())
    }

    /// Lets tombstones of `bytes` raise the store to `total` bytes, if their reserve has room. Open batches, progress and a lowered limit
    /// can leave the store far above its limit. They do not use up the reserve, because a compacted topic has no other way out.
    fn charge_tombstones(&mut self, bytes: u64, total: u64, limit: u64) {
        if self.tombstone_bytes.saturating_add(bytes) <= tombstone_reserve_bytes(limit) {
            self.tombstone_bytes += bytes;
            self.tombstone_level = self.tombstone_level.max(total);
        }
        debug_assert!(self.tombstone_bytes <= tombstone_reserve_bytes(limit));
    }
}

fn tombstone_reserve_bytes(limit: u64) -> u64 {
    (limit / 16).max(TOMBSTONE_RESERVE_BYTES_MIN)
}

/// Returns whether a write is small enough to fit once the store has drained.
fn may_fit_later(bytes: u64, limit: u64) -> bool {
    bytes <= limit.max(SMALL_WRITE_BYTES_MAX)
}

fn step_bytes(limit: u64) -> u64 {
    limit / 16 + STEP_EXTRA_BYTES.get()
}

impl Topics {
    /// Returns whether a write fits now. It is the part of [`admit`](Topics::admit) that never blocks.
    #[inline]
    pub(crate) fn try_admit(&self, request: SpaceRequest<'_>) -> bool {
        let usage = self.disk_usage();
        usage.limit_bytes().is_none_or(|limit| request.total_bytes(usage) <= limit || self.fits_above(limit, request))
    }

    /// Admits a write, and makes room for it as far as `patience` allows. Unless that is `None`, the caller must hold no lock.
    ///
    /// # Errors
    ///
    /// A refusal, except for a move or progress. It becomes `StoreFull`, whose source is the first error of an eviction, if any.
    #[inline]
    pub(crate) fn admit(&self, request: SpaceRequest<'_>, patience: Patience<'_>) -> Result<(), Refusal<'_>> {
        if self.try_admit(request) { Ok(()) } else { self.admit_to_full_store(request, patience) }
    }

    /// Admits a move or progress, which may have to wait but is never refused. The caller must hold no lock.
    #[inline]
    pub(crate) fn admit_accepted_work(&self, request: SpaceRequest<'_>) {
        let admitted = self.admit(request, Patience::Free);
        debug_assert!(admitted.is_ok(), "{:?} is refused", request.kind);
    }

    /// Returns the size of the largest new write that would be admitted now, if need be after an eviction.
    fn room_bytes(&self) -> u64 {
        let is_disk_full = self.disk_space_reserve().is_disk_full();
        let on_disk = is_disk_full.then(|| self.layout.disk.free_bytes(&self.layout.dir)).flatten().unwrap_or(u64::MAX);
        let Some(limit) = self.disk_usage().limit_bytes() else { return on_disk };
        let kept =
            if self.drops_oldest() { self.eviction_split().kept_bytes } else { self.disk_usage().counted_bytes() };
        on_disk.min(limit.saturating_sub(kept))
    }

    /// Lets new data use the `bytes` that postponed compactions are expected to free.
    pub(super) fn admit_ahead_of_compaction(&self, bytes: u64) {
        self.admission.reserves.lock().expected_gain = bytes;
    }

    /// Returns how many bytes moves may add before they must be admitted again.
    pub(crate) fn room_for_moves(&self) -> u64 {
        self.ceiling(WriteKind::Move).saturating_sub(self.disk_usage().counted_bytes())
    }

    /// Returns whether a redrive may continue with the jobs that wait for their letters. They grow by their ids, and must leave room for
    /// their handlers. The caller must hold no lock.
    pub(crate) fn has_room_to_revive_jobs(&self) -> bool {
        self.admit(SpaceRequest::new(WriteKind::DeadLetter, 0), Patience::Evict).is_ok()
            || self.disk_usage().counted_bytes() <= self.admission.reserves.lock().floor + LAST_RESERVE_BYTES.get() / 2
    }

    /// Returns whether a share-partition may keep `bytes` of state about jobs that have failed.
    #[inline]
    pub(crate) fn has_room_for_job_state(&self, bytes: impl FnOnce() -> u64) -> bool {
        let Some(limit) = self.disk_usage().limit_bytes() else { return true };
        let bytes = bytes();
        bytes <= SMALL_JOB_STATE_BYTES_MAX.get()
            || self.with_reserves(limit, |reserves| {
                reserves.level(limit).saturating_add(bytes) <= reserves.ceiling(WriteKind::FollowUp, limit)
            })
    }

    /// Returns for how long to postpone a job whose handler has failed with `reason` because it lacked space. That needs both a reason
    /// that says so, and a write that has failed since `started_at`.
    pub(crate) fn postpone_for_space(&self, reason: &str, started_at: Instant) -> Option<Duration> {
        let last_failure =
            self.admission.refusals.lock().last_temporary_refusal().max(self.flusher().reclaimer.last_full_disk());
        let has_lacked_space = last_failure.is_some_and(|at| started_at <= at) && names_lack_of_space(reason);
        if has_lacked_space && !names_refusal_in_scope(reason) {
            let (thread, until) = (thread::current().id(), self.layout.clock.instant() + 10 * POSTPONEMENT);
            let threads = &mut self.admission.reserves.lock().handler_threads;
            threads.retain(|(other, other_until)| *other != thread && started_at < *other_until);
            threads.push((thread, until));
        }
        has_lacked_space.then_some(POSTPONEMENT)
    }

    /// Returns whether a full store evicts records.
    pub(crate) fn drops_oldest(&self) -> bool {
        self.admission.policy == StoreFullPolicy::DropOldest
    }

    #[cold]
    fn fits_above(&self, limit: u64, request: SpaceRequest<'_>) -> bool {
        let request = self.recognise_follow_up(request);
        let total = request.total_bytes(self.disk_usage());
        let (ceiling, last_ceiling) = self.with_reserves(limit, |reserves| {
            if request.kind == WriteKind::Tombstone {
                reserves.charge_tombstones(request.bytes, total, limit);
            }
            (reserves.ceiling(request.kind, limit), reserves.last_ceiling(limit))
        });
        let may_use_last_reserve = request.kind.is_caused_by_job()
            && may_fit_later(request.bytes, limit)
            && total - request.bytes <= last_ceiling;
        // One letter at a time always fits, because dead jobs could otherwise not even be discarded.
        let is_only_letter = request.kind == WriteKind::DeadLetter && request.has_target_within(0);
        total <= ceiling || is_only_letter || may_use_last_reserve && request.has_nearly_empty_target()
    }

    /// Changes the kind of a write that may come from a handler without a [`HandlerScope`], such as one behind `take`. After such a
    /// handler has lacked space, that holds for the writes of its thread, and for all writes to nearly empty topics.
    fn recognise_follow_up<'a>(&self, request: SpaceRequest<'a>) -> SpaceRequest<'a> {
        if request.kind != WriteKind::New || self.admission.reserves.lock().handler_threads.is_empty() {
            return request;
        }
        let (now, is_nearly_empty) = (self.layout.clock.instant(), request.has_nearly_empty_target());
        let matches = |(thread, until): &(ThreadId, Instant)| {
            now < *until && (is_nearly_empty || *thread == thread::current().id())
        };
        let is_follow_up = self.admission.reserves.lock().handler_threads.iter().any(matches);
        if is_follow_up { SpaceRequest { kind: WriteKind::FollowUp, ..request } } else { request }
    }

    #[cold]
    fn admit_to_full_store(&self, request: SpaceRequest<'_>, patience: Patience<'_>) -> Result<(), Refusal<'_>> {
        let (usage, clock) = (&**self.disk_usage(), &self.layout.clock);
        let Some(limit) = usage.limit_bytes() else { return Ok(()) };
        if matches!(request.kind, WriteKind::Move | WriteKind::Progress) {
            if !matches!(patience, Patience::None) {
                self.settle(limit, true);
            }
            return Ok(());
        }
        let request = self.recognise_follow_up(request);
        let compaction_deadline = match patience {
            Patience::None => return self.refuse_if_still_full(request, limit),
            Patience::Free | Patience::Evict => None,
            Patience::Wait { deadline, .. } => deadline.or_else(|| clock.instant().checked_add(COMPACTION_WAIT)),
        };
        let goal = || self.goal_of(request);
        let is_critical = request.kind.is_caused_by_job() || request.kind == WriteKind::Redrive;
        let urgency = if is_critical { SpaceReclaimUrgency::Critical } else { SpaceReclaimUrgency::Full };
        let fits_after_freeing = || {
            self.reclaim_for_writer(goal(), urgency, compaction_deadline);
            self.give_up_outcomes_for(request, goal(), limit);
            self.try_admit(request)
        };
        if fits_after_freeing() {
            return Ok(());
        }
        match (self.admission.policy, patience) {
            (StoreFullPolicy::DropOldest, Patience::Evict | Patience::Wait { .. }) => match self.evict_oldest(goal()) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => return self.refuse_if_still_full(request, limit).map_err(|it| it.caused_by(error)),
            },
            (StoreFullPolicy::Block, Patience::Wait { deadline, is_cancelled }) => {
                let mut until = clock.instant();
                while deadline.is_none_or(|deadline| until < deadline) && !is_cancelled() {
                    until += RETRY_INTERVAL;
                    until = deadline.map_or(until, |deadline| deadline.min(until));
                    usage.wait_for_space(until, &|| goal().is_met() || is_cancelled());
                    if !is_cancelled() && (self.try_admit(request) || fits_after_freeing()) {
                        return Ok(());
                    }
                }
            }
            _ => {}
        }
        self.refuse_if_still_full(request, limit)
    }

    /// Admits the progress that no worker has admitted, such as commits. The cleaner thread calls it, and so it waits for no compaction.
    pub(super) fn admit_progress_in_background(&self) {
        if let Some(limit) = self.disk_usage().limit_bytes().filter(|_| !self.try_admit(SpaceRequest::PROGRESS)) {
            self.settle(limit, false);
        }
    }

    /// Gives up the oldest outcomes if they take most of the store, or if they keep a chain of jobs from its last reserve. A job that runs
    /// twice cannot be undone, so unique keys follow only for a handler, or if the store has hardly any jobs and records.
    fn give_up_outcomes_for(&self, request: SpaceRequest<'_>, goal: SpaceGoal<'_>, limit: u64) {
        let other_bytes = || self.disk_usage().bytes().saturating_sub(self.outcome_bytes());
        let can_help = || !goal.is_met() && 0 < self.outcome_bytes() && goal.is_reachable_beside(other_bytes());
        let wanted_if = |is_allowed: bool| if is_allowed && can_help() { goal.excess_bytes() } else { 0 };
        let is_follow_up = request.kind == WriteKind::FollowUp;
        let is_chain_stuck = is_follow_up && request.has_nearly_empty_target() && !self.try_admit(request);
        let includes_keys = is_follow_up || other_bytes() < limit / 8;
        let scope = if includes_keys { OutcomeScope::OutcomesAndKeys } else { OutcomeScope::Outcomes };
        self.reclaim_outcomes(scope, &|| wanted_if(is_chain_stuck || other_bytes() < self.outcome_bytes()), true);
        self.reclaim_outcomes(OutcomeScope::Deaths, &|| wanted_if(request.kind == WriteKind::DeadLetter), true);
    }

    fn outcome_bytes(&self) -> u64 {
        self.partition(&TopicPartition::new(JOBS_TOPIC, 0)).and_then(|partition| partition.size()).unwrap_or(0)
    }

    /// Frees what the store can, and lets the next step begin at the size that remains. If the last step has raised that size beyond all
    /// fixed ceilings, outcomes keep only a sixteenth of the limit.
    fn settle(&self, limit: u64, may_compact: bool) {
        let usage = self.disk_usage();
        let ceiling = self.with_reserves(limit, |reserves| {
            reserves.settled_level.map_or(u64::MAX, |level| level.max(reserves.ceiling(WriteKind::FollowUp, limit)))
        });
        self.reclaim_for_accepted_work(may_compact);
        let goal = SpaceGoal::new(usage, SpaceRequest::PROGRESS, ceiling);
        let spare_bytes = || self.outcome_bytes().saturating_sub(limit / 16);
        let wanted_bytes = || if goal.is_met() { 0 } else { goal.excess_bytes().min(spare_bytes()) };
        self.reclaim_outcomes(OutcomeScope::Outcomes, &wanted_bytes, may_compact);
        self.with_reserves(limit, |reserves| reserves.settled_level = Some(usage.counted_bytes()));
    }

    fn ceiling(&self, kind: WriteKind) -> u64 {
        let ceiling = |limit| self.with_reserves(limit, |reserves| reserves.ceiling(kind, limit));
        self.disk_usage().limit_bytes().map_or(u64::MAX, ceiling)
    }

    fn goal_of<'a>(&'a self, request: SpaceRequest<'a>) -> SpaceGoal<'a> {
        SpaceGoal::new(self.disk_usage(), request, self.ceiling(request.kind))
    }

    /// Locks the reserves, and first gives them the space that was freed since the last call.
    fn with_reserves<T>(&self, limit: u64, access: impl FnOnce(&mut Reserves) -> T) -> T {
        let mut reserves = self.admission.reserves.lock();
        let lowest = self.disk_usage().take_lowest_counted_bytes();
        reserves.settled_level = reserves.settled_level.map(|level| level.min(lowest));
        reserves.floor = reserves.floor.min(lowest);
        if lowest <= limit {
            (reserves.tombstone_bytes, reserves.tombstone_level) = (0, 0);
        }
        access(&mut reserves)
    }

    /// Another thread may have freed space since the last check, and the error must not report a size at which the write fits.
    fn refuse_if_still_full(&self, request: SpaceRequest<'_>, limit: u64) -> Result<(), Refusal<'_>> {
        let used = self.disk_usage().counted_bytes().saturating_add(request.overhead.bytes());
        if used.saturating_add(request.bytes) <= limit {
            return Ok(());
        }
        let error = Error::new(ErrorKind::StoreFull { used, limit });
        Err(Refusal::new(self, request, may_fit_later(request.bytes, limit), error))
    }

    /// Checks the first invariant. Call it when all logs are closed.
    pub(super) fn check_accounting(&self) {
        debug_assert_eq!(
            self.disk_usage().bytes(),
            self.bytes_of_open_logs(),
            "the counted bytes differ from the logs"
        );
    }

    /// Counts the logs after an open. A topic can fail after its logs have added their sizes.
    pub(super) fn start_accounting(&self) {
        let bytes = self.bytes_of_open_logs();
        self.disk_usage().set_bytes(bytes);
        self.admission.reserves.lock().floor = bytes;
    }

    fn bytes_of_open_logs(&self) -> u64 {
        self.all_partitions().iter().filter_map(|partition| Some(partition.opened_log()?.size())).sum()
    }
}
