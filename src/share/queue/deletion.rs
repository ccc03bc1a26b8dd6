//! Deleting a queue with everything that belongs to it.

use crate::error::{Error, Result};
use crate::share::groups::ShareGroups;
use crate::share::redrive_tracking_group_id;
use crate::sync::Arc;
use crate::topic::none_if_unknown;

/// How long the group of a queue outlives its topic and its last handle, at least.
const REMAINS_DELAY: std::time::Duration = std::time::Duration::from_secs(240);

impl ShareGroups {
    /// Implements [`Broker::delete_queue`](crate::Broker::delete_queue). The group and the settings go last, because they show a
    /// repeated call that the queue has existed, and where its dead letters are.
    pub(crate) fn delete_queue(&self, name: &str, delete_topic: impl Fn(&str) -> Result<()>) -> Result<()> {
        let (context, has_group) = (&*self.context, self.has_share_group(name)?);
        let is_queue = match context.topics.find(name)? {
            // The topics of priorities and of dead letters have that setting too.
            Some(topic) => topic.config().get_retention_share_hold() && self.has_ever_had_queue(name),
            None => !has_group || self.stored_queue_config(name)?.is_some(),
        };
        let topics = if has_group { context.coordinator.topics_with_share_state(name)? } else { Vec::new() };
        if !is_queue && self.holds_letters_of_other_queue(name)? {
            let reason = format!(
                "{name} is not a queue, but the dead-letter topic of another: redrive or discard its letters, or delete that queue"
            );
            return Err(Error::illegal_argument(reason));
        }
        if !is_queue || topics.iter().any(|topic| super::Priority::split_topic(&topic.name).0 != name) {
            let reason = format!(
                "{name} is not a queue, or its group also reads other topics: use delete_topic and delete_group"
            );
            return Err(Error::illegal_argument(reason));
        }
        if !self.has_ever_had_queue(name) {
            return Err(Error::unknown_topic(name));
        }
        let mut guard = has_group.then(|| self.existing_group(name)?.block_joins(false)).transpose()?;
        let shares = guard.iter().flat_map(|guard| guard.group.share_partitions()).collect::<Vec<_>>();
        self.delete_topic_unless(name, &|| self.holds_letters_of_other_queue(name), &delete_topic)?;
        guard.iter().for_each(|guard| guard.group.notify_available()); // nothing would wake its idle workers later
        shares.iter().for_each(|share| share.stop_dead_letter_writes());
        self.discard_dead_letters_of_deleted_queue(name)?;
        self.delete_unused_dead_letter_topic(name, &delete_topic)?;
        guard.as_mut().map_or(Ok(()), |guard| self.delete_locked(guard))?;
        let _altering = context.settings.alter_lock.lock();
        // Another thread may have created the queue again.
        if self.is_share_group(name) { Ok(()) } else { context.store_settings(name, &Default::default()) }
    }

    /// Deletes the group, the settings and the empty dead-letter topic of each queue that was deleted as a topic, once it has no open
    /// handle and no dead letter. A program that deletes the group itself has [`REMAINS_DELAY`] to do so.
    pub(crate) fn delete_remains_of_queues(&self, delete_topic: &dyn Fn(&str) -> Result<()>) {
        let (context, now) = (&*self.context, self.context.clock.instant());
        for group in self.all() {
            let is_unused = group.members.lock().by_member_number.is_empty()
                && matches!(context.topics.find(&group.name), Ok(None));
            let since = group.members.lock().note_topic_missing(is_unused, now);
            if since.is_some_and(|since| since + REMAINS_DELAY <= now) {
                self.delete_remains_of_queue(&group.name, delete_topic);
            }
        }
    }

    /// Returns the groups that may be left of a queue that was deleted as a topic. It loads them, which an open does only for
    /// groups with state, so that [`delete_remains_of_queues`](ShareGroups::delete_remains_of_queues) finds them too.
    pub(crate) fn load_groups_without_topic(&self) -> Vec<Arc<str>> {
        let mut groups = self.context.coordinator.topics_with_share_state_by_group();
        groups.retain(|(name, topics)| topics.is_empty() && matches!(self.context.topics.find(name), Ok(None)));
        // The coordinator has just listed these groups, so no second lookup can fail and hide one.
        groups.iter().map(|(name, _)| Arc::clone(&self.get_or_create(name).name)).collect()
    }

    /// Like [`delete_remains_of_queues`](ShareGroups::delete_remains_of_queues), for one group and without a delay.
    pub(crate) fn delete_remains_of_queue(&self, name: &str, delete_topic: &dyn Fn(&str) -> Result<()>) {
        if let Err(error) = self.delete_remains(name, delete_topic) {
            tracing::warn!("cannot delete what is left of the queue {name}; it is tried again: {error}");
        }
    }

    fn delete_remains(&self, name: &str, delete_topic: &dyn Fn(&str) -> Result<()>) -> Result<()> {
        let context = &*self.context;
        let _altering = context.settings.alter_lock.lock(); // a handle that is opened meanwhile waits, and creates a new queue
        let is_left = self.has_share_group(name)?
            && context.topics.find(name)?.is_none()
            && context.coordinator.topics_with_share_state(name)?.is_empty();
        let Some(config) = is_left.then(|| self.stored_queue_config(name)).transpose()?.flatten() else {
            return Ok(());
        };
        let letters = format!("dlq.{name}");
        if self.is_used_by_others(&letters, name)?
            || config.get_dead_letter_topic().map_or(Ok(false), |it| self.has_unhandled_letters(&it))?
        {
            return Ok(());
        }
        let Ok(mut guard) = self.existing_group(name)?.block_joins(true) else { return Ok(()) };
        self.delete_unused_dead_letter_topic(name, delete_topic)?;
        self.delete_locked(&mut guard)?;
        context.store_settings(name, &Default::default())
    }

