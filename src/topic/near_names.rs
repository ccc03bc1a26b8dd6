//! Suggestions of similar topic names for messages about unknown topics.

use super::topic_name::is_internal;
use super::topics::Topics;
use crate::collections::SharedSort;
use crate::config::typo_distance;
use crate::sync::Arc;

/// Maximum number of suggested names.
const SUGGESTIONS_MAX: usize = 3;

/// Maximum number of missing topics that are logged per subscription.
const MAX_MISSING_TOPICS_LOGGED: usize = 10;

impl Topics {
    /// Logs a warning for each subscribed topic that does not exist. This is not an error, because it may be created
    /// later.
    pub(crate) fn warn_about_missing_topics(&self, names: &[Arc<str>]) {
        let is_missing = |name: &&Arc<str>| matches!(self.find(name), Ok(None));
        for name in names.iter().filter(is_missing).take(MAX_MISSING_TOPICS_LOGGED) {
            tracing::warn!(
                topic = &**name,
                "subscribed to topic {name}, which does not exist{}",
                self.suggest_similar_topic_names(name)
            );
        }
    }

    /// Returns a message suffix that suggests topics with names similar to `name`, or an empty string if there are
    /// none. It compares `name` with every topic.
    pub(crate) fn suggest_similar_topic_names(&self, name: &str) -> String {
        let all = self.all();
        let others = all.iter().map(|topic| &**topic.name()).filter(|other| !is_internal(other));
        let mut similar: Vec<_> = others.filter_map(|other| Some((typo_distance(name, other)?, other))).collect();
        similar.shared_sort();
        let names: Vec<_> = similar.iter().take(SUGGESTIONS_MAX).map(|(_, other)| *other).collect();
        if names.is_empty() { String::new() } else { format!(" (similar topics: {})", names.join(", ")) }
    }
}
