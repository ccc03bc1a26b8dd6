//! The first unfinished jobs of an assigned partition. This module does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::delay::stay_of;
use super::job::{PortableJob, is_probe};
use super::progress::{MARKS_MAX, Mark, Progress, Stage};
use super::state::{QueueState, Report};
use super::topics::{PartitionId, Position, QueueTopics};
use crate::record::RecordFingerprint;
use crate::share::attempts::DeliveryCount;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, Timestamp};

/// The size of the waiting jobs at which a window reads no more of them.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// How long a job that runs elsewhere can go without a report before it counts as crashed.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member that has missed its session has for its first report, if there was no sign of an outage.
pub(super) const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A job that was read from a partition.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) position: Position,
    pub(super) content: PortableJob,
    /// Jobs start in the order of this time, and not before it if they have a due time.
    pub(super) runnable_at: Timestamp,
    /// The record without its content. For a copy, that differs from the one that a handler sees.
    pub(super) stored: ConsumedRecord,
    stored_at: Timestamp,
}

impl Job {
    /// Returns the job's deliveries, including those in the `mark` of its record.
    pub(super) fn deliveries(&self, mark: Mark) -> Option<DeliveryCount> {
        mark.crashes.added_to(self.content.deliveries)
    }

    fn is_due(&self, now: Timestamp) -> bool {
        self.content.due_at <= Some(now)
    }
}

#[derive(Debug)]
pub(super) struct Window {
    id: PartitionId,
    progress: Progress,
    /// The unfinished jobs that were read, and that the member has not taken out.
    jobs: BTreeMap<Offset, Arc<Job>>,
    bytes: usize,
    /// The offset at which reading continues.
    position: Offset,
    /// The start of the log when a fetch last missed it, or 0.
    log_start: Offset,
    last_stored_at: Timestamp,
    /// The records that another member was running when the window was opened, until they are finished or count as crashed.
    elsewhere: Vec<Offset>,
    opened_at: Instant,
    /// How long a member that has not handed its job over has for its first report.
    grace: Duration,
    needs_commit: bool,
}

