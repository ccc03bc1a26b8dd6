//! Reading a data directory that another process may have open.

use std::path::Path;

use super::admin::groups::OffsetReset;
use super::admin::share_groups::add_overdue_records_to_backlog;
use super::append_watch::OwnerWatch;
use super::idle_readers::IdleReaders;
use crate::clock::SystemClock;
use crate::config::BrokerConfig;
use crate::error::{ErrorKind, Result};
use crate::group::{GroupDescription, GroupListing, GroupsSnapshot};
use crate::jobs::subtract_cancelled_jobs;
use crate::log::JournalContext;
use crate::schedule::read_overdue_counts;
use crate::share::{ShareGroupDescription, describe_all_stored_groups, describe_stored_group};
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, OpenFiles, RealDisk};
use crate::topic::{DirectoryLayout, FetchLimits, JournaledEnds, Partition, TopicDescription, list_data_directory};
use crate::types::{Offset, TopicPartition};

/// Read-only access to a data directory, even while a broker in this or another process has it open.
///
/// It takes no lock, writes nothing, and does not block the *owner*, the broker that has the directory open. Each call sees the
/// directory's current state, including new records, segments and topics, and deletions. A record is visible when its whole batch
/// is in the file. In a topic with durability `fsync`, the record is synced first, so a power loss cannot lose a record that you
/// have seen.
///
/// It performs no recovery. After a crash of the owner, it reads up to the first incomplete batch and reports any data after that
/// as corrupt. After a power cut, it refuses a partition whose newest records are only in the
/// [journal](crate::manual::engine#the-journal), until a broker or [`repair`](crate::repair) has replayed them. Until a
/// broker has opened the directory, the last committed transactions can also appear open in some of their partitions. It knows only the stored state of [groups](ReadOnlyBroker::groups).
///
/// It can also read the directory of a Kafka broker. Do not [repair](crate::repair) a directory while a `ReadOnlyBroker` has it
/// open.
///
/// ```
/// use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition};
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// let broker = Broker::open(dir)?;
/// broker.create_topic("orders", 1, TopicConfig::new())?;
/// let producer = broker.producer(ProducerConfig::new())?;
///
/// let reader = ReadOnlyBroker::open(dir)?; // usually in another process
/// let orders = reader.partition(&TopicPartition::new("orders", 0))?;
/// assert_eq!(orders.high_watermark()?, 0);
/// producer.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
/// let records = orders.fetch(0, &FetchOptions::new())?.decode(true)?;
/// assert_eq!(records.len(), 1);
/// # broker.close()
/// # }
/// ```
#[derive(Debug)]
pub struct ReadOnlyBroker {
    layout: DirectoryLayout,
    idle_readers: Arc<IdleReaders>,
}

impl ReadOnlyBroker {
    /// Opens a data directory for reading.
    ///
    /// # Errors
    ///
    /// [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory) if the directory contains something else, or an error of the
    /// operating system, for example if the directory is missing.
    pub fn open(directory: impl AsRef<Path>) -> Result<Self> {
        ReadOnlyBroker::open_with(directory, BrokerConfig::new())
    }

    /// Opens a data directory like [`open`](ReadOnlyBroker::open), with the given settings.
    ///
    /// Only the settings for reading apply: [`read_mode`](BrokerConfig::read_mode),
    /// [`fetch_max_bytes`](BrokerConfig::fetch_max_bytes), [`fetch_cross_segments`](BrokerConfig::fetch_cross_segments),
    /// [`max_mapped_segments`](BrokerConfig::max_mapped_segments) and [`max_open_files`](BrokerConfig::max_open_files). They are
    /// independent of the owner's settings.
    ///
    /// # Errors
    ///
    /// The errors of [`open`](ReadOnlyBroker::open), and [`InvalidConfig`](crate::ErrorKind::InvalidConfig).
    pub fn open_with(directory: impl AsRef<Path>, config: BrokerConfig) -> Result<Self> {
        let disk = Arc::new(RealDisk::with_read_mode(config.get_read_mode()));
        ReadOnlyBroker::open_on(disk, directory.as_ref(), &config)
    }