    fn delete_unused_dead_letter_topic(&self, queue: &str, delete_topic: &dyn Fn(&str) -> Result<()>) -> Result<()> {
        let letters = format!("dlq.{queue}");
        let is_deleted =
            self.delete_topic_unless(&letters, &|| self.is_used_by_others(&letters, queue), delete_topic)?;
        let redrives = redrive_tracking_group_id(&letters);
        if is_deleted && self.has_share_group(&redrives)? {
            self.delete(&redrives)?;
        }
        Ok(())
    }

    /// Deletes `topic` unless it `is_needed`, which must look for letters. Returns whether the topic is gone. A group that begins to
    /// send its letters there meanwhile writes them again afterwards.
    fn delete_topic_unless(
        &self,
        topic: &str,
        is_needed: &dyn Fn() -> Result<bool>,
        delete_topic: &dyn Fn(&str) -> Result<()>,
    ) -> Result<bool> {
        // An announcement could duplicate the letters of a topic that stays, so the usual case must not get that far.
        if is_needed()? {
            return Ok(false);
        }
        let _announcement = self.context.pending_topic_deletions.announce(topic);
        if is_needed()? {
            return Ok(false);
        }
        none_if_unknown(delete_topic(topic)).map(|_| true)
    }

    /// Returns whether the topic of `queue` is a dead-letter topic with letters that nobody has redriven or discarded, or one
    /// that another group can still write to.
    fn holds_letters_of_other_queue(&self, queue: &str) -> Result<bool> {
        let Some(topic) = self.context.topics.find(queue)? else { return Ok(false) };
        let is_dead_letter_topic = self.readers().is_dead_letter_topic(queue, topic.config());
        Ok(is_dead_letter_topic
            && (self.is_written_by_other_group(queue, queue)? || self.has_unhandled_letters(queue)?))
    }

    /// Returns whether another group than `queue` sends its dead letters to the topic `letters`. Call this before looking for letters,
    /// or one could arrive in between.
    fn is_written_by_other_group(&self, letters: &str, queue: &str) -> Result<bool> {
        for group in self.all().iter().filter(|group| *group.name != *queue) {
            if self.dead_letter_topic(&group.name)?.is_some_and(|other| other == letters) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_unhandled_letters(&self, letters: &str) -> Result<bool> {
        let Some(topic) = self.context.topics.find(letters)? else { return Ok(false) };
        for partition in topic.loaded_partitions()? {
            if self.next_unhandled_offset_finder(partition)?(partition.log_start()?) < partition.log_end()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the group of a queue that has lost its topic is deleted too, or is being deleted.
    pub(crate) fn is_queue_deleted(&self, name: &str) -> bool {
        self.find(name).is_none_or(|group| group.check_not_deleted().is_err())
    }

    /// Returns whether the dead-letter topic `letters` has unhandled records, or another group than `queue` reads or writes it.
    fn is_used_by_others(&self, letters: &str, queue: &str) -> Result<bool> {
        if self.context.topics.find(letters)?.is_none() {
            return Ok(false);
        }
        let (coordinator, redrives) = (&self.context.coordinator, redrive_tracking_group_id(letters));
        coordinator.check_all_groups_loaded()?;
        if self.is_written_by_other_group(letters, queue)? || self.has_unhandled_letters(letters)? {
            return Ok(true);
        }
        let mut is_used = coordinator
            .describe_loaded()
            .iter()
            .flat_map(|group| &group.offsets)
            .any(|it| it.partition.topic() == letters);
        for (group, topics) in coordinator.topics_with_share_state_by_group() {
            is_used |= group != redrives && topics.iter().any(|topic| topic.name == letters);
        }
        Ok(is_used)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::config::{BrokerConfig, ShareConsumerConfig};
    use crate::queue::QueueConfig;
    use crate::simulation::{Background, SimulatedDisk};

    #[test]
    fn letter_survives_a_deletion_that_has_already_found_its_topic_unused() {
        for letters in ["old", "dlq.old"] {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
            let reject_one = |name, config| {
                let queue = broker.queue_with(name, config).unwrap();
                queue.push("job").unwrap().wait().unwrap();
                queue.take(Duration::ZERO).unwrap().unwrap().reject("never").detach();
                Background::of(&broker).run_timers();
            };
            reject_one("old", QueueConfig::new());

            let delete_topic = |topic: &str| {
                if topic == letters {
                    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name(letters);
                    reject_one("new", QueueConfig::new().group(group));
                }
                broker.engine().delete_topic(topic)
            };
            broker.engine().share_groups.delete_queue("old", delete_topic).unwrap();
            disk.clock().advance(Duration::from_secs(1));
            Background::of(&broker).run_timers();
            assert_eq!(broker.dead_letters("new").unwrap().len(), 1, "{letters}");
        }
    }
}
