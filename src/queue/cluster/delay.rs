//! The delay classes, which are the partitions of a [lane](super::retry_topic) of the retry topic.
//!
//! A member sees only the first jobs of a partition, so none of them may hide a job that is due earlier. A job therefore enters the
//! highest class whose *stay* it outlasts. After that stay it moves on, if jobs may be waiting behind it. Those were stored later,
//! so none of them is due yet. Class 0 has the delays below a second, and its jobs wait in place.

use crate::types::Timestamp;

/// The stays are 1 s, 4 s, 16 s and so on, up to 18 hours. This is part of the stored format.
pub(super) const DELAY_CLASSES: i32 = 10;

/// Returns the stay in a partition, in milliseconds.
pub(super) fn stay_of(partition: i32) -> Timestamp {
    1000 << (2 * ((partition % DELAY_CLASSES).max(1) - 1))
}

/// Returns the class for a job that is due in `delay` milliseconds.
pub(super) fn class_for(delay: Timestamp) -> i32 {
    (1..DELAY_CLASSES).rfind(|class| stay_of(*class) <= delay).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_enters_the_highest_class_that_it_outlasts() {
        let delays = [Timestamp::MIN, 999, 1000, 3999, 4000, 81_000, 65_535_999, 65_536_000, Timestamp::MAX];
        assert_eq!(delays.map(class_for), [0, 0, 1, 1, 2, 4, 8, 9, 9]);
    }
}