    pub(crate) fn open_on(disk: Arc<dyn Disk>, path: &Path, config: &BrokerConfig) -> Result<Self> {
        config.check()?;
        let path = std::path::absolute(path).context("resolve the path of the data directory", path)?;
        list_data_directory(&*disk, &path)?;
        let handles_max = OpenFiles::handles_max(config.get_max_open_files(), config.get_read_mode());
        let open_files = OpenFiles::with_mode(config.get_read_mode(), handles_max, config.get_max_mapped_segments());
        let journaled_ends = Arc::new(JournaledEnds::read(&disk, &path)?);
        let journal = JournalContext::disabled(&disk, &path, open_files);
        let limits = FetchLimits { append_watch: Some(Box::new(OwnerWatch::new(&path))), ..FetchLimits::new(config) };
        let layout =
            DirectoryLayout { journaled_ends, ..DirectoryLayout::new(journal, 1, Arc::new(SystemClock), limits) };
        Ok(ReadOnlyBroker { layout, idle_readers: Arc::default() })
    }

    pub(crate) fn layout(&self) -> &DirectoryLayout {
        &self.layout
    }

    /// Describes all current topics, including internal ones, sorted by name.
    ///
    /// # Errors
    ///
    /// The error from reading a topic's settings.
    pub fn topics(&self) -> Result<Vec<TopicDescription>> {
        self.layout.describe_all_topics()
    }

    /// Returns the names of all current topics, including topics whose settings cannot be read.
    ///
    /// # Errors
    ///
    /// An error of the operating system.
    #[doc(hidden)]
    pub fn topic_names(&self) -> Result<Vec<String>> {
        self.layout.topic_names()
    }

    /// Describes one topic.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), or the error from reading the topic's settings.
    pub fn topic(&self, name: &str) -> Result<TopicDescription> {
        self.layout.describe(name)
    }

    /// Returns a partition for reading by offset. Keep the result, because each call opens the files again.
    ///
    /// The partition sees the records that the owner appends later. Its calls fail with `UnknownTopicOrPartition` after the topic
    /// is deleted. Calls that would change it fail with [`IllegalState`](crate::ErrorKind::IllegalState). While it is idle, a
    /// background thread closes the segments that the owner deletes.
    ///
    /// A partition of `__consumer_offsets` that no group has used yet is empty, and the returned object stays empty. Call this
    /// method again to see its later records.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), or an error of the operating system.
    pub fn partition(&self, partition: &TopicPartition) -> Result<Arc<Partition>> {
        self.layout.open_read_only(partition).inspect(|partition| self.idle_readers.add(partition))
    }