impl Window {
    /// Takes a partition over. A running job has crashed, unless this member holds it or another one reports on it within `grace`.
    pub(super) fn open(
        id: PartitionId,
        mut progress: Progress,
        state: &QueueState,
        is_held: impl Fn(Position) -> bool,
        now: Instant,
        grace: Duration,
    ) -> Self {
        let mut elsewhere = Vec::new();
        for offset in Vec::from_iter(progress.marks().keys().copied()) {
            let Some(mark) = progress.mark_mut(offset).filter(|mark| !mark.is_waiting()) else { continue };
            if is_held((id, offset)) {
                mark.stage = Stage::Waiting;
            } else {
                elsewhere.push(offset);
            }
        }
        progress.upgrade_end = state.upgrade_end(id);
        let position = progress.next_unfinished(0);
        Window {
            id,
            progress,
            jobs: BTreeMap::new(),
            bytes: 0,
            position,
            log_start: 0,
            last_stored_at: 0,
            elsewhere,
            opened_at: now,
            grace,
            needs_commit: true,
        }
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn position(&self) -> Offset {
        self.position
    }

    pub(super) fn needs_commit(&self) -> bool {
        self.needs_commit
    }

    pub(super) fn on_committed(&mut self) {
        self.needs_commit = false;
    }

    pub(super) fn is_full(&self) -> bool {
        // Jobs that run elsewhere must not keep the others out.
        let elsewhere = self.elsewhere.iter().filter_map(|offset| self.jobs.get(offset)).map(|job| job.content.size());
        WAITING_BYTES_MAX <= self.bytes && WAITING_BYTES_MAX + elsewhere.sum::<usize>() <= self.bytes
            || MARKS_MAX <= self.progress.marks().len() && self.progress.untouched_from() <= self.position
    }

    /// Continues reading at `offset`, because the records up to there are finished, or are no jobs.
    pub(super) fn skip_to(&mut self, offset: Offset) {
        self.progress.skip(self.position, offset);
        self.position = self.position.max(offset);
    }

    /// Skips to `offset` and commits that, because only transaction markers and aborted jobs precede it.
    pub(super) fn skip_markers(&mut self, offset: Offset) {
        self.needs_commit |= self.position < offset;
        self.skip_to(offset);
    }

    pub(super) fn set_log_start(&mut self, start: Offset) {
        self.log_start = start;
    }

    /// Returns the offsets of the unfinished jobs that can no longer run, because their records were deleted.
    ///
    /// A job is not lost while this member or another one has it in memory. It keeps its mark, and is lost if that member crashes.
    pub(super) fn lost_offsets(&self, is_held: impl Fn(Position) -> bool) -> Vec<Range<Offset>> {
        let is_in_memory =
            |offset| self.jobs.contains_key(&offset) || self.elsewhere.contains(&offset) || is_held((self.id, offset));
        self.progress.unfinished_in(0..self.log_start, &is_in_memory)
    }

    /// Finishes the `lost` offsets, and continues reading within the log.
    pub(super) fn skip_lost(&mut self, lost: &[Range<Offset>]) {
        for range in lost {
            self.progress.skip(range.start, range.end);
            self.needs_commit = true;
        }
        self.position = self.position.max(self.log_start);
    }

    /// Passes the record at `offset`, and returns whether it is unfinished. Returns `None` if the window has no room for it.
    pub(super) fn advance(&mut self, offset: Offset) -> Option<bool> {
        self.skip_to(offset);
        if offset < self.position {
            return Some(false);
        }
        let is_unfinished = (!self.is_full()).then(|| self.progress.on_read(offset))?;
        self.position = offset.saturating_add(1);
        Some(is_unfinished)
    }

    /// Adds the job of an unfinished record that [`advance`](Window::advance) has passed.
    pub(super) fn add(&mut self, topics: &QueueTopics, record: ConsumedRecord, now: Timestamp) {
        if self.progress.last_read.is_none_or(|last| last.offset < record.offset) {
            self.progress.last_read = Some(RecordFingerprint::of_consumed(&record));
        }
        if is_probe(&record) {
            self.finish(record.offset);
            return;
        }
        // Producers choose the timestamps, which must neither reorder a partition nor delay it.
        self.last_stored_at = self.last_stored_at.max(record.timestamp).min(now);
        let (position, stored_at) = ((self.id, record.offset), self.last_stored_at);
        let stored = ConsumedRecord {
            timestamp: record.timestamp,
            ..ConsumedRecord::new(record.partition.clone(), record.offset)
        };
        let content = PortableJob::decode(topics, record);
        self.insert(Arc::new(Job {
            position,
            runnable_at: content.due_at.unwrap_or(stored_at),
            content,
            stored,
            stored_at,
        }));
    }

    fn insert(&mut self, job: Arc<Job>) {
        self.bytes += job.content.size();
        self.jobs.insert(job.position.1, job);
    }

    /// Takes a job out of the window. It stays unfinished.
    pub(super) fn take(&mut self, offset: Offset) {
        self.bytes -= self.jobs.remove(&offset).map_or(0, |job| job.content.size());
    }

    pub(super) fn put_back(&mut self, job: Arc<Job>) {
        let offset = job.position.1;
        self.set_stage(offset, Stage::Waiting);
        if offset < self.position && self.progress.marks().contains_key(&offset) {
            self.insert(job);
        }
    }

    pub(super) fn set_stage(&mut self, offset: Offset, stage: Stage) {
        if let Some(mark) = self.progress.mark_mut(offset).filter(|mark| mark.stage != stage) {
            (mark.stage, self.needs_commit) = (stage, true);
        }
    }

    /// Lets the delivery that has followed this number of `crashes` use no attempt, if the record is still marked with it.
    pub(super) fn exempt(&mut self, offset: Offset, crashes: i16) {
        if self
            .progress
            .marks()
            .get(&offset)
            .is_some_and(|mark| mark.stage == Stage::Running && mark.crashes.all == crashes)
        {
            self.set_stage(offset, Stage::RunningExempt);
        }
    }

    /// Counts the jobs as crashed that were neither handed over nor reported, without waiting any longer.
    pub(super) fn end_grace(&mut self, state: &QueueState) {
        self.elsewhere.retain(|&offset| {
            let Some(mark) = self.progress.mark_mut(offset) else { return false };
            let is_awaited =
                mark.stage == Stage::Elsewhere || running_report(state, (self.id, offset), *mark).is_some();
            if !is_awaited {
                (*mark, self.needs_commit) = (mark.after_crash(mark.stage), true);
            }
            is_awaited
        });
    }

    /// Finishes a record. Returns false if the window has not reached it yet.
    pub(super) fn finish(&mut self, offset: Offset) -> bool {
        self.take(offset);
        self.needs_commit |= self.progress.finish(offset);
        offset < self.progress.untouched_from()
    }

    pub(super) fn awaits_reports(&self) -> bool {
        !self.elsewhere.is_empty()
    }

    /// Continues at `end`, because the log has lost the records from there on.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.bytes -= self.jobs.split_off(&end).values().map(|job| job.content.size()).sum::<usize>();
        self.elsewhere.retain(|offset| *offset < end);
        self.progress.truncate(end);
        (self.position, self.needs_commit) = (self.position.min(end), true);
    }

