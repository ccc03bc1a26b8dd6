//! The topics by name.

use std::collections::HashMap;

use uuid::Uuid;

use super::topic::Topic;
use crate::sync::Arc;

/// The topics by name. What a change of one topic needs to know of the others costs the same however many there are.
#[derive(Debug, Default)]
pub(super) struct TopicMap {
    topics: HashMap<Arc<str>, Arc<Topic>>,
    /// Their names by their ids.
    by_id: HashMap<Uuid, Arc<str>>,
    /// How many topics have each name in Kafka's metrics, for names that can share one.
    in_metrics: HashMap<String, usize>,
}

impl TopicMap {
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

    /// Whether a topic of another name would be one with `name` in Kafka's metrics, which is why Kafka refuses the second.
    /// There is none of this name.
    ///
    /// Rule: Kafka's `Topic.hasCollision`.
    pub(super) fn collides(&self, name: &str) -> bool {
        name_in_metrics(name).is_some_and(|name| self.in_metrics.contains_key(&name))
    }

    /// Makes `topic` what its name stands for, and returns what it stood for before.
    pub(super) fn insert(&mut self, topic: Arc<Topic>) -> Option<Arc<Topic>> {
        let name = Arc::clone(topic.name());
        self.by_id.insert(topic.id(), Arc::clone(&name));
        let former = self.topics.insert(Arc::clone(&name), topic);
        if former.is_none()
            && let Some(name) = name_in_metrics(&name)
        {
            *self.in_metrics.entry(name).or_default() += 1;
        }
        former
    }

    /// Makes the name stand for nothing, and returns what it stood for before.
    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<Topic>> {
        let former = self.topics.remove(name)?;
        self.by_id.remove(&former.id());
        if let Some(name) = name_in_metrics(name)
            && let Some(count) = self.in_metrics.get_mut(&name)
        {
            *count -= 1; // counted when it came
            if *count == 0 {
                self.in_metrics.remove(&name);
            }
        }
        Some(former)
    }
}

/// The name of a topic in Kafka's metrics, if another one can have the same.
fn name_in_metrics(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TopicConfig;

    #[test]
    fn dots_and_underscores_collide_as_long_as_one_is_there() {
        let mut map = TopicMap::default();
        let topic = |name: &str| Arc::new(Topic::new(name.into(), Uuid::new_v4(), TopicConfig::new(), Vec::new()));
        for name in ["a.b", "a-b", "ab", "a.b"] {
            map.insert(topic(name));
        }
        assert!(map.collides("a_b") && !map.collides("a-b.") && !map.collides("a") && !map.collides("b_a"));
        map.insert(topic("a_b")); // as a directory from elsewhere can have it
        map.remove("a.b").unwrap();
        assert!(map.collides("a.b") && map.get("a.b").is_none() && map.get("a_b").is_some());
        map.remove("a_b").unwrap();
        assert!(!map.collides("a.b") && map.remove("a_b").is_none());
    }
}
