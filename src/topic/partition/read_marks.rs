//! How far the consumers of groups have read a partition, for those who tell what was deleted unread.
//!
//! A committed offset lies behind that, by all that was read since, or is not there yet. What a consumer has fetched counts as
//! read: it returns that, whatever is deleted meanwhile.

use std::collections::HashMap;
use std::ops::Range;

use crate::sync::{Arc, AtomicI64, Mutex, Ordering, Weak};
use crate::types::Offset;

/// The marks of all consumers that read a partition for a group.
#[derive(Debug, Default)]
pub(in crate::topic) struct ReadMarks(Mutex<MarksState>);

#[derive(Debug, Default)]
struct MarksState {
    /// In the order in which they came: of two for one group the later one counts.
    marks: Vec<Weak<ReadMark>>,
    /// Below it deletions have been looked at.
    seen: Offset,
    unread: Unread,
}

/// Deleted offsets that were not read, by group: also of those that had read all of them.
pub(crate) type Unread = HashMap<Arc<str>, Vec<Range<Offset>>>;

/// How far a consumer has read. Dropping it takes it out of the list.
#[derive(Debug)]
pub(crate) struct ReadMark {
    group: Arc<str>,
    /// The first offset that was not fetched; [`Offset::MIN`] until that is known. Nothing is published by it.
    next: AtomicI64,
}

impl ReadMark {
    /// All below `next` was read, or is not wanted.
    pub(crate) fn set(&self, next: Offset) {
        self.next.store(next, Ordering::Relaxed);
    }
}

impl ReadMarks {
    /// For a log that starts there.
    pub(in crate::topic) fn new(log_start: Offset) -> Self {
        ReadMarks(Mutex::new(MarksState { seen: log_start, ..MarksState::default() }))
    }

    /// A consumer begins to read for a group.
    pub(in crate::topic) fn add(&self, group: &Arc<str>) -> Arc<ReadMark> {
        let mark = Arc::new(ReadMark { group: Arc::clone(group), next: AtomicI64::new(Offset::MIN) });
        let marks = &mut self.0.lock().marks;
        if marks.len() == marks.capacity() {
            marks.retain(|mark| mark.strong_count() > 0);
        }
        marks.push(Arc::downgrade(&mark));
        mark
    }

    /// Takes note of what is gone below `log_start`. Who is about to move a mark because of that calls this first.
    pub(in crate::topic) fn look(&self, log_start: Offset) {
        self.0.lock().look(log_start);
    }

    /// The same, and returns what was deleted since this was asked last: for each group with a mark, whatever that is.
    pub(super) fn take_unread(&self, log_start: Offset) -> Unread {
        let mut state = self.0.lock();
        state.look(log_start);
        let mut unread = std::mem::take(&mut state.unread);
        state.known().into_keys().for_each(|group| _ = unread.entry(group).or_default());
        unread
    }
}

impl MarksState {
    fn look(&mut self, log_start: Offset) {
        if log_start <= self.seen {
            return;
        }
        let deleted = std::mem::replace(&mut self.seen, log_start)..log_start;
        for (group, next) in self.known() {
            let unread = next.max(deleted.start)..deleted.end;
            self.unread.entry(group).or_default().extend(Some(unread).filter(|unread| !unread.is_empty()));
        }
    }

    /// How far each group has read, where that is known.
    fn known(&self) -> HashMap<Arc<str>, Offset> {
        let marks = self.marks.iter().filter_map(Weak::upgrade);
        let known = marks.map(|mark| (Arc::clone(&mark.group), mark.next.load(Ordering::Relaxed)));
        known.filter(|(_, next)| *next != Offset::MIN).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_deleted_is_compared_with_the_marks_of_that_moment() {
        let (marks, [g, h]) = (ReadMarks::new(10), ["g", "h"].map(Arc::<str>::from));
        let [first, second, other, unknown] = [&g, &g, &h, &Arc::from("i")].map(|group| marks.add(group));
        first.set(100);
        second.set(15);
        other.set(30);
        marks.look(20);
        second.set(20); // where the log starts by now
        marks.look(20);
        second.set(28);
        marks.look(25);
        assert_eq!(marks.take_unread(30), HashMap::from([(g.clone(), vec![15..20, 28..30]), (h, vec![])]));
        drop((second, other, unknown));
        // Nothing was deleted since, as far as this group goes: nobody need look at what it has committed.
        assert_eq!(marks.take_unread(30), HashMap::from([(g.clone(), vec![])]));
        assert_eq!(marks.take_unread(40), HashMap::from([(g, vec![])]));
    }

    #[test]
    fn marks_of_those_who_have_gone_do_not_pile_up() {
        let (marks, group) = (ReadMarks::default(), Arc::from("g"));
        (0..1000).for_each(|_| drop(marks.add(&group)));
        assert!(marks.0.lock().marks.len() < 10);
    }
}
