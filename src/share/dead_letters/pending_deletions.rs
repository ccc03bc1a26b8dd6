//! The deletions of topics that must not take a dead letter with them.
//!
//! A queue's deletion first announces the topic here, and then looks for letters in it. A writer first appends its letters, and then
//! looks for an announcement. So either the deletion sees the letters and keeps the topic, or the writer writes them again later.

use crate::error::{Error, Result};
use crate::sync::native::Mutex;

/// The announced topics. A name appears once for each deletion. Nothing else is locked under the mutex.
#[derive(Debug, Default)]
pub(in crate::share) struct PendingTopicDeletions(Mutex<Vec<String>>);

impl PendingTopicDeletions {
    /// Announces the deletion of `topic`, until the returned guard is dropped.
    pub(in crate::share) fn announce<'a>(&'a self, topic: &'a str) -> DeletionAnnouncement<'a> {
        self.0.lock().push(topic.to_owned());
        DeletionAnnouncement { deletions: self, topic }
    }

    /// Fails if the letters that have just been appended to `topic` may be deleted with it.
    pub(super) fn check_not_announced(&self, topic: &str) -> Result<()> {
        if self.0.lock().iter().any(|announced| announced == topic) {
            return Err(Error::illegal_state(format!("the dead-letter topic {topic} is being deleted")));
        }
        Ok(())
    }
}

#[must_use]
pub(in crate::share) struct DeletionAnnouncement<'a> {
    deletions: &'a PendingTopicDeletions,
    topic: &'a str,
}

impl Drop for DeletionAnnouncement<'_> {
    fn drop(&mut self) {
        let mut topics = self.deletions.0.lock();
        if let Some(index) = topics.iter().position(|topic| topic == self.topic) {
            topics.swap_remove(index);
        }
    }
}

#[cfg(feature = "kafka")]
impl crate::share::ShareGroups {
    /// Fails if the letters that the mirror has just appended to `partition` may be deleted with its topic.
    pub(crate) fn check_letters_are_kept(&self, partition: &crate::topic::Partition) -> Result<()> {
        self.context.pending_topic_deletions.check_not_announced(partition.name().topic())?;
        partition.check_exists()
    }
}
