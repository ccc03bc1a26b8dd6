//! Which groups have committed for a topic.

use std::collections::HashMap;

/// By topic, how many of its partitions each group has committed for: a topic that is deleted concerns few of them.
#[derive(Debug, Default)]
pub(super) struct Readers(HashMap<String, HashMap<String, usize>>);

impl Readers {
    /// The groups that have committed for `topic`.
    pub(super) fn of(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.0.get(topic).into_iter().flat_map(|groups| groups.keys().map(String::as_str))
    }

    /// All topics that groups have committed for.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// `group` has committed for one more partition of `topic`.
    pub(super) fn add(&mut self, topic: &str, group: &str) {
        *self.0.entry(topic.to_owned()).or_default().entry(group.to_owned()).or_default() += 1;
    }

    /// What `group` has committed for a partition of `topic` is forgotten.
    pub(super) fn remove(&mut self, topic: &str, group: &str) {
        let Some(groups) = self.0.get_mut(topic) else { return };
        if let Some(count) = groups.get_mut(group) {
            *count -= 1; // added when it came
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
    fn a_group_is_there_as_long_as_it_has_a_partition() {
        let mut readers = Readers::default();
        readers.add("t", "g");
        readers.add("t", "g");
        readers.add("u", "h");
        readers.remove("t", "g");
        assert_eq!(readers.of("t").collect::<Vec<_>>(), ["g"]);
        readers.remove("t", "g");
        assert_eq!((readers.of("t").count(), readers.0.len()), (0, 1));
    }
}