    /// Applies what other members have reported, or have failed to report while the state was `readable`.
    pub(super) fn apply_reports(&mut self, state: &QueueState, readable: &Range<Instant>) {
        let upgrade_end = state.upgrade_end(self.id);
        self.needs_commit |= std::mem::replace(&mut self.progress.upgrade_end, upgrade_end) != upgrade_end;
        let marked = self.progress.next_unfinished(0)..self.progress.untouched_from();
        for (offset, _) in state.reports_of(self.id, marked).filter(|(_, report)| *report == Report::Finished) {
            self.finish(offset);
        }
        self.elsewhere.retain(|&offset| {
            let Some(mark) = self.progress.mark_mut(offset) else { return false };
            let after = |time: Instant, timeout| time.max(readable.start) + timeout;
            let (stage, deadline) = match running_report(state, (self.id, offset), *mark) {
                // An old report can be of an earlier claim, and the previous owner has not had to report on its own yet.
                Some((stage, Some(read_at))) => {
                    (stage, after(read_at, REPORT_TIMEOUT).max(after(self.opened_at, FIRST_REPORT_TIMEOUT)))
                }
                Some((stage, None)) => (stage, after(self.opened_at, self.grace)),
                None if mark.stage == Stage::Elsewhere => (mark.stage, after(self.opened_at, REPORT_TIMEOUT)),
                None => (mark.stage, after(self.opened_at, self.grace)),
            };
            let is_alive = readable.end < deadline;
            if !is_alive {
                (*mark, self.needs_commit) = (mark.after_crash(stage), true);
            }
            is_alive
        });
    }

    /// Returns the jobs that a worker could get now.
    pub(super) fn due_jobs(&self, now: Timestamp) -> impl Iterator<Item = (&Arc<Job>, Mark)> {
        self.waiting(move |job| job.is_due(now))
    }

    /// Returns the delayed jobs that must move to their next [class](super::delay), or that have reached `renewal_age`.
    pub(super) fn overstaying_jobs(
        &self,
        now: Timestamp,
        renewal_age: Option<Timestamp>,
    ) -> impl Iterator<Item = (&Arc<Job>, Mark)> {
        let stay = self.is_full().then(|| stay_of(self.id.number));
        let has_aged =
            move |job: &Job, age: Option<Timestamp>| age.is_some_and(|age| job.stored_at.saturating_add(age) <= now);
        let must_move = move |job: &Job| {
            job.content.due_at.is_some() && (has_aged(job, renewal_age) || !job.is_due(now) && has_aged(job, stay))
        };
        // The first job is the oldest.
        let has_any = self.jobs.values().next().is_some_and(|job| has_aged(job, renewal_age) || has_aged(job, stay));
        has_any.then(|| self.waiting(must_move)).into_iter().flatten()
    }

