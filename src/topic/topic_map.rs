//! The index of topics by name and by id.

use uuid::Uuid;

use super::topic::Topic;
use super::topic_name::is_internal;
use crate::collections::{FastState, HashMap};
use crate::config::TopicConfig;
use crate::sync::Arc;

/// The topics, indexed by name and id. Lookups and collision checks take constant time, regardless of the number of
/// topics.
#[derive(Debug, Default)]
pub(super) struct TopicMap {
    topics: HashMap<Arc<str>, Arc<Topic>, FastState>,
    /// The topic name for each topic id.
    by_id: HashMap<Uuid, Arc<str>>,
    /// The number of topics for each metric name, which is the topic name with `.` replaced by `_`. Only topics whose
    /// name contains `.` or `_` are counted, because only they can collide.
    topic_counts_by_metric_name: HashMap<String, usize>,
    totals: TopicTotals,
}

/// Sums over topics. Internal topics do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicTotals {
    pub(crate) topics: usize,
    pub(crate) partitions: usize,
    /// The length of the values of explicit settings, which topic files store.
    pub(crate) settings_bytes: usize,
}

impl TopicTotals {
    fn of(topic: &Topic) -> Self {
        if is_internal(topic.name()) {
            return TopicTotals::default();
        }
        TopicTotals::of_new_topic(topic.partition_count(), topic.config())
    }

    pub(crate) fn of_new_topic(partitions: i32, config: &TopicConfig) -> Self {
        TopicTotals {
            topics: 1,
            partitions: partitions.unsigned_abs() as usize,
            settings_bytes: config.explicit_value_bytes(),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        TopicTotals {
            topics: self.topics + other.topics,
            partitions: self.partitions + other.partitions,
            settings_bytes: self.settings_bytes + other.settings_bytes,
        }
    }

    fn minus(self, other: Self) -> Self {
        TopicTotals {
            topics: self.topics - other.topics,
            partitions: self.partitions - other.partitions,
            settings_bytes: self.settings_bytes - other.settings_bytes,
        }
    }
}

impl TopicMap {
    #[cfg(feature = "server")]
    pub(super) fn totals(&self) -> TopicTotals {
        self.totals
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    #[cfg(feature = "server")]
    pub(super) fn find_by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.get(self.by_id.get(&id)?).filter(|topic| topic.id() == id)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.topics.keys().map(|name| &**name)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// Returns whether `name` has the same metric name as an existing topic, in which case Kafka rejects it. The caller
    /// has checked that no topic is named exactly `name`.
    ///
    /// The rule is that of Kafka's `Topic.hasCollision`.
    pub(super) fn has_metric_name_collision(&self, name: &str) -> bool {
        metric_name(name).is_some_and(|name| self.topic_counts_by_metric_name.contains_key(&name))
    }

    /// Inserts or replaces a topic, and returns the previous topic with its name.
    pub(super) fn insert(&mut self, topic: Arc<Topic>) -> Option<Arc<Topic>> {
        let name = Arc::clone(topic.name());
        self.by_id.insert(topic.id(), Arc::clone(&name));
        self.totals = self.totals.plus(TopicTotals::of(&topic));
        let previous = self.topics.insert(Arc::clone(&name), topic);
        self.totals = self.totals.minus(previous.as_deref().map(TopicTotals::of).unwrap_or_default());
        if previous.is_none()
            && let Some(name) = metric_name(&name)
        {
            *self.topic_counts_by_metric_name.entry(name).or_default() += 1;
        }
        previous
    }

    /// Removes and returns the topic with this name.
    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<Topic>> {
        let previous = self.topics.remove(name)?;
        self.by_id.remove(&previous.id());
        self.totals = self.totals.minus(TopicTotals::of(&previous));
        if let Some(name) = metric_name(name)
            && let Some(count) = self.topic_counts_by_metric_name.get_mut(&name)
        {
            *count -= 1; // cannot underflow, because `insert` counted it
            if *count == 0 {
                self.topic_counts_by_metric_name.remove(&name);
            }
        }
        Some(previous)
    }
}

/// Returns the topic name with `.` replaced by `_`, as Kafka does in metric names. Returns `None` if the name contains
/// neither character, because it then cannot collide with another topic's metric name.
fn metric_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_that_swap_dot_and_underscore_collide() {
        let mut map = TopicMap::default();
        let topic = |name: &str| Arc::new(Topic::new(name.into(), Uuid::new_v4(), TopicConfig::new(), Vec::new()));
        for name in ["a.b", "a-b", "ab", "a.b"] {
            map.insert(topic(name));
        }
        assert!(
            map.has_metric_name_collision("a_b")
                && !map.has_metric_name_collision("a-b.")
                && !map.has_metric_name_collision("a")
                && !map.has_metric_name_collision("b_a")
        );
        map.insert(topic("a_b")); // an imported directory can contain colliding names
        map.remove("a.b").unwrap();
        assert!(map.has_metric_name_collision("a.b") && map.get("a.b").is_none() && map.get("a_b").is_some());
        map.remove("a_b").unwrap();
        assert!(!map.has_metric_name_collision("a.b") && map.remove("a_b").is_none());
    }
}
