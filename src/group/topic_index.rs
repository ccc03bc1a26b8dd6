//! An index from topics to the groups that use them.

use crate::collections::HashMap;

/// A reference count for each topic and group, such as the number of partitions with a committed offset. It avoids
/// scanning all groups when a topic is created or deleted.
#[derive(Debug, Default)]
pub(super) struct GroupsByTopic(HashMap<String, HashMap<String, usize>>);

impl GroupsByTopic {
    /// Returns the groups that have a reference to `topic`.
    pub(super) fn groups_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.0.get(topic).into_iter().flat_map(|groups| groups.keys().map(String::as_str))
    }

    /// Returns all topics that any group has a reference to.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Adds one reference from `group` to `topic`.
    pub(super) fn add(&mut self, topic: &str, group: &str) {
        *self.0.entry(topic.to_owned()).or_default().entry(group.to_owned()).or_default() += 1;
    }

    /// Removes one reference from `group` to `topic`, and drops entries that reach zero.
    pub(super) fn remove(&mut self, topic: &str, group: &str) {
        let Some(groups) = self.0.get_mut(topic) else { return };
        if let Some(count) = groups.get_mut(group) {
            *count -= 1; // cannot underflow: entries are removed at zero
            if *count == 0 {
                groups.remove(group);
            }
        }
        if groups.is_empty() {
            self.0.remove(topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_lists_a_group_until_its_last_reference_is_removed() {
        let mut index = GroupsByTopic::default();
        index.add("t", "g");
        index.add("t", "g");
        index.add("u", "h");
        index.remove("t", "g");
        assert_eq!(index.groups_of("t").collect::<Vec<_>>(), ["g"]);
        index.remove("t", "g");
        assert_eq!((index.groups_of("t").count(), index.0.len()), (0, 1));
    }
}
