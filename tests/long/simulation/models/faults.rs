//! The disk operations that have failed in the current process, and the errors and delays that each of them excuses.
//!
//! A failure excuses only calls that need the part of the directory which it has hit. It does so while those calls overlap it, unless
//! it is of a kind after which the manual lets a partition stay read-only.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use thalweg::simulation::{OperationKind, SyncPoint};
use thalweg::{Error, ErrorKind};

use super::buffers::BUFFERS;
use super::topics::{COPIES, Place, SCHEDULE_TARGET, STABLE, TOPICS};
use crate::history::Moment;
use crate::process::lock;
use crate::world::preserve;

pub(crate) const EIO: i32 = 5;
pub(crate) const EACCES: i32 = 13;
pub(crate) const EMFILE: i32 = 24;
pub(crate) const ENOSPC: i32 = 28;
pub(crate) const EROFS: i32 = 30;
pub(crate) const EDQUOT: i32 = 122;

/// Stands in for the errno of a failure that no single operation has had.
const UNFINISHED_DELETION: i32 = 0;

/// How long the broker may still take the disk for full after the last write that has failed for lack of space.
const FULL_DISK_MEMORY: Duration = Duration::from_millis(1100);

/// The time within which the schedule repeats a commit that has failed.
const COMMIT_RETRY_TIME: Duration = Duration::from_millis(1100);

/// A part of the data directory that fails on its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Partition(String, i32),
    /// The file with the settings of a topic.
    Topic(String),
    Journal,
    /// The data directory itself, and its other files.
    Directory,
    /// A backup.
    Outside,
}

/// The parts of the directory that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// It only reads a partition, so a log that has become read-only does not affect it (D10).
    Read(Place),
    Append(Place),
    /// It changes a topic, including the offsets and the scheduled records that it has.
    Topic(usize),
    Offsets,
    Transactions,
    Schedule,
    Queue,
    /// The log in which a queue counts its deliveries.
    Deliveries,
    /// The first topic, and the state of the share group that reads it.
    Shares,
    /// The two buffers, and the offsets of their groups.
    Buffers,
    Everything,
}

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) at: Moment,
    pub(crate) part: Part,
    pub(crate) kind: OperationKind,
    pub(crate) errno: i32,
    /// The reason for the sync, if a sync of a segment has failed.
    pub(crate) segment_sync: Option<SyncPoint>,
}

#[derive(Default)]
pub(crate) struct Faults(Mutex<State>);

#[derive(Clone, Default)]
struct State {
    failures: Vec<Failure>,
    unreadable: Vec<Part>,
    /// Whether the disk has been full in this process. The engine can notice that without a failed write.
    was_full: bool,
    /// The failures of earlier processes since the last boot, after which the page cache may have lost data.
    since_boot: Vec<Failure>,
    /// The parts in which a write of any process has failed for lack of space.
    have_lacked_space: Vec<Part>,
    /// When a sync has last succeeded in each part.
    last_syncs: BTreeMap<Part, Moment>,
}

impl Part {
    /// Returns the part of the directory `data` to which `path` belongs.
    pub(crate) fn of(path: &Path, data: &Path) -> Part {
        let Ok(relative) = path.strip_prefix(data) else { return Part::Outside };
        let name = relative.iter().next().map_or("", |name| name.to_str().unwrap());
        let live_name = if name.ends_with("-delete") { name.rsplit_once('.').unwrap().0 } else { name };
        let partition = live_name.rsplit_once('-').and_then(|(topic, number)| Some((topic, number.parse().ok()?)));
        match (name.strip_suffix(".topic"), partition) {
            (Some(topic), _) => Part::Topic(topic.to_owned()),
            _ if name.starts_with("thalweg.journal") => Part::Journal,
            (_, Some((topic, number))) => Part::Partition(topic.to_owned(), number),
            _ => Part::Directory,
        }
    }

    fn is(&self, (topic, number): Place) -> bool {
        matches!(self, Part::Partition(name, other) if name == TOPICS[topic] && *other == number)
    }
}

impl Need {
    fn includes(self, part: &Part) -> bool {
        let topic = match (self, part) {
            (Need::Everything, _) => return true,
            (Need::Nothing, _) | (_, Part::Outside) => return false,
            (Need::Read(place), _) => return part.is(place),
            (_, Part::Journal | Part::Directory) => return true,
            (_, Part::Partition(topic, _) | Part::Topic(topic)) => topic.as_str(),
        };
        let has_offsets = topic == "__consumer_offsets";
        match self {
            Need::Append(place) => part.is(place),
            Need::Topic(number) => topic == TOPICS[number] || topic == "__schedule" || has_offsets,
            Need::Offsets => has_offsets,
            Need::Transactions => {
                TOPICS[..2].contains(&topic) || topic == TOPICS[COPIES] || topic == "__transaction_state" || has_offsets
            }
            Need::Schedule => topic == TOPICS[SCHEDULE_TARGET] || topic == "__schedule" || has_offsets,
            Need::Deliveries => topic == "__share_group_state",
            Need::Shares => topic == TOPICS[STABLE] || topic == "__share_group_state" || has_offsets,
            Need::Buffers => BUFFERS.contains(&topic) || has_offsets,
            _ => !TOPICS.contains(&topic) && !BUFFERS.contains(&topic) && topic != "__transaction_state",
        }
    }
}