    fn waiting(&self, filter: impl Fn(&Job) -> bool) -> impl Iterator<Item = (&Arc<Job>, Mark)> {
        let jobs = self.jobs.iter().filter(move |(_, job)| filter(job));
        jobs.filter_map(|(offset, job)| Some((job, *self.progress.marks().get(offset)?)))
            .filter(|(_, mark)| mark.is_waiting())
    }
}

/// Returns the reported stage of the delivery that `mark` describes, and when the report was read.
fn running_report(state: &QueueState, position: Position, mark: Mark) -> Option<(Stage, Option<Instant>)> {
    let (Report::Running { crashes, uses_attempt }, read_at) = state.report(position)? else { return None };
    (crashes == mark.crashes.all).then_some((Stage::running(uses_attempt), read_at))
}

#[cfg(test)]
mod tests {
    use super::super::state::StateChange;
    use super::*;
    use crate::clock::{Clock, SystemClock};
    use crate::types::TopicPartition;

    const ID: PartitionId = PartitionId { tag: 1, number: 2 };

    fn open(progress: &str, state: &QueueState, now: Instant) -> Window {
        Window::open(
            ID,
            Progress::decode(&format!("thalweg1 1-2 {progress}")).unwrap().1,
            state,
            |(_, offset)| offset == 9,
            now,
            FIRST_REPORT_TIMEOUT,
        )
    }

    fn text(window: &Window) -> String {
        let mut offsets = window.progress.clone();
        offsets.last_read = None;
        offsets.encode(ID).1.replace("thalweg1 1-2 ", "")
    }

    #[test]
    fn takeover_waits_for_a_first_report_and_then_counts_the_crashes() {
        let (mut state, start) = (QueueState::default(), SystemClock.instant());
        let mut window = open("0 10 0w1 0s1 0a2 0e1 0a1 0x1:1:1 2a1", &state, start);
        window.apply_reports(&state, &(start..start + FIRST_REPORT_TIMEOUT / 2));
        assert_eq!(text(&window), "0 10 0w1 0c1 0a2 0e1 0a1 0w1:1:1 2w1");
        state.apply(StateChange::Job((ID, 5), Some(Report::Running { crashes: 0, uses_attempt: true })), Some(start));
        window.exempt(3, 0);
        window.apply_reports(&state, &(start..start + FIRST_REPORT_TIMEOUT));
        assert_eq!(text(&window), "0 10 0w1 0w1:1:0 0w1:1:1 0w1:1:0 0e1 0a1 0w1:1:1 2w1");
    }

    #[test]
    fn report_that_has_expired_before_a_takeover_leaves_time_for_a_first_report() {
        let (mut state, start) = (QueueState::default(), SystemClock.instant());
        state.apply(StateChange::Job((ID, 0), Some(Report::Running { crashes: 0, uses_attempt: true })), Some(start));
        let takeover = start + 2 * REPORT_TIMEOUT;
        let mut window = open("0 1 0a1", &state, takeover);
        window.apply_reports(&state, &(start..takeover + FIRST_REPORT_TIMEOUT / 2));
        assert_eq!(text(&window), "0 1 0a1");
        window.apply_reports(&state, &(start..takeover + FIRST_REPORT_TIMEOUT));
        assert_eq!(text(&window), "0 1 0w1:1:1");
    }

