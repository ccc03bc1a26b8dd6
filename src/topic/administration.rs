//! Crash-atomic creation, alteration and deletion of topics.
//!
//! Writing the topic file is the commit point of each change. New directories are created before the file refers to
//! them, and old ones are removed after it no longer does:
//!
//! | operation | before the commit | commit point | after the commit |
//! |---|---|---|---|
//! | create | write the file with state `creating`, create the directories | write the file without that state | |
//! | alter | | write the file with the new settings | logs and clients apply them |
//! | add partitions | create their directories | write the file with the new count | clients see them |
//! | delete | | write the file with state `deleting` | rename the directories (or remove them if that is impossible), delete committed offsets, remove the file, remove the directories |
//!
//! These changes are serialized by the admin lock, which [on-demand creation](Topics::get_or_create_on_demand) does not
//! take. If a step before the commit point fails, the change is rolled back. If the rollback also fails, the next
//! attempt or the next open completes it. If writing the topic file at the commit point fails and cannot be undone, the
//! next open finds either the old or the new state. A step that fails after the commit point is retried by the next
//! open.

use uuid::Uuid;

use super::directory::report::RecoveryReport;
use super::directory::topic_file::{TopicFile, TopicState};
use super::topic::Topic;
use super::topic_name::{check_portable_name, is_engine_group};
use super::topics::{MAX_PARTITIONS, PendingDeletion, TopicAdminState, Topics};
use crate::collections::SortedSet;
use crate::config::TopicConfig;
use crate::entries::check_topic_name;
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::types::Durability;

/// Derives a topic's settings from its current ones.
type SettingsChange<'a> = &'a dyn Fn(&TopicConfig) -> Result<Option<TopicConfig>>;

fn check_settings(config: &TopicConfig) -> Result<()> {
    if let Some(group) = config.get_retention_groups().iter().find(|group| is_engine_group(group)) {
        let (key, expected) =
            ("retention.groups".to_owned(), "groups of the application; the topic also waits for its mirrors");
        return Err(Error::new(ErrorKind::InvalidConfig { key, value: group.clone(), expected }));
    }
    config.check().and_then(|()| config.check_codec())
}

