//! The size and the timing of fetches and polls.
//!
//! After each call, the actor reads what follows the result. That shows which batch a limit has excluded. The ends that other actors
//! have seen show since when a batch was visible at the latest.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::Offset;

use super::Span;
use super::read::{Batch, Read};
use super::topics::Place;
use crate::history::Moment;

/// How late a call may return, in free time.
pub(crate) const LATENESS_MAX: Duration = Duration::from_millis(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) min_bytes: usize,
    /// The lower of the reader's and the broker's limit.
    pub(crate) max_bytes: usize,
    pub(crate) max_partition_bytes: usize,
    pub(crate) max_wait: Duration,
    pub(crate) crosses_segments: bool,
}

/// The result for one partition.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) returned: Read,
    /// What followed it after the call.
    pub(crate) following: Read,
    /// Whether compaction may have changed the sizes of the batches meanwhile.
    pub(crate) may_have_shrunk: bool,
}

/// The ends that were seen in each log, for both isolation levels.
#[derive(Clone, Default)]
pub(crate) struct Fetches(BTreeMap<(Place, bool), Vec<(Moment, Offset)>>);

impl Limits {
    fn awaited_bytes(&self) -> usize {
        self.min_bytes.min(self.max_bytes)
    }

    fn check_sizes(&self, answers: &[Answer]) {
        let mut total = 0;
        for Answer { returned, .. } in answers {
            let is_first_batch = total == 0 && returned.batches.len() == 1;
            total += returned.bytes();
            let fits = returned.bytes() <= self.max_partition_bytes && total <= self.max_bytes;
            assert!(fits || is_first_batch || returned.batches.is_empty(), "{answers:?} exceeds {self:?}");
        }
    }

    /// Returns each answer with the batch that follows it, and whether that batch would have fit.
    fn with_next_batches<'a>(&self, answers: &'a [Answer]) -> impl Iterator<Item = (&'a Answer, &'a Batch, bool)> {
        let mut total = 0;
        answers.iter().filter_map(move |answer| {
            total += answer.returned.bytes();
            let next = answer.following.batches.first()?;
            let is_within_limits =
                answer.returned.bytes() + next.len <= self.max_partition_bytes && total + next.len <= self.max_bytes;
            let is_known = self.crosses_segments && !answer.may_have_shrunk;
            Some((answer, next, total == 0 || is_within_limits && is_known))
        })
    }
}

impl Fetches {
    /// Records that the offsets below `end` were visible.
    pub(crate) fn see_end(&mut self, place: Place, is_committed_only: bool, end: Offset, now: Moment) {
        self.0.entry((place, is_committed_only)).or_default().push((now, end));
    }

    /// Forgets the ends of a topic that is deleted.
    pub(crate) fn forget(&mut self, topic: usize) {
        self.0.retain(|(place, _), _| place.0 != topic);
    }

    fn visible_since(&self, read: &Read, offset: Offset) -> Moment {
        let ends = self.0.get(&(read.place, read.is_committed_only)).into_iter().flatten();
        ends.filter(|(_, end)| offset < *end).map(|(at, _)| *at).min().unwrap_or(Moment::NEVER)
    }

    /// Returns since when the returned batches had `bytes` bytes at the latest.
    fn ready_since(&self, limits: &Limits, answers: &[Answer], bytes: usize) -> Moment {
        let batches = answers.iter().flat_map(|answer| answer.returned.batches.iter().map(move |it| (answer, it)));
        // Only a first batch counts beyond the partition's limit, and compaction can have removed an earlier one.
        let len = |answer: &Answer, it: &Batch| {
            let follows_gap = answer.may_have_shrunk && answer.returned.offsets.start < it.offsets.start;
            if follows_gap && limits.max_partition_bytes < it.len { 0 } else { it.len }
        };
        let mut batches: Vec<_> = batches
            .map(|(answer, it)| (self.visible_since(&answer.returned, it.offsets.end - 1), len(answer, it)))
            .collect();
        batches.sort_unstable();
        let mut total = 0;
        let completing = batches.into_iter().find(|(_, len)| {
            total += len;
            bytes <= total
        });
        if bytes == 0 { Moment::default() } else { completing.map_or(Moment::NEVER, |(at, _)| at) }
    }

