//! Creation, alteration and deletion of topics, together with the updates that groups need. Consumer groups get initial
//! offsets for new partitions. Deleting a topic also deletes the state that groups store for it.

use crate::broker::Engine;
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::share::Priority;
use crate::sync::Arc;
use crate::topic::{Topic, is_internal, none_if_unknown};

impl Engine {
    /// Implements [`Broker::create_topic`](crate::Broker::create_topic).
    pub(crate) fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<Arc<Topic>> {
        self.create_topic_discarding_old_dead_letters(
            name,
            partitions,
            config,
            self.share_groups.has_ever_had_queue(name),
        )
    }

    /// Creates a topic. If `was_queue` is set, a deleted job queue had the same name, and the dead letters of that old
    /// queue are discarded first.
    pub(crate) fn create_topic_discarding_old_dead_letters(
        &self,
        name: &str,
        partitions: i32,
        config: TopicConfig,
        was_queue: bool,
    ) -> Result<Arc<Topic>> {
        self.check_topic_is_mutable(name)?;
        if was_queue && 0 < partitions && config.check().and_then(|()| config.check_codec()).is_ok() {
            self.delete_priority_topics_of_deleted_queue(name)?; // a crash may have left them
            self.share_groups.discard_dead_letters_of_deleted_queue(name)?;
        }
        let topic = self.topics.create(name, partitions, config)?;
        self.coordinator.commit_start_offsets_for_new_partitions(&topic);
        Ok(topic)
    }

    /// Implements [`Broker::alter_topic`](crate::Broker::alter_topic).
    pub(crate) fn alter_topic(&self, name: &str, config: TopicConfig) -> Result<Arc<Topic>> {
        self.check_topic_is_mutable(name)?;
        self.topics.alter(name, config)
    }

    /// Implements [`Broker::create_partitions`](crate::Broker::create_partitions).
    pub(crate) fn create_partitions(&self, name: &str, count: i32) -> Result<Arc<Topic>> {
        self.check_topic_is_mutable(name)?;
        let topic = self.topics.create_partitions(name, count)?;
        self.coordinator.commit_start_offsets_for_new_partitions(&topic);
        Ok(topic)
    }

    /// Implements [`Broker::delete_topic`](crate::Broker::delete_topic).
    pub(crate) fn delete_topic(&self, name: &str) -> Result<()> {
        self.delete_topic_with_id(name, None)
    }

    /// Deletes the topic `name`. If `id` is given and the topic has a different id, the call fails and deletes nothing.
    pub(crate) fn delete_topic_with_id(&self, name: &str, id: Option<uuid::Uuid>) -> Result<()> {
        self.check_topic_is_mutable(name)?;
        self.jobs.before_topic_deletion(name)?;
        let outcome = self.topics.delete(name, id, &|topic| self.delete_topic_state(topic));
        let updated = self.jobs.on_topic_deleted(name, !outcome.as_ref().is_err_and(Error::is_unknown_topic));
        let outcome = outcome.and(updated);
        self.linger_timer.run_all_tasks_now(&*self.clock); // makes producers drop their references to the topic
        match outcome {
            // A call that failed or was killed may have deleted only the queue's own topic. This one finishes its work.
            Err(error) if error.is_unknown_topic() && id.is_none() && self.share_groups.has_ever_had_queue(name) => {
                self.delete_priority_topics_of_deleted_queue(name)?.then_some(()).ok_or(error)
            }
            outcome => outcome.and_then(|()| self.delete_priority_topics_of_deleted_queue(name)).map(drop),
        }
    }

    pub(in crate::broker) fn delete_remains_of_queues(&self) {
        self.share_groups.delete_remains_of_queues(&|topic| self.delete_leftover_topic(topic));
    }

    /// Deletes a topic that remains of a deleted queue.
    pub(in crate::broker) fn delete_leftover_topic(&self, name: &str) -> Result<()> {
        self.topics.delete(name, None, &|topic| self.delete_topic_state(topic))
    }

    /// Removes what the groups and the schedule store for a deleted topic.
    pub(in crate::broker) fn delete_topic_state(&self, topic: &str) -> Result<()> {
        self.share_groups.remove_deleted_topic(topic)?;
        self.schedule.drop_records_of_deleted_topic(topic)?;
        self.coordinator.delete_topic_offsets(topic)
    }

    /// Deletes the topics with the jobs of high and low priority of the queue `name`, if its own topic does not exist.
    /// Returns whether anything was left of them.
    fn delete_priority_topics_of_deleted_queue(&self, name: &str) -> Result<bool> {
        let mut has_deleted = false;
        for priority in [Priority::High, Priority::Low] {
            let level = priority.topic_of(name);
            has_deleted |= self.topics.resume_deletion(&level, |topic| self.delete_topic_state(topic))?;
            // Look up the topic first, and delete it by its id. It then cannot belong to a queue that is created meanwhile.
            let Some(topic) = self.topics.find(&level).transpose() else { continue };
            if self.topics.get(name).is_err_and(|error| error.is_unknown_topic()) {
                let topic = topic?;
                none_if_unknown(self.delete_topic_with_id(topic.name(), Some(topic.id())))?;
                has_deleted = true;
            }
        }
        Ok(has_deleted)
    }

    /// Fails if the broker is closed or if `name` is an internal topic.
    pub(crate) fn check_topic_is_mutable(&self, name: &str) -> Result<()> {
        self.check_open()?;
        if is_internal(name) {
            let reason = "it is an internal topic, which only the broker can create, change or write to";
            return Err(Error::invalid_topic(name, reason));
        }
        Ok(())
    }
}
