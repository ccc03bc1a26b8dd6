//! Disk space: what retention must keep, and how soon retention and compaction must remove what the settings give up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thalweg::Offset;
use thalweg::scheduler::reach;

use super::clock::timestamp;
use super::faults::Need;
use super::logs::Logs;
use super::read::{Read, Seen};
use super::topics::{CHANGING, Place, Settings};
use super::{Environment, Restart};
use crate::history::{LATENESS_MAX, Moment};
use crate::plan::Feature;

/// The reserve of a small store has 4 KiB, and a tombstone takes at least 16 bytes of it.
const TOMBSTONES_IN_RESERVE_MAX: usize = 256;

/// The most by which a record can be younger than one at a higher offset, because it has lingered.
const LINGER_MAX: Duration = Duration::from_millis(500);

/// The free time within which a segment must roll, become due and be compacted, if records expire.
const COMPACTION_TIME: Duration = Duration::from_secs(4);

/// Data that the settings have given up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Waste {
    BeyondSize(Place),
    BeyondAge(Place),
    Superseded(Place),
    Tombstone(Place),
    FinishedJobs,
    /// The old records of an internal partition.
    Internal(String),
    /// Files that are larger than their logs explain.
    Files(String),
    /// More open files than their limit.
    OpenFiles,
}

/// The time for which some waste has stayed.
#[derive(Clone)]
struct Overdue {
    /// Identifies the oldest piece, so that removing it counts as progress.
    oldest: Offset,
    /// The free time in earlier processes, all of which were closed.
    in_earlier_processes: Duration,
    since: Option<Moment>,
}

/// The start of a log of the second topic.
#[derive(Clone, Copy, Default)]
struct Start {
    offset: Offset,
    first_seen: Moment,
    last_seen: Moment,
}

#[derive(Clone)]
pub(crate) struct Space {
    environment: Arc<Environment>,
    starts: BTreeMap<Place, Start>,
    overdue: BTreeMap<Waste, Overdue>,
    process_start: Moment,
    /// The start of this process's open, and that of its first call that applies retention.
    opened: Moment,
    first_enforcement: Moment,
    /// Whether the store may have come close to `store.max.bytes`.
    may_have_been_full: bool,
    /// Whether a writer of this process may have lacked space in the store.
    may_have_lacked_space: bool,
    /// The writes under `store.max.bytes`, and those of them that have found the store at its limit.
    write_counts: [usize; 2],
    /// How many bytes this process had freed when its full store last admitted a tombstone, and how many it has admitted without freeing any.
    admitted_tombstones: (u64, usize),
}