    /// Checks a fetch. `is_disturbed` says whether an error, a fault or a close may have ended or prolonged its wait.
    pub(crate) fn check_fetch(&self, limits: &Limits, answers: &[Answer], call: Span, is_disturbed: bool) {
        limits.check_sizes(answers);
        for (answer, next, fits) in limits.with_next_batches(answers) {
            let was_visible = self.visible_since(&answer.returned, next.offsets.end - 1) < call.start;
            assert!(!fits || !was_visible, "{answers:?} omits {next:?} despite {limits:?}");
        }
        if is_disturbed {
            return;
        }
        let is_short = answers.iter().map(|answer| answer.returned.bytes()).sum::<usize>() < limits.awaited_bytes();
        let is_limited = limits.with_next_batches(answers).any(|(.., fits)| !fits);
        let has_waited = call.start.time + limits.max_wait <= call.end.time;
        assert!(!is_short || is_limited || has_waited, "a fetch returns {answers:?} early despite {limits:?}");
        assert!(call.end.free_since(call.start) < limits.max_wait + LATENESS_MAX, "a fetch exceeds {limits:?}");
        let ready = self.ready_since(limits, answers, limits.awaited_bytes()).max(call.start);
        assert!(call.end.free_since(ready) < LATENESS_MAX, "a fetch of {answers:?} has missed its wake-up: {limits:?}");
    }

    /// Checks a poll with `timeout`. The answers are those of the partitions whose positions were known and have not been reset.
    ///
    /// `waiting_since` is when the consumer may have begun to wait for `min_bytes`. It is `None` if the consumer may have had records
    /// in its buffer, or has partitions without an answer.
    pub(crate) fn check_poll(
        &self,
        limits: &Limits,
        answers: &[Answer],
        call: Span,
        timeout: Duration,
        waiting_since: Option<Moment>,
        is_disturbed: bool,
    ) {
        // A poll does not show in which order its partitions were fetched.
        let batches = answers.iter().map(|answer| answer.returned.batches.len()).sum::<usize>();
        let total = answers.iter().map(|answer| answer.returned.bytes()).sum::<usize>();
        assert!(batches == 1 || total <= limits.max_bytes, "a poll of {answers:?} exceeds {limits:?}");
        let oversized = answers.iter().filter(|answer| limits.max_partition_bytes < answer.returned.bytes());
        let oversized_batches = oversized.map(|answer| answer.returned.batches.len()).sum::<usize>();
        assert!(oversized_batches <= 1, "a poll of {answers:?} exceeds {limits:?}");
        if is_disturbed {
            return;
        }
        assert!(call.end.free_since(call.start) < timeout + LATENESS_MAX, "a poll exceeds its timeout of {timeout:?}");

        let reads = || answers.iter().flat_map(|answer| [&answer.returned, &answer.following]);
        let first_records = reads().filter_map(|read| Some(self.visible_since(read, read.records.first()?.offset)));
        let first_visible = first_records.min().unwrap_or(Moment::NEVER).max(call.start);
        let hold = if limits.min_bytes <= 1 { Duration::ZERO } else { limits.max_wait };
        let ready = self.ready_since(limits, answers, limits.awaited_bytes().max(1)).max(call.start);
        let is_late =
            hold + LATENESS_MAX < call.end.free_since(first_visible) || LATENESS_MAX < call.end.free_since(ready);
        assert!(!is_late, "a poll of {answers:?} has missed its wake-up: {limits:?}");

        let Some(since) = waiting_since else { return };
        if total == 0 {
            let may_have_skipped =
                reads().any(|read| (read.records.len() as i64) < read.offsets.end - read.offsets.start);
            let has_waited = call.start.time + timeout <= call.end.time;
            assert!(has_waited || may_have_skipped, "a poll returns nothing before its timeout: {answers:?}");
        } else {
            let available = |answer: &Answer| answer.returned.bytes() + answer.following.bytes();
            let is_limited =
                !limits.crosses_segments || answers.iter().any(|it| limits.max_partition_bytes < available(it));
            let is_short = answers.iter().map(available).sum::<usize>() < limits.awaited_bytes();
            let has_waited = (since.time + limits.max_wait).min(call.start.time + timeout) <= call.end.time;
            assert!(!is_short || is_limited || has_waited, "a poll returns {answers:?} early despite {limits:?}");
        }
    }
}
