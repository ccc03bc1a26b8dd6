//! The priority levels of a queue, and the topics that store them.

use std::borrow::Cow;

/// The priority of a job.
///
/// A free worker takes the highest level first. While several levels have waiting jobs, `Normal` still gets at least
/// 15% of the starts and `Low` at least 5%.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// For jobs that can wait. They are stored in the topic `__priority-low.<queue>`.
    Low,
    /// The default. These jobs are stored in the queue's own topic.
    #[default]
    Normal,
    /// For urgent jobs. They are stored in the topic `__priority-high.<queue>`.
    High,
}

const LOW_TOPIC_PREFIX: &str = "__priority-low.";
const HIGH_TOPIC_PREFIX: &str = "__priority-high.";

impl Priority {
    /// All levels, highest first.
    pub(crate) const ALL: [Priority; 3] = [Priority::High, Priority::Normal, Priority::Low];

    /// Returns the name of the topic that stores this level of `queue`.
    pub(crate) fn topic_of(self, queue: &str) -> Cow<'_, str> {
        match self {
            Priority::Low => format!("{LOW_TOPIC_PREFIX}{queue}").into(),
            Priority::Normal => queue.into(),
            Priority::High => format!("{HIGH_TOPIC_PREFIX}{queue}").into(),
        }
    }

    /// Returns the queue and the level that a topic would belong to.
    pub(crate) fn split_topic(topic: &str) -> (&str, Priority) {
        let low = || topic.strip_prefix(LOW_TOPIC_PREFIX).map(|queue| (queue, Priority::Low));
        let high = || topic.strip_prefix(HIGH_TOPIC_PREFIX).map(|queue| (queue, Priority::High));
        low().or_else(high).unwrap_or((topic, Priority::Normal))
    }

    /// Returns the index in [`ALL`](Priority::ALL) of the level that is tried first for the queue's start number `turn`.
    pub(in crate::share) fn first_index_for_turn(turn: u32) -> usize {
        match turn % 20 {
            19 => 2,
            4 | 9 | 14 => 1,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_name_gives_back_its_queue_and_level() {
        for priority in Priority::ALL {
            assert_eq!(Priority::split_topic(&priority.topic_of("mails.eu")), ("mails.eu", priority));
        }
    }
}
