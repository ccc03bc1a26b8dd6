//! Random choices that follow from the seed of the running simulation.

use std::time::Duration;

use thalweg::scheduler::{self, thread};

pub(crate) fn below(end: usize) -> usize {
    scheduler::random() as usize % end
}

pub(crate) fn one_in(count: usize) -> bool {
    below(count) == 0
}

pub(crate) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len())]
}

/// Returns an index below `len`, if there is one. It is usually one of the last, because new items are the ones that still change.
pub(crate) fn recent_index(len: usize) -> Option<usize> {
    (0 < len).then(|| len - 1 - below(len.min(pick(&[1, 3, 8, usize::MAX]))))
}

pub(crate) fn millis(choices: &[u64]) -> Duration {
    Duration::from_millis(pick(choices))
}

/// Waits between two calls of an actor. Longer pauses end at common times, so that the calls of several actors race.
pub(crate) fn pause(scale: u64) {
    let grid = pick(&[0, 0, 0, 0, 1, 100, 100, 500, 1000]) * scale * 1_000_000;
    if let Some(past) = (scheduler::elapsed().as_nanos() as u64).checked_rem(grid) {
        thread::sleep(Duration::from_nanos(grid - past));
    }
}