impl Space {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        let (environment, starts, overdue) = (Arc::clone(environment), BTreeMap::new(), BTreeMap::new());
        let (process_start, opened, first_enforcement) = Default::default();
        let (may_have_been_full, may_have_lacked_space, write_counts) = Default::default();
        Space {
            environment,
            starts,
            overdue,
            process_start,
            opened,
            first_enforcement,
            may_have_been_full,
            may_have_lacked_space,
            write_counts,
            admitted_tombstones: (0, 0),
        }
    }

    pub(crate) fn on_open(&mut self, start: Moment) {
        (self.opened, self.first_enforcement, self.may_have_lacked_space) = (start, Moment::NEVER, false);
        self.admitted_tombstones = (0, 0);
    }

    /// Counts a tombstone that a full store has admitted, and returns whether their reserve had room for it.
    pub(crate) fn admit_tombstone(&mut self, freed_bytes: u64) -> bool {
        reach("a full store admits a tombstone");
        let (freed_before, count) = self.admitted_tombstones;
        self.admitted_tombstones = (freed_bytes, if freed_before == freed_bytes { count + 1 } else { 1 });
        self.admitted_tombstones.1 <= TOMBSTONES_IN_RESERVE_MAX
    }

    pub(crate) fn on_enforcement(&mut self, now: Moment) {
        self.first_enforcement = self.first_enforcement.min(now);
    }

    pub(crate) fn on_nearly_full_store(&mut self) {
        (self.may_have_been_full, self.may_have_lacked_space) = (true, true);
    }

    /// Returns whether the store may have been full in this process.
    pub(crate) fn may_have_lacked_space(&self) -> bool {
        self.may_have_lacked_space
    }

    pub(crate) fn count_write(&mut self, is_at_limit: bool) {
        self.write_counts = [self.write_counts[0] + 1, self.write_counts[1] + usize::from(is_at_limit)];
    }

    /// Counts the run if most of its writes have found the store at its limit.
    pub(crate) fn end_run(&self) {
        let ([all, at_limit], plan) = (self.write_counts, &self.environment.plan);
        if plan.has_jobs && plan.has(Feature::Transactions) && 30 <= at_limit && all < 2 * at_limit {
            reach("a run with jobs and transactions is mostly at the store's limit");
        }
    }

    /// Checks a whole log of the second topic. `size` is its size at a time when it had the same start.
    pub(crate) fn check_log(&mut self, logs: &Logs, read: &Read, size: u64, now: Moment) {
        let place = read.place;
        let mut previous = self.starts.get(&place).copied().unwrap_or_default();
        if logs.topics.may_lack(CHANGING, previous.last_seen) {
            previous = Start { offset: 0, ..previous };
            self.overdue.retain(|waste, _| !waste.is_in(place));
        }
        if logs.topics.may_lack(CHANGING, read.start) {
            return;
        }
        let offset = read.offsets.start;
        assert!(
            previous.offset <= offset,
            "D9: the start of {place:?} has fallen from {} to {offset}",
            previous.offset
        );
        if previous.offset < offset {
            self.check_deletion_is_allowed(logs, read, size, previous, now);
        }
        let first_seen = if previous.offset == offset { previous.first_seen } else { read.start };
        self.starts.insert(place, Start { offset, first_seen, last_seen: read.start });

        let settings: Vec<_> = logs.topics.settings_since(CHANGING, previous.last_seen).collect();
        self.check_retention_keeps_up(logs, read, size, &settings, now);
        if self.environment.plan.has(Feature::Compaction) && self.environment.plan.has(Feature::Expiry) {
            self.check_compaction_keeps_up(logs, read, now);
        }
    }

    fn check_deletion_is_allowed(&self, logs: &Logs, read: &Read, size: u64, previous: Start, now: Moment) {
        let (place, start, plan) = (read.place, read.offsets.start, &self.environment.plan);
        let Some(number) = logs.last_record_below(place, start) else { return };
        let (sent, settings) = (logs.sent(number), || logs.topics.settings_since(CHANGING, previous.first_seen));
        // Compaction and a crash can make a log smaller than retention has left it.
        let has_only_grown = !plan.has(Feature::Compaction) && self.process_start < previous.last_seen;
        let kept = if has_only_grown { size } else { logs.bytes_from(place, start) };
        let is_old = |limit: Duration| limit <= logs.age_for_retention(number).saturating_add(LINGER_MAX);
        // A program can always read the records of its earlier runs, until the first retention check, or until a writer lacks space.
        let is_protected = sent.at < self.opened
            && !self.may_have_lacked_space
            && !self.environment.faults.has_lacked_space()
            && self.opened < previous.last_seen
            && now.time < self.opened.time + plan.times.retention_interval
            && now < self.first_enforcement;
        if settings().filter_map(|it| it.retention_bytes).any(|limit| limit <= kept) {
            reach("retention deletes by size");
        } else if !is_protected && settings().filter_map(|it| it.retention).any(is_old) {
            reach("retention deletes by age");
        } else {
            let is_evicted = plan.store_full_policy == "drop-oldest" && self.may_have_been_full;
            assert!(is_evicted, "retention has deleted record#{number} and kept only {kept} bytes: {read:?}");
            reach("a full store drops a segment");
        }
    }

    fn check_retention_keeps_up(&mut self, logs: &Logs, read: &Read, size: u64, settings: &[Settings], now: Moment) {
        let (place, plan) = (read.place, Arc::clone(&self.environment.plan));
        // A segment can grow a little in a compaction.
        let segment_bytes = plan.segment_bytes * if plan.has(Feature::Compaction) { 3 } else { 2 } / 2;
        let is_too_large = |it: &Settings| it.retention_bytes.is_some_and(|limit| limit + segment_bytes <= size);
        let oversized = settings.iter().all(is_too_large).then_some(read.offsets.start);
        let bound = plan.times.retention_interval + LATENESS_MAX;
        if self.is_overdue(Waste::BeyondSize(place), oversized, Need::Append(place), bound, now) {
            panic!("retention.bytes is exceeded for more than {bound:?}: {read:?}");
        }
        let has_expired = |first: &&Seen| {
            let limits =
                settings.iter().map(|it| it.retention.map_or(Duration::MAX, |age| age + 2 * plan.times.expiry_step));
            // A segment that compaction has emptied expires by its modification time, which the disk after a restart lacks.
            let follows_empty_batches = plan.has(Feature::Compaction) && read.offsets.start < first.offset;
            let is_held_back = |limit| follows_empty_batches && now.time.saturating_sub(self.opened.time) < limit;
            limits.max().is_some_and(|limit| self.is_older_than(logs, first, limit, now) && !is_held_back(limit))
        };
        let expired = read.records.first().filter(has_expired);
        if self.is_overdue(Waste::BeyondAge(place), expired.map(|it| it.offset), Need::Append(place), bound, now) {
            panic!("record#{} has outlived retention.ms by {bound:?}", expired.unwrap().number);
        }
    }

    fn check_compaction_keeps_up(&mut self, logs: &Logs, read: &Read, now: Moment) {
        let (place, step) = (read.place, self.environment.plan.times.expiry_step);
        // An open transaction holds back the compaction of its segment and all later ones.
        let has_transactions = self.environment.plan.has(Feature::Transactions);
        let is_due = |seen: &Seen| !has_transactions && self.is_older_than(logs, seen, step, now);
        let has_successor =
            |old: &&Seen| read.records.iter().any(|new| new.key == old.key && old.offset < new.offset && is_due(new));
        let superseded = read.records.iter().find(has_successor);
        let tombstone = read.records.iter().find(|seen| seen.value.is_none() && is_due(seen));
        let oldest = superseded.map(|it| it.offset);
        // The cleaner's backoff doubles, so it is at most about as long as the failures have lasted.
        let failures = self.environment.faults.duration_of_failures(Need::Append(place));
        let compaction_time = COMPACTION_TIME + failures.map_or(Duration::ZERO, |time| time + Duration::from_secs(2));
        if self.is_overdue(Waste::Superseded(place), oldest, Need::Append(place), compaction_time, now) {
            panic!("record#{} has outlived max.compaction.lag.ms", superseded.unwrap().number);
        }
        let (oldest, bound) = (tombstone.map(|it| it.offset), COMPACTION_TIME + compaction_time + step);
        if self.is_overdue(Waste::Tombstone(place), oldest, Need::Append(place), bound, now) {
            panic!("the tombstone record#{} has outlived delete.retention.ms", tombstone.unwrap().number);
        }
    }

    /// Returns whether a record is older than `age` by every clock that the engine may use.
    fn is_older_than(&self, logs: &Logs, seen: &Seen, age: Duration, now: Moment) -> bool {
        let clock = &self.environment.clock;
        let is_clock_steady = !clock.may_have_paused_expiry() && !clock.has_jumped_since(logs.sent(seen.number).at);
        // A record that has waited for the disk or for room in the store can share its segment with much newer ones.
        let may_have_blocked = self.may_have_been_full && self.environment.plan.store_full_policy == "block";
        let may_be_late = (may_have_blocked
            || self.environment.faults.disturbs(Need::Everything, logs.sent(seen.number).at))
            && logs.written(seen.number).is_some_and(|at| now.time.saturating_sub(at.time) < age);
        // A segment expires by its largest timestamp, which an earlier batch can have got from a clock that was ahead.
        let may_follow_newer =
            clock.had_reached(timestamp().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX)), now);
        is_clock_steady
            && !may_be_late
            && !may_follow_newer
            && age < Duration::from_millis((timestamp() - seen.timestamp).max(0) as u64)
    }

    /// Notes whether there is `waste`, and returns whether its `oldest` piece has stayed for more than `bound` of free time in this
    /// process. A fault that disturbs its removal starts that time again.
    pub(crate) fn is_overdue(
        &mut self,
        waste: Waste,
        oldest: Option<Offset>,
        need: Need,
        bound: Duration,
        now: Moment,
    ) -> bool {
        let known = self.overdue.remove(&waste).filter(|known| Some(known.oldest) == oldest);
        let Some(oldest) = oldest else { return false };
        let known = known.filter(|known| !self.environment.faults.disturbs(need, known.since.unwrap_or_default()));
        let mut overdue = known.unwrap_or(Overdue { oldest, in_earlier_processes: Duration::ZERO, since: None });
        let time = now.free_since(*overdue.since.get_or_insert(now));
        assert!(overdue.in_earlier_processes < bound, "{waste:?} has stayed through several closes");
        self.overdue.insert(waste, overdue);
        bound < time
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        let Environment { faults, clock, .. } = &*self.environment;
        // A close tells by the wall clock whether maintenance is overdue.
        let can_be_caught_up = |since| {
            restart.is_after_close && !faults.disturbs(Need::Everything, since) && !clock.has_jumped_back_since(since)
        };
        self.overdue.retain(|_, overdue| overdue.since.is_some_and(can_be_caught_up));
        for overdue in self.overdue.values_mut() {
            overdue.in_earlier_processes += restart.stopped.free_since(overdue.since.take().unwrap());
        }
        self.starts.retain(|_, _| !restart.is_restore());
        self.process_start = restart.at;
    }
}

impl Waste {
    fn is_in(&self, place: Place) -> bool {
        use Waste::{BeyondAge, BeyondSize, Superseded, Tombstone};
        [BeyondSize, BeyondAge, Superseded, Tombstone].iter().any(|waste| *self == waste(place))
    }
}
