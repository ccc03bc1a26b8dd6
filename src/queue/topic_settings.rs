//! Changes to the settings of an existing queue's topics.

use crate::broker::Engine;
use crate::config::TopicConfig;
use crate::error::Result;
use crate::share::Priority;

impl Engine {
    /// Applies the settings that are given in `changes` to the topics of all priorities, and returns the resulting ones.
    pub(crate) fn change_queue_topics(&self, queue: &str, changes: &TopicConfig) -> Result<TopicConfig> {
        self.check_topic_is_mutable(queue)?;
        let topic = self.topics.alter_with(queue, &|current| Ok(changed_settings(queue, current, changes)))?;
        for priority in [Priority::High, Priority::Low] {
            if let Some(level) = self.topics.find(&priority.topic_of(queue))? {
                self.topics.copy_settings(queue, level)?;
            }
        }
        Ok(topic.config().clone())
    }
}

/// Returns the settings that the topic of `queue` must get, or `None` if its `current` ones are right.
pub(super) fn changed_settings(queue: &str, current: &TopicConfig, changes: &TopicConfig) -> Option<TopicConfig> {
    let mut wanted = current.clone().overridden_by(changes).retention_share_hold(true);
    let policy = current.get_cleanup_policy();
    if wanted.get_cleanup_policy().compacts() && !policy.compacts() {
        tracing::warn!(
            queue,
            "the queue keeps cleanup.policy={policy}, because compaction would delete unfinished jobs"
        );
        wanted = wanted.cleanup_policy(policy);
    }
    for (key, old, new) in current.differences(&wanted) {
        tracing::info!(queue, "changing {key} from {old} to {new}");
    }
    (wanted != *current).then_some(wanted)
}