impl Failure {
    fn is_lack_of_space(&self) -> bool {
        [ENOSPC, EDQUOT].contains(&self.errno)
    }

    /// Returns whether its partition may be read-only from then on. A lack of space or of handles must pass (D11).
    fn may_last(&self) -> bool {
        use OperationKind::{Create, Open, Reserve, Write};
        let passes = match self.kind {
            Write | Create | Reserve => ![EIO, EACCES, EROFS].contains(&self.errno),
            Open => self.errno == EMFILE,
            _ => false,
        };
        !passes && self.part != Part::Outside
    }

    fn affects(&self, need: Need, since: Moment) -> bool {
        let writes = !matches!(need, Need::Nothing | Need::Read(_));
        let is_disk_full = self.is_lack_of_space() && since.time < self.at.time + FULL_DISK_MEMORY;
        // The schedule refuses overdue records until it has committed that it has left their hour.
        let stops_schedule = matches!(need, Need::Schedule | Need::Queue)
            && matches!(&self.part, Part::Partition(topic, _) if topic == "__consumer_offsets")
            && since.time < self.at.time + COMMIT_RETRY_TIME;
        writes && is_disk_full
            || stops_schedule
            || need.includes(&self.part) && (since < self.at || writes && self.may_last())
    }
}

impl Faults {
    pub(crate) fn preserve(&self) -> Box<dyn FnOnce() + '_> {
        preserve(&self.0)
    }

    /// Returns whether an operation has failed in this process, other than a read of an unreadable partition.
    pub(crate) fn has_failure(&self) -> bool {
        let state = lock(&self.0);
        state.failures.iter().any(|failure| !state.unreadable.contains(&failure.part))
    }

    pub(crate) fn on_full_disk(&self) {
        lock(&self.0).was_full = true;
    }

    /// Returns whether this process may have work that waits for a retry, or for space on the disk.
    pub(crate) fn may_delay_work(&self) -> bool {
        self.has_failure() || lock(&self.0).was_full
    }

    pub(crate) fn add(&self, failure: Failure) {
        let state = &mut *lock(&self.0);
        state.have_lacked_space.extend(failure.is_lack_of_space().then(|| failure.part.clone()));
        state.failures.push(failure);
    }

    pub(crate) fn on_sync(&self, part: Part, now: Moment) {
        lock(&self.0).last_syncs.insert(part, now);
    }

    /// Returns whether a file of a partition, or the journal, has been synced since `since`.
    pub(crate) fn has_synced(&self, place: Place, since: Moment) -> bool {
        lock(&self.0).last_syncs.iter().any(|(part, at)| since < *at && (part.is(place) || *part == Part::Journal))
    }

    /// Records that the deletion of a topic has failed, which blocks its name, backups and the replica until it is repeated.
    pub(crate) fn add_unfinished_deletion(&self, topic: &str, now: Moment) {
        let (part, kind) = (Part::Topic(topic.to_owned()), OperationKind::Remove);
        self.add(Failure { at: now, part, kind, errno: UNFINISHED_DELETION, segment_sync: None });
    }

    pub(crate) fn set_unreadable(&self, part: Part, has_transactional_offsets: bool) {
        let unreadable = &mut lock(&self.0).unreadable;
        // A transaction that cannot be ended leaves the offsets of its partition unknown (D35).
        if has_transactional_offsets && Need::Transactions.includes(&part) {
            unreadable.push(Part::Topic("__consumer_offsets".to_owned()));
        }
        unreadable.push(part);
    }

    /// Returns whether a fault may have failed or delayed work with `need` that has begun at `since`.
    pub(crate) fn disturbs(&self, need: Need, since: Moment) -> bool {
        self.disturbs_within(need, since, |_| true)
    }

    /// Like [`disturbs`](Self::disturbs), for the faults that can cause the kind of `error`. If that names a file in a partition of the
    /// directory `data`, a failure in another partition does not explain it.
    pub(crate) fn explains(&self, error: &Error, data: &Path, need: Need, since: Moment) -> bool {
        let named = error.file().map(|file| Part::of(file, data)).filter(|part| matches!(part, Part::Partition(..)));
        let is_named = |part: &Part| named.as_ref().is_none_or(|it| part == it || !matches!(part, Part::Partition(..)));
        let has_failure = |matches: &dyn Fn(&Failure) -> bool| {
            lock(&self.0).failures.iter().any(|failure| failure.affects(need, since) && matches(failure))
        };
        let is_unavailable = || lock(&self.0).unreadable.iter().any(|part| need.includes(part) && is_named(part));
        match error.kind() {
            // The batches for any partition can fill the buffer of a producer.
            ErrorKind::BufferExhausted { .. } => self.disturbs(Need::Everything, since),
            // A partition that has not opened keeps the error of its open.
            ErrorKind::StorageFull => {
                has_failure(&Failure::is_lack_of_space) || self.has_lacked_space() && is_unavailable()
            }
            // A partition has become read-only, which a lack of space or of handles must not cause (D11).
            ErrorKind::Storage { .. } => {
                has_failure(&|it| it.part == Part::Outside || it.may_last() && is_named(&it.part)) || is_unavailable()
            }
            ErrorKind::IllegalState { .. } => {
                let is_unfinished = has_failure(&|failure| failure.errno == UNFINISHED_DELETION) || is_unavailable();
                // An open completes the deletions of an earlier process, which needs syncs of the data directory.
                let may_have_failed_at_open = lock(&self.0).failures.iter().any(|it| it.part == Part::Directory);
                (is_unfinished || may_have_failed_at_open) && error.to_string().contains("files of the deleted topic")
            }
            ErrorKind::Io { .. } => self.disturbs_within(need, since, is_named),
            // These only pass on that a step has failed, or has waited for too long.
            ErrorKind::TransactionAbortable { .. } | ErrorKind::Timeout { .. } | ErrorKind::RetriableCommitFailed => {
                self.disturbs(need, since)
            }
            _ => false,
        }
    }

    fn disturbs_within(&self, need: Need, since: Moment, is_considered: impl Fn(&Part) -> bool) -> bool {
        let state = lock(&self.0);
        state.unreadable.iter().any(|part| need.includes(part) && is_considered(part))
            || state.failures.iter().any(|failure| is_considered(&failure.part) && failure.affects(need, since))
    }

    /// Returns the number of operations that have failed since `since` in the partitions that `need` includes, or in the journal.
    pub(crate) fn count(&self, need: Need, since: Moment) -> usize {
        let is_counted =
            |it: &&Failure| it.part != Part::Directory && need.includes(&it.part) && (since < it.at || it.may_last());
        lock(&self.0).failures.iter().filter(is_counted).count()
    }

    /// Returns the number of operations that `need` includes and that have failed within `time` before `now`.
    pub(crate) fn count_within(&self, need: Need, time: Duration, now: Moment) -> usize {
        lock(&self.0).failures.iter().filter(|it| need.includes(&it.part) && now.time < it.at.time + time).count()
    }

    /// Returns for how long failures have hit the parts that `need` includes, if there was one in this process.
    pub(crate) fn duration_of_failures(&self, need: Need) -> Option<Duration> {
        let state = lock(&self.0);
        let times = || state.failures.iter().filter(|it| it.affects(need, Moment::default())).map(|it| it.at.time);
        Some(times().max()? - times().min()?)
    }

    /// Returns whether a write has failed for lack of space in this process.
    pub(crate) fn has_lacked_space(&self) -> bool {
        lock(&self.0).failures.iter().any(Failure::is_lack_of_space)
    }

    /// Returns whether a write to `topic` has failed for lack of space in this process, within `time` before `now`.
    pub(crate) fn has_lacked_space_in(&self, topic: &str, time: Duration, now: Moment) -> bool {
        let is_in_topic = |failure: &&Failure| matches!(&failure.part, Part::Partition(name, _) if name == topic);
        lock(&self.0)
            .failures
            .iter()
            .filter(is_in_topic)
            .any(|it| it.is_lack_of_space() && now.time < it.at.time + time)
    }

    /// Returns whether a write to a partition has failed for lack of space in any process.
    pub(crate) fn has_ever_lacked_space(&self, place: Place) -> bool {
        lock(&self.0).have_lacked_space.iter().any(|part| part.is(place))
    }

    /// Returns when a sync of a partition has failed in such a way that it must reject appends (D10).
    pub(crate) fn failed_sync_of(&self, place: Place) -> Option<Moment> {
        use SyncPoint::{CheckpointedSegment, Commit, EvictedSegment, JournaledSegment, SealedSegment};
        let stops_log = |failure: &&Failure| {
            let point = failure.segment_sync.filter(|_| failure.part.is(place) && failure.errno != EMFILE);
            matches!(point, Some(Commit | SealedSegment | CheckpointedSegment | EvictedSegment | JournaledSegment))
        };
        lock(&self.0).failures.iter().find(stops_log).map(|failure| failure.at)
    }

    /// Returns whether the disk has failed in a way after which unsynced data that `need` includes may not survive a kill (D3).
    pub(crate) fn may_have_dropped_cache(&self, need: Need) -> bool {
        let state = lock(&self.0);
        state
            .since_boot
            .iter()
            .chain(&state.failures)
            .any(|failure| failure.errno != UNFINISHED_DELETION && failure.may_last() && need.includes(&failure.part))
    }

    pub(crate) fn end_process(&self, reboots: bool) {
        let state = &mut *lock(&self.0);
        state.since_boot.append(&mut state.failures);
        state.since_boot.retain(|_| !reboots);
        state.unreadable.clear();
        state.was_full = false;
    }
}
