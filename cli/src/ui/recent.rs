//! A bounded store for values that a later request refers to by number.

use std::collections::VecDeque;
use std::time::SystemTime;

use parking_lot::Mutex;

pub(super) struct Recent<T> {
    capacity: usize,
    /// The last number that was given out, and the newest values.
    state: Mutex<(u64, VecDeque<(u64, T)>)>,
}

impl<T: Clone> Recent<T> {
    pub(super) fn new(capacity: usize) -> Self {
        // The numbers start at the current time, so that a page from an earlier run refers to nothing.
        let first = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64);
        Recent { capacity, state: Mutex::new((first, VecDeque::new())) }
    }

    /// Stores `value` in place of the oldest one, and returns its number.
    pub(super) fn insert(&self, value: T) -> u64 {
        let (last, values) = &mut *self.state.lock();
        *last += 1;
        values.truncate(self.capacity - 1);
        values.push_front((*last, value));
        *last
    }

    pub(super) fn get(&self, number: u64) -> Option<T> {
        self.state.lock().1.iter().find(|(known, _)| *known == number).map(|(_, value)| value.clone())
    }

    pub(super) fn remove(&self, number: u64) -> Option<T> {
        let values = &mut self.state.lock().1;
        values.remove(values.iter().position(|(known, _)| *known == number)?).map(|(_, value)| value)
    }
}
