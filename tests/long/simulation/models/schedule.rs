//! Scheduled records (D20).

use super::Restart;
use crate::history::Moment;

#[derive(Default)]
pub(crate) struct Schedule {
    entries: Vec<Entry>,
    has_crashed: bool,
}

#[derive(Default)]
struct Entry {
    due: i64,
    acknowledged: Option<Moment>,
    /// The cancellations that have not been refused.
    possible_cancellations: usize,
    cancelled: Option<Moment>,
}

impl Schedule {
    pub(crate) fn add(&mut self, due: i64) -> usize {
        self.entries.push(Entry { due, ..Entry::default() });
        self.entries.len() - 1
    }

    pub(crate) fn acknowledge(&mut self, entry: usize, now: Moment) {
        self.entries[entry].acknowledged = Some(now);
    }

    pub(crate) fn begin_cancel(&mut self, entry: usize) {
        self.entries[entry].possible_cancellations += 1;
    }

    pub(crate) fn end_cancel(&mut self, entry: usize, is_cancelled: bool, now: Moment) {
        let entry = &mut self.entries[entry];
        entry.possible_cancellations -= usize::from(!is_cancelled);
        entry.cancelled = entry.cancelled.or(is_cancelled.then_some(now));
    }

    /// Checks the content of the target topic. `latest_time` is the latest that the wall clock has shown.
    pub(crate) fn check(&self, delivered: &[usize], latest_time: i64, is_faulty: bool) {
        for (index, number) in delivered.iter().enumerate() {
            let entry = &self.entries[*number];
            assert!(entry.due <= latest_time, "D20: entry#{number} was delivered early");
            assert!(entry.cancelled.is_none(), "D20: entry#{number} was cancelled and delivered");
            let may_repeat = self.has_crashed || is_faulty;
            assert!(may_repeat || !delivered[..index].contains(number), "D20: entry#{number} was delivered twice");
        }
    }

    /// Returns an entry that is due by `time` and must still be delivered.
    pub(crate) fn first_missing(&self, delivered: &[usize], time: i64) -> Option<usize> {
        self.entries.iter().enumerate().position(|(number, entry)| {
            entry.acknowledged.is_some()
                && entry.possible_cancellations == 0
                && entry.due <= time
                && !delivered.contains(&number)
        })
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        // A close succeeds even if it cannot commit the progress.
        self.has_crashed |= !restart.is_after_close || restart.may_lose_unsynced || restart.was_faulty;
        for entry in &mut self.entries {
            (entry.acknowledged, entry.cancelled) = (restart.keep(entry.acknowledged), restart.keep(entry.cancelled));
        }
    }
}