    #[test]
    fn job_runs_elsewhere_for_as_long_as_it_is_reported() {
        let (mut state, start) = (QueueState::default(), SystemClock.instant());
        let (mut window, hour) = (open("0 2 0e2", &state, start), Duration::from_secs(3600));
        for now in (0..=1800).map(|step| start + hour / 1800 * step) {
            window.apply_reports(&state, &(start..now));
            for offset in 0..2 {
                state.apply(
                    StateChange::Job((ID, offset), Some(Report::Running { crashes: 0, uses_attempt: true })),
                    Some(now),
                );
            }
        }
        window.apply_reports(&state, &(start + 2 * hour..start + 2 * hour)); // after an outage
        assert_eq!(text(&window), "0 2 0e2");
        state.apply(StateChange::Job((ID, 0), Some(Report::Finished)), None);
        window.apply_reports(&state, &(start..start + hour + REPORT_TIMEOUT));
        assert_eq!(text(&window), "1 2 0w1:1:1");
        let mut window = open("1 2 0a1:1:1", &state, start + hour);
        window.end_grace(&state);
        assert_eq!(text(&window), "1 2 0w1:2:2", "the report is of an earlier delivery");
    }

    #[test]
    fn deleted_job_is_lost_only_once_no_member_has_it() {
        let mut state = QueueState::default();
        let start = SystemClock.instant();
        let is_held = |(_, offset): Position| offset == 9;
        // Offset 0 waits, 2 and 3 run elsewhere, 9 runs here, and the others below 10 are finished.
        let mut window = open("0 10 0w1 1e2 5a1", &state, start);
        window.set_log_start(12);
        assert_eq!(window.lost_offsets(is_held), [0..1, 10..12]);
        window.skip_lost(&[0..1, 10..12]);
        assert_eq!((window.position(), text(&window)), (12, "2 12 0e2 5w1".to_owned()));

        state.apply(StateChange::Job((ID, 2), Some(Report::Finished)), None);
        window.apply_reports(&state, &(start..start + REPORT_TIMEOUT));
        assert_eq!(window.lost_offsets(is_held), [Range { start: 3, end: 4 }]);
    }

    #[test]
    fn large_job_that_runs_elsewhere_leaves_room_and_lost_offsets_are_read_again() {
        let mut window = open("0 5 0e1", &QueueState::default(), SystemClock.instant());
        let record = ConsumedRecord::new(TopicPartition::new("q", 2), 0);
        assert_eq!(window.advance(0), Some(true));
        window.add(&QueueTopics::of("q"), ConsumedRecord { value: Some(vec![0; WAITING_BYTES_MAX]), ..record }, 0);
        assert_eq!([3, 5].map(|offset| window.advance(offset)), [Some(false), Some(true)]);
        window.truncate(3);
        assert_eq!((window.advance(3), text(&window)), (Some(true), "0 4 0e1 2w1".to_owned()));
    }

    #[test]
    fn delayed_jobs_move_on_only_if_they_may_hide_others() {
        let (topics, mut window) = (QueueTopics::of("q"), open("0 0", &QueueState::default(), SystemClock.instant()));
        for offset in 0..MARKS_MAX as Offset {
            assert_eq!((window.overstaying_jobs(9000, None).count(), window.advance(offset)), (0, Some(true)));
            let record = ConsumedRecord::new(TopicPartition::new(&*topics.retry, 2), offset);
            window.add(
                &topics,
                ConsumedRecord { headers: vec![("__retry.due".into(), Some("15000".into()))], ..record },
                0,
            );
        }
        assert_eq!(window.advance(MARKS_MAX as Offset), None);
        assert_eq!([3999, 4000, 15_000].map(|now| window.overstaying_jobs(now, None).count()), [0, MARKS_MAX, 0]);
        assert_eq!(
            [2999, 3000, 15_000].map(|now| window.overstaying_jobs(now, Some(3000)).count()),
            [0, MARKS_MAX, MARKS_MAX]
        );
        assert_eq!([14_999, 15_000].map(|now| window.due_jobs(now).count()), [0, MARKS_MAX]);
    }
}
