//! A durable value that concurrent calls overwrite, such as a committed offset or a pause.

use super::Restart;
use crate::history::Moment;

#[derive(Clone)]
pub(crate) struct Register<T>(Vec<Write<T>>);

#[derive(Clone)]
struct Write<T> {
    value: T,
    start: Moment,
    confirmed: Option<Moment>,
    /// The end of its process, after which even a failed write has no further effect.
    process_end: Moment,
}

impl<T: Default> Default for Register<T> {
    fn default() -> Self {
        Register(vec![Write {
            value: T::default(),
            start: Moment::default(),
            confirmed: Some(Moment::default()),
            process_end: Moment::NEVER,
        }])
    }
}

impl<T: Copy> Register<T> {
    pub(crate) fn begin_write(&mut self, value: T, start: Moment) {
        self.0.push(Write { value, start, confirmed: None, process_end: Moment::NEVER });
    }

    pub(crate) fn confirm_write(&mut self, start: Moment, end: Moment) {
        self.0.iter_mut().rfind(|write| write.start == start).unwrap().confirmed = Some(end);
    }

    /// Records a value that is certain from `now` on.
    pub(crate) fn write(&mut self, value: T, now: Moment) {
        self.begin_write(value, now);
        self.confirm_write(now, now);
    }

    pub(crate) fn cancel_write(&mut self, start: Moment) {
        self.0.retain(|write| write.start != start);
    }

    /// Returns when the last write that is certain has begun.
    pub(super) fn last_certain_start(&self) -> Moment {
        self.0.iter().filter(|write| write.confirmed.is_some()).map(|write| write.start).max().unwrap_or_default()
    }

    /// Returns the values that a read may see. `is_before_read` says whether a moment precedes the start of that read.
    pub(crate) fn possible_values(&self, is_before_read: impl Fn(Moment) -> bool) -> impl Iterator<Item = T> {
        let certain = self.0.iter().filter(|write| write.confirmed.is_some_and(&is_before_read));
        let overwritten_before = certain.map(|write| write.start).max().unwrap_or_default();
        let possible =
            self.0.iter().filter(move |write| overwritten_before <= write.confirmed.unwrap_or(write.process_end));
        possible.map(|write| write.value)
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.0.retain(|write| write.start < restart.undoes_changes_after);
        for write in &mut self.0 {
            (write.confirmed, write.process_end) = (restart.keep(write.confirmed), write.process_end.min(restart.at));
        }
    }
}
