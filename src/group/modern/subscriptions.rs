//! Resolution of a group's subscriptions against the existing topics, and the group epoch.

use super::draft::PendingGroupUpdate;
use super::metadata_hash::metadata_hash;
use crate::client_types::TopicPattern;
use crate::collections::SortedSet;
use crate::group::record::{ConsumerGroupRecord, GroupEpoch, ResolvedPattern};

impl PendingGroupUpdate<'_> {
    /// Bumps the group epoch if `has_changed` is true, or if the subscribed topics have changed.
    ///
    /// Follows Kafka's `GroupMetadataManager.updateSubscriptionMetadata`.
    pub(super) fn maybe_bump_epoch(&mut self, has_changed: bool) {
        let topics = self.topics;
        let is_current = self.is_checked_against_current_topics();
        if !has_changed && is_current {
            return;
        }
        let have_patterns_changed = self.resolve_patterns(is_current);
        let metadata_hash = metadata_hash(self.group().topics(), topics);
        if !has_changed && !have_patterns_changed && metadata_hash == self.group().metadata_hash() {
            self.mark_checked_against_current_topics();
            return;
        }
        let epoch = GroupEpoch { epoch: self.group().epoch() + 1, metadata_hash };
        self.add_record(ConsumerGroupRecord::Epoch(Some(epoch)));
        if self.group().has_legacy_partition_metadata_record {
            self.add_record(ConsumerGroupRecord::PartitionMetadata { has_value: false });
        }
    }

    /// Matches the members' patterns against all topic names, and deletes the patterns that no member uses any more.
    /// With `are_topics_unchanged`, only new patterns are matched. Returns whether any pattern now matches different topics.
    ///
    /// Follows Kafka's `GroupMetadataManager.maybeUpdateRegularExpressions`. Kafka does this periodically on another
    /// thread, because authorizing each topic is slow. Here there is no authorization, and only topic changes affect
    /// the result.
    fn resolve_patterns(&mut self, are_topics_unchanged: bool) -> bool {
        let descriptions = self.group().members.values().map(|member| &member.metadata);
        let in_use: SortedSet<String> = descriptions.filter_map(|description| description.pattern.clone()).collect();
        let known: Vec<_> = self.group().patterns.keys().map(|pattern| pattern.to_string()).collect();
        for pattern in known.into_iter().filter(|pattern| !in_use.contains(pattern)) {
            self.add_record(ConsumerGroupRecord::Pattern { pattern, topics: None });
        }
        let mut has_changed = false;
        for pattern in in_use {
            let known = self.group().patterns.get(&*pattern);
            if known.is_some() && are_topics_unchanged {
                continue;
            }
            let resolved = self.resolve_pattern(&pattern);
            if known.is_none_or(|known| known.topics != resolved.topics) {
                has_changed = true;
                self.add_record(ConsumerGroupRecord::Pattern { pattern, topics: Some(resolved) });
            }
        }
        has_changed
    }

    fn resolve_pattern(&self, pattern: &str) -> ResolvedPattern {
        let topics = self.topics;
        // An invalid pattern can only come from records that another coordinator wrote. It matches no topic.
        let pattern = TopicPattern::new(pattern).ok();
        let matches = |name: &&str| pattern.as_ref().is_some_and(|pattern| pattern.matches(name));
        ResolvedPattern {
            topics: topics.names().iter().map(|name| &**name).filter(matches).map(str::to_owned).collect(),
            topic_metadata_version: topics.version().cast_signed(),
            timestamp: self.now.timestamp,
        }
    }
}