    /// Lists all stored groups, sorted by id. Share groups are included, with the `protocol_type` `share`.
    ///
    /// The call reads the whole topic `__consumer_offsets`. Its time and memory grow with the number of groups and commits.
    ///
    /// Only the owner knows which members are alive. Members are stored when the group has assigned its partitions. If their
    /// process is killed, they stay stored until the directory is opened again. The members of share groups are not stored, and
    /// the state of such a group is [`Unknown`](crate::GroupState::Unknown).
    ///
    /// ```
    /// use thalweg::{Broker, ConsumerConfig, ReadOnlyBroker, TopicConfig, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let dir = dir.path();
    /// let broker = Broker::open(dir)?;
    /// broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.commit_sync_offsets(&[(TopicPartition::new("orders", 0), 0.into())])?;
    ///
    /// let reader = ReadOnlyBroker::open(dir)?; // usually in another process
    /// for listing in reader.groups()? {
    ///     let group = reader.group(&listing.group)?;
    ///     println!("{group}");
    ///     assert_eq!(group.offsets[0].lag(), Some(0));
    /// }
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord), with partition and offset, if part of the topic is corrupt. Groups
    ///   could be missing from the list in that case.
    /// - An error of the operating system.
    pub fn groups(&self) -> Result<Vec<GroupListing>> {
        Ok(GroupsSnapshot::read_all(&self.layout)?.list())
    }

    /// Describes the stored state of a group: its members, committed offsets, and lag in offsets. The result implements
    /// `Display`.
    ///
    /// The members may be out of date, as [`groups`](ReadOnlyBroker::groups) explains. `deleted_unread` is 0, because only the
    /// owner counts it. The offsets of a transaction count from its marker on, which after a crash the next broker may have to write.
    /// While a marker is missing, the call fails if `__transaction_state` cannot be opened.
    ///
    /// The call reads one partition of `__consumer_offsets`. It also scans the last segment of each of the group's partitions to
    /// find its end.
    ///
    /// # Errors
    ///
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group does not exist.
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord), with partition and offset, if the group's records or others stored
    ///   with them are corrupt.
    /// - An error of the operating system.
    pub fn group(&self, group: &str) -> Result<GroupDescription> {
        GroupsSnapshot::read_one(&self.layout, group)?.with_known_offsets()?.describe(group)
    }

    /// Describes all groups except share groups, like [`group`](ReadOnlyBroker::group). The stored state is read only once.
    ///
    /// # Errors
    ///
    /// The same as [`groups`](ReadOnlyBroker::groups).
    #[doc(hidden)]
    pub fn describe_groups(&self) -> Result<Vec<GroupDescription>> {
        Ok(GroupsSnapshot::read_all(&self.layout)?.with_known_offsets()?.describe_all())
    }

    /// Describes all share groups, like [`share_group`](ReadOnlyBroker::share_group). The stored state is read only once.
    ///
    /// # Errors
    ///
    /// The errors of [`share_group`](ReadOnlyBroker::share_group), if the state of any group is corrupt.
    #[doc(hidden)]
    pub fn describe_share_groups(&self) -> Result<Vec<ShareGroupDescription>> {
        let overdue = read_overdue_counts(&self.layout)?;
        let groups = describe_all_stored_groups(&self.layout)?.into_iter();
        let mut groups: Vec<_> = groups.map(|group| add_overdue_records_to_backlog(group, &overdue)).collect();
        subtract_cancelled_jobs(&self.layout, &mut groups);
        Ok(groups)
    }

    /// Returns the offsets that [`Broker::reset_group_offsets`](crate::Broker::reset_group_offsets) would set, based on the
    /// stored state.
    ///
    /// # Errors
    ///
    /// The errors of [`Broker::plan_group_offsets`](crate::Broker::plan_group_offsets) and of [`group`](ReadOnlyBroker::group).
    pub fn plan_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let known = match self.group(group) {
            Ok(group) => group.offsets,
            Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };
        let plan = |name: &TopicPartition| {
            let offset =
                known.binary_search_by(|offset| offset.partition.cmp(name)).ok().and_then(|index| known.get(index));
            let current = offset.and_then(|offset| Some(offset.committed.as_ref()?.offset()));
            Ok((name.clone(), to.resolve(&*self.partition(name)?, current, self.layout.clock.now())?))
        };
        partitions.iter().map(plan).collect()
    }

    /// Describes the stored progress of a share group, such as the group of a [`Queue`](crate::queue::Queue). The result
    /// implements `Display`.
    ///
    /// `in_hand` counts the records whose delivery has started but not ended. If the owner was killed, no worker holds these
    /// records, and they will be redelivered. In a directory written by a Kafka broker, it also counts released records. A record
    /// that waits for another one with the same key counts as free.
    ///
    /// The description has no members. Counters that start when the broker opens, such as `accepted` and `lost`, are 0 or `None`.
    /// `is_held_up` is false.
    ///
    /// The call reads the whole topic `__share_group_state`.
    ///
    /// # Errors
    ///
    /// - [`GroupIdNotFound`](crate::ErrorKind::GroupIdNotFound) if the group does not exist or is not a share group.
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord), with partition and offset, if the group's stored state is corrupt.
    /// - An error of the operating system.
    pub fn share_group(&self, group: &str) -> Result<ShareGroupDescription> {
        let overdue = read_overdue_counts(&self.layout)?;
        let mut group = add_overdue_records_to_backlog(describe_stored_group(&self.layout, group)?, &overdue);
        subtract_cancelled_jobs(&self.layout, std::slice::from_mut(&mut group));
        Ok(group)
    }
}