impl Topics {
    /// Creates a topic. The topic is durable when this returns.
    pub(crate) fn create(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<Arc<Topic>> {
        validate_new_topic(name, partitions, &config)?;
        let admin = self.lock_admin()?;
        {
            // Check that the topic name is free and reserve it under one hold of `on_demand_creation`. On-demand topic
            // creation does not take the `admin` lock, so it could otherwise create the same topic between these two
            // steps.
            let mut materialization = self.on_demand_creation.lock();
            self.check_name_is_available(name, &admin)?;
            materialization.reserve_name(name);
        }
        let created = self.create_reserved(name, partitions, config);
        self.on_demand_creation.lock().release_name(name);
        drop(admin);
        created.inspect(|_| self.topic_change_waiters().wake_all())
    }

    /// Creates a topic on disk and makes it visible to clients. The caller must hold the `admin` lock, and must have
    /// reserved `name` with `reserve_name`.
    fn create_reserved(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<Arc<Topic>> {
        let file = TopicFile {
            state: TopicState::Creating,
            id: random_uuid(),
            partitions,
            partitions_with_directory: None,
            config,
        };
        let leftovers = self.layout.find_partially_created_partition_dirs(name, 0..partitions, None)?;
        let create = || {
            self.layout.write_topic_file(name, &file)?;
            self.layout.remove_dirs(&leftovers)?;
            let name: Arc<str> = name.into();
            let partitions = self.layout.create_partitions(&name, &file, 0..partitions)?;
            let topic = Topic::new(name, file.id, file.config.clone(), partitions);
            self.layout.write_topic_file(&topic.name, &topic.to_topic_file())?;
            Ok(Arc::new(topic))
        };
        let topic = create().inspect_err(|_: &Error| {
            let _ = self.layout.roll_back_creation(name, &file);
        })?;
        self.update_topic_map(&topic.name, Some(&topic));
        Ok(topic)
    }

    /// Runs the validation of [`create`](Topics::create) without creating the topic.
    #[cfg(feature = "server")]
    pub(crate) fn check_can_create(&self, name: &str, partitions: i32, config: &TopicConfig) -> Result<()> {
        validate_new_topic(name, partitions, config)?;
        self.check_name_is_available(name, &*self.lock_admin()?)
    }

    fn check_name_is_available(&self, name: &str, admin: &TopicAdminState) -> Result<()> {
        let exists = || Error::new(ErrorKind::TopicAlreadyExists { topic: name.to_owned() });
        let topics = self.by_name.read();
        if topics.get(name).is_some() || self.unreadable_topics.contains_key(name) {
            return Err(exists());
        }
        if let Some(deletion) = admin.deletions.get(name) {
            return Err(deletion.error.clone().unwrap_or_else(exists));
        }
        if self.layout.require_portable_topic_names {
            let others = admin.deletions.keys().chain(self.unreadable_topics.keys()).map(|name| &**name);
            check_portable_name(name, topics.names().chain(others))?;
        }
        if topics.has_metric_name_collision(name) {
            let reason = "it collides with an existing topic whose name differs only in \".\" and \"_\"";
            return Err(Error::invalid_topic(name, reason));
        }
        Ok(())
    }

    /// Replaces the settings of a topic. They are durable and in effect when this returns.
    pub(crate) fn alter(&self, name: &str, config: TopicConfig) -> Result<Arc<Topic>> {
        check_settings(&config)?;
        self.alter_with(name, &|_| Ok(Some(config.clone())))
    }

    /// Like [`alter`](Topics::alter), with the settings that `change` derives from the current ones, or none to keep those. No topic
    /// changes between that call and the write.
    pub(crate) fn alter_with(&self, name: &str, change: SettingsChange<'_>) -> Result<Arc<Topic>> {
        let topic = self.store_settings(name, change)?;
        self.topic_change_waiters().wake_all();
        for partition in &topic.partitions {
            partition.wake_waiters();
        }
        Ok(topic)
    }

    /// Raises `segment.bytes` of a topic, unless a batch of `batch_bytes` fits into a segment.
    pub(crate) fn fit_segments_to_batch(&self, name: &str, batch_bytes: u64) -> Result<()> {
        let raise = |current: &TopicConfig| {
            let is_too_small = current.get_segment_bytes() < batch_bytes;
            Ok(is_too_small.then(|| current.with_segment_bytes_in_effect(batch_bytes)))
        };
        self.alter_with(name, &raise).map(drop)
    }

    /// Gives `topic` the settings of the topic `source`, unless it has them.
    pub(crate) fn copy_settings(&self, source: &str, topic: Arc<Topic>) -> Result<Arc<Topic>> {
        let change = |current: &TopicConfig| {
            let source = self.get(source)?;
            Ok((source.config() != current).then(|| source.config().clone()))
        };
        if change(topic.config())?.is_none() { Ok(topic) } else { self.alter_with(topic.name(), &change) }
    }

    /// Like [`alter`](Topics::alter), for a caller that holds a lock and changes a setting on which no waiter depends.
    pub(crate) fn alter_without_waking(&self, name: &str, config: TopicConfig) -> Result<Arc<Topic>> {
        self.store_settings(name, &|_| Ok(Some(config.clone())))
    }

    fn store_settings(&self, name: &str, change: SettingsChange<'_>) -> Result<Arc<Topic>> {
        let admin = self.lock_admin()?;
        let materialization = self.on_demand_creation.lock(); // the topic file also lists the materialized partitions, which must not change meanwhile
        let previous = self.get(name)?;
        let Some(config) = change(previous.config())? else { return Ok(previous) };
        check_settings(&config)?;
        let is_queue = previous.config().get_retention_share_hold() || config.get_retention_share_hold();
        if is_queue && config.get_durability() == Durability::Fsync {
            sync_all_jobs(&previous)?;
        }
        let topic = Arc::new(previous.with_config(Arc::new(config)));
        self.layout.write_topic_file(name, &topic.to_topic_file()).inspect_err(|_| {
            // Try to restore the previous topic file. If that also fails, the next open finds either the old or the new
            // settings.
            let _ = self.layout.write_topic_file(name, &previous.to_topic_file());
        })?;
        for partition in &topic.partitions {
            partition.alter_config(&topic.config);
        }
        self.update_topic_map(&topic.name, Some(&topic));
        drop((materialization, admin));
        Ok(topic)
    }

    /// Adds partitions to a topic until it has `count`. They are durable when this returns.
    pub(crate) fn create_partitions(&self, name: &str, count: i32) -> Result<Arc<Topic>> {
        let mut admin = self.lock_admin()?;
        let previous = self.get(name)?;
        let file = previous.to_topic_file();
        check_partition_count(count, file.partitions + 1)?;
        let added = file.partitions..count;
        let leftovers = self.layout.find_partially_created_partition_dirs(name, added.clone(), Some(file.id))?;
        let create = || {
            if !leftovers.is_empty() {
                self.layout.write_topic_file(name, &file)?; // a failed attempt may have left a topic file that includes them
                self.layout.remove_dirs(&leftovers)?;
            }
            let topic = previous.with_added_partitions(self.layout.create_partitions(&previous.name, &file, added)?);
            self.layout.write_topic_file(name, &topic.to_topic_file())?;
            Ok(Arc::new(topic))
        };
        let topic = create().inspect_err(|_: &Error| {
            if self.layout.roll_back_added_partitions(name, &file, count).is_err() {
                admin.stray_partition_dirs.entry(name.to_owned()).or_default().extend(file.partitions..count);
            }
        })?;
        self.update_topic_map(&topic.name, Some(&topic));
        drop(admin);
        self.topic_change_waiters().wake_all();
        Ok(topic)
    }

    /// Deletes a topic. On success, the deletion is durable and the name can be reused. If `id` is given, it must match
    /// the topic's id.
    ///
    /// `delete_topic_state` removes the state that other layers store for the topic. It must finish before it returns, and
    /// may be called repeatedly for the same topic.
    ///
    /// After an error, the topic is either unchanged, or deleted with some files or state left. In the second case, its
    /// name stays reserved until another call or the next open completes the deletion. If the topic file can be neither
    /// written nor restored, the outcome is unknown, and the topic's partitions reject appends.
    pub(crate) fn delete(
        &self,
        name: &str,
        id: Option<Uuid>,
        delete_topic_state: &dyn Fn(&str) -> Result<()>,
    ) -> Result<()> {
        let mut admin = self.lock_admin()?;
        if id.is_some() && id != Some(self.get(name)?.id()) {
            return Err(Error::unknown_topic(name));
        }
        if admin.deletions.contains_key(name) {
            return self.finish_deletion(&mut admin, name, &delete_topic_state).map(drop);
        }
        let topic = self.get(name)?;
        self.check_no_logs_beyond_partition_count(
            &topic,
            admin.stray_partition_dirs.entry(name.to_owned()).or_default(),
        )?;
        self.mark_deleted(&topic)?;
        self.on_demand_creation.lock().reserve_name(name);
        self.update_topic_map(&topic.name, None);
        for partition in &topic.partitions {
            partition.delete();
        }
        self.flusher().drop_requests_of_deleted_partitions();
        self.compaction.forget_topic(&topic.name);
        let file = TopicFile { state: TopicState::Deleting, ..topic.to_topic_file() };
        admin.deletions.insert(name.to_owned(), PendingDeletion { file, error: None });
        let outcome = self.finish_deletion(&mut admin, name, &delete_topic_state);
        drop(admin);
        self.topic_change_waiters().wake_all();
        for partition in &topic.partitions {
            partition.wake_all();
        }
        outcome.map(drop)
    }

    /// Returns whether the topic with this id is deleted, and its cleanup is unfinished.
    pub(crate) fn is_being_deleted(&self, id: Uuid) -> bool {
        self.admin.lock().deletions.values().any(|deletion| deletion.file.id == id)
    }

    /// Completes a [deletion](Self::delete) that has failed after it took effect. Returns whether there was one.
    pub(crate) fn resume_deletion(&self, name: &str, delete_topic_state: impl Fn(&str) -> Result<()>) -> Result<bool> {
        let mut admin = self.lock_admin()?;
        if !admin.deletions.contains_key(name) {
            return Ok(false);
        }
        self.finish_deletion(&mut admin, name, &delete_topic_state).map(|_| true)
    }

    /// Fails if a directory `<topic>-<n>` contains a log although the topic has no partition `n`. Deleting the topic
    /// would leave that log without a topic file, and the next open would import it as a new topic.
    fn check_no_logs_beyond_partition_count(&self, topic: &Topic, strays: &mut SortedSet<i32>) -> Result<()> {
        let file = topic.to_topic_file();
        self.layout.find_stray_partition_dirs(&topic.name, &file, strays)?;
        let logs = self.layout.logs_beyond_partition_count(&topic.name, &file, strays)?;
        if logs.is_empty() {
            return Ok(());
        }
        let names = logs.join(", ");
        let reason = format!(
            "cannot delete topic {}: it has {} partitions, but further log directories have its name: {names}; \
             move them out of the data directory first",
            topic.name,
            topic.partition_count()
        );
        Err(Error::illegal_state(reason))
    }

    /// Commits the deletion by writing the topic file with state `deleting`.
    fn mark_deleted(&self, topic: &Topic) -> Result<()> {
        let live = topic.to_topic_file();
        let deleting = TopicFile { state: TopicState::Deleting, ..live.clone() };
        self.layout.write_topic_file(&topic.name, &deleting).inspect_err(|_| {
            let stored = self.layout.read_topic_file(&topic.name);
            let is_unchanged = stored.is_ok_and(|(file, _)| file.state == TopicState::Live);
            if !is_unchanged && self.layout.write_topic_file(&topic.name, &live).is_err() {
                // The topic file could be neither marked as `deleting` nor restored, so the next open may delete the
                // topic. Fail its partitions, so that they acknowledge no more appends.
                let reason =
                    "the deletion of the topic failed with a disk error, and may or may not have taken effect: \
                     delete it again, or reopen the broker";
                for partition in &topic.partitions {
                    partition.fail(reason);
                }
            }
        })
    }

    /// Cleans up after a topic whose topic file is already marked as `deleting`, and makes its name available again.
    /// Returns the names of the removed partition directories.
    fn finish_deletion(
        &self,
        admin: &mut TopicAdminState,
        name: &str,
        delete_state: &dyn Fn(&str) -> Result<()>,
    ) -> Result<Vec<String>> {
        let Some(deletion) = admin.deletions.get_mut(name) else { return Ok(Vec::new()) };
        self.on_demand_creation.lock().reserve_name(name); // also covers a deletion that the open resumes
        let strays = admin.stray_partition_dirs.entry(name.to_owned()).or_default();
        let finished = self.layout.rename_deleted_partitions(name, &deletion.file, strays).and_then(|cleared| {
            // Delete the topic's committed offsets and other state before removing the topic file. After a crash, only
            // the topic file tells the next open that this cleanup is unfinished.
            delete_state(name)?;
            self.layout.remove_topic_file(name)?;
            Ok(cleared)
        });
        let cleared = finished.inspect_err(|error| deletion.error = Some(error.clone()))?;
        admin.deletions.remove(name);
        self.on_demand_creation.lock().release_name(name);
        if strays.is_empty() {
            admin.stray_partition_dirs.remove(name);
        }
        for dir in cleared.iter().filter_map(|(_, dir)| dir.as_ref()) {
            if let Err(error) = self.layout.remove_dir_paced(dir) {
                tracing::warn!("cannot remove {} ({error}); it uses disk space until the next open", dir.display());
            }
        }
        Ok(cleared.into_iter().map(|(previous, _)| previous).collect())
    }

    /// Completes the deletions that the previous process left unfinished, and adds the results to `report`.
    /// Returns the names of their topics.
    pub(crate) fn finish_pending_deletions(
        &self,
        delete_state: impl Fn(&str) -> Result<()>,
        report: &mut RecoveryReport,
    ) -> Vec<String> {
        let mut admin = self.admin.lock();
        let names: Vec<_> = admin.deletions.keys().map(ToString::to_string).collect();
        for name in &names {
            match self.finish_deletion(&mut admin, name, &delete_state) {
                Ok(removed) => report.removed.extend(removed),
                Err(error) => report.failed.push(error),
            }
        }
        names
    }

    /// Takes the lock that serializes topic changes and cuts. Fails with `Closed` after shutdown.
    pub(super) fn lock_admin(&self) -> Result<impl std::ops::DerefMut<Target = TopicAdminState> + '_> {
        let admin = self.pacer().lock_hurrying(|| self.admin.try_lock(), || self.admin.lock());
        if admin.closed { Err(Error::closed()) } else { Ok(admin) }
    }
}

pub(super) fn check_partition_count(count: i32, min: i32) -> Result<()> {
    let is_valid = (min..=MAX_PARTITIONS).contains(&count);
    if is_valid { Ok(()) } else { Err(Error::new(ErrorKind::InvalidPartitions { requested: count })) }
}

fn validate_new_topic(name: &str, partitions: i32, config: &TopicConfig) -> Result<()> {
    check_topic_name(name)?;
    check_partition_count(partitions, 1)?;
    check_settings(config)
}

/// Makes the present and future jobs of a queue durable, before its topic file says `fsync`. An open would not record that a power cut
/// has lost jobs of such a queue, so they could count as done. After an error, its logs can sync each job until they are reopened.
fn sync_all_jobs(queue: &Topic) -> Result<()> {
    if queue.config().get_durability() == Durability::Fsync {
        return Ok(());
    }
    let config = Arc::new(queue.config().clone().durability(Durability::Fsync));
    for partition in queue.loaded_partitions()? {
        partition.alter_config(&config);
        partition.sync_to_under_lock(partition.log()?.log_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::task::{Wake, Waker};

    use super::*;
    use crate::broker::Broker;
    use crate::sync::{AtomicUsize, Ordering};
    use crate::wait::Waiter;

    /// A waker that runs its task inline. The task creates and deletes a topic.
    struct InlineTask {
        topics: Arc<Topics>,
        runs: AtomicUsize,
    }

    impl Wake for InlineTask {
        fn wake(self: Arc<Self>) {
            let is_unlocked = self.topics.admin.try_lock().is_some();
            assert!(is_unlocked && self.topics.on_demand_creation.try_lock().is_some(), "the task would deadlock");
            self.topics.create("inline", 1, TopicConfig::new()).unwrap();
            self.topics.delete("inline", None, &|_| Ok(())).unwrap();
            self.runs.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn waker_of_topic_change_can_change_topics_inline() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let topics = &broker.engine().topics;
        let changes: [fn(&Topics) -> Result<()>; 5] = [
            |topics| topics.create("t", 1, TopicConfig::new()).map(drop),
            |topics| topics.alter("t", TopicConfig::new()).map(drop),
            |topics| topics.create_partitions("t", 2).map(drop),
            |topics| topics.delete("t", None, &|_| Ok(())),
            |topics| topics.get_or_create_on_demand("dlq.t", 1, Some(0), TopicConfig::new()).map(drop),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let task = Arc::new(InlineTask { topics: Arc::clone(topics), runs: AtomicUsize::new(0) });
            let waiter = Arc::<Waiter>::default();
            topics.topic_change_waiters().add_without_target(&waiter);
            assert!(!waiter.poll(&Waker::from(Arc::clone(&task))));
            change(topics).unwrap();
            assert_eq!(task.runs.load(Ordering::SeqCst), 1, "change {number}");
        }
    }

    /// Checks that the locks of topic changes are free when it is woken.
    struct LockProbe {
        topics: Arc<Topics>,
        were_free: std::sync::OnceLock<bool>,
    }

    impl Wake for LockProbe {
        fn wake(self: Arc<Self>) {
            let is_free = self.topics.admin.try_lock().is_some();
            self.were_free.set(is_free && self.topics.on_demand_creation.try_lock().is_some()).unwrap();
        }
    }

    #[test]
    fn no_waker_runs_under_the_locks_of_topic_changes() {
        use crate::sys::{Fault, OperationKind, SimulatedDisk};

        let changes: [fn(&Topics, &SimulatedDisk, &Waiter); 3] = [
            // Neither the new topic file nor the restored one becomes durable, so the deletion fails the partition.
            |topics, disk, _| {
                disk.fail(Fault::of(OperationKind::SyncDir).for_ever());
                topics.delete("t", None, &|_| Ok(())).unwrap_err();
            },
            // Higher layers wake their waiters when they delete a topic's state.
            |topics, _, waiter| {
                let delete_state = |_: &str| {
                    waiter.wake();
                    Ok(())
                };
                topics.delete("t", None, &delete_state).unwrap();
            },
            |topics, _, waiter| {
                let (admin, creation) = (topics.admin.lock(), topics.on_demand_creation.lock());
                waiter.wake();
                drop(admin);
                drop(creation);
            },
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let broker = disk.open_broker(dir.path(), crate::config::BrokerConfig::new()).unwrap();
            let topics = &broker.engine().topics;
            let topic = topics.create("t", 1, TopicConfig::new()).unwrap();
            let probe = Arc::new(LockProbe { topics: Arc::clone(topics), were_free: std::sync::OnceLock::new() });
            let waiter = Arc::<Waiter>::default();
            topic.partitions[0].waiters().add_without_target(&waiter);
            assert!(!waiter.poll(&Waker::from(Arc::clone(&probe))));
            change(topics, &disk, &waiter);
            assert_eq!(probe.were_free.get(), Some(&true), "change {number}");
        }
    }
}
