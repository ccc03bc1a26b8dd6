//! The values of `cleanup.policy`.

use std::fmt;

/// Which records of a topic are deleted automatically: old ones, superseded ones, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum CleanupPolicy {
    /// Whole segments are deleted by age and by size.
    #[default]
    Delete,
    /// The log is compacted: only the latest record of each key is kept.
    Compact,
    /// The log is compacted, and old segments are deleted as well.
    CompactAndDelete,
    /// Nothing is deleted automatically. In Kafka's format, this is the empty list of policies.
    Keep,
}

impl CleanupPolicy {
    /// Returns Kafka's name: `delete`, `compact`, `compact,delete`, or the empty string for
    /// [`Keep`](CleanupPolicy::Keep).
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            CleanupPolicy::Delete => "delete",
            CleanupPolicy::Compact => "compact",
            CleanupPolicy::CompactAndDelete => "compact,delete",
            CleanupPolicy::Keep => "",
        }
    }

    /// The inverse of [`name`](CleanupPolicy::name). The two words can be in either order, with whitespace around the
    /// comma.
    ///
    /// ```
    /// use thalweg::CleanupPolicy;
    /// assert_eq!(CleanupPolicy::from_name("delete, compact"), Some(CleanupPolicy::CompactAndDelete));
    /// assert_eq!(CleanupPolicy::from_name("keep"), None);
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        let mut words = name.split(',').map(str::trim);
        match (words.next()?, words.next(), words.next()) {
            ("", None, None) => Some(CleanupPolicy::Keep),
            ("delete", None, None) => Some(CleanupPolicy::Delete),
            ("compact", None, None) => Some(CleanupPolicy::Compact),
            ("compact", Some("delete"), None) | ("delete", Some("compact"), None) => {
                Some(CleanupPolicy::CompactAndDelete)
            }
            _ => None,
        }
    }

    /// Returns whether old segments are deleted.
    pub fn deletes(self) -> bool {
        matches!(self, CleanupPolicy::Delete | CleanupPolicy::CompactAndDelete)
    }

    /// Returns whether the log is compacted.
    pub fn compacts(self) -> bool {
        matches!(self, CleanupPolicy::Compact | CleanupPolicy::CompactAndDelete)
    }
}

impl fmt::Display for CleanupPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleanup_policy_names_match_kafka() {
        let all = [CleanupPolicy::Delete, CleanupPolicy::Compact, CleanupPolicy::CompactAndDelete, CleanupPolicy::Keep];
        for policy in all {
            assert_eq!(CleanupPolicy::from_name(policy.name()), Some(policy));
        }
        assert_eq!(CleanupPolicy::from_name("delete , compact"), Some(CleanupPolicy::CompactAndDelete));
        for wrong in [",", "Delete", "delete,delete", "compact,", "compact,delete,compact"] {
            assert_eq!(CleanupPolicy::from_name(wrong), None, "{wrong:?}");
        }
        assert!(CleanupPolicy::CompactAndDelete.deletes() && CleanupPolicy::CompactAndDelete.compacts());
        assert!(!CleanupPolicy::Delete.compacts() && !CleanupPolicy::Compact.deletes());
        assert!(!CleanupPolicy::Keep.compacts() && !CleanupPolicy::Keep.deletes());
    }
}
