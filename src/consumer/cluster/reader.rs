//! What a consumer needs of a cluster.

use crate::client::{ClusterMember, OffsetAndMetadata};
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::topic::TopicDescription;
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::{Deadlines, Outcome};

/// Talks to the cluster. Nothing here waits for longer than the cluster's answer.
pub(crate) trait Reader: Send + Sync {
    /// Joins the group, or tells it what is wanted now.
    fn subscribe(&self, topics: &[Arc<str>]) -> Result<()>;

    /// Leaves the group, and reads nothing.
    fn unsubscribe(&self) -> Result<()>;

    /// Wants nothing any more, also if somebody else still has the reader.
    fn end(&self);

    /// Reads `all` these partitions from these offsets on. Those that are `new`, or were moved, are among them. For a group that is
    /// the answer to partitions that it gave.
    fn read(&self, all: &[(TopicPartition, Offset)], new: &[(TopicPartition, Offset)], is_by_group: bool)
    -> Result<()>;

    /// The answer to a group that wants these partitions back.
    fn give_back(&self, partitions: &[TopicPartition]) -> Result<()>;

    /// A rebalance that has to be seen to before anything is read.
    fn event(&self) -> Option<Taken>;

    /// Has partitions give no records, or give some again.
    fn pause(&self, partitions: &[TopicPartition], pauses: bool) -> Result<()>;

    /// What has come, if anything has.
    fn take(&self, record: &mut dyn FnMut(Received<'_>)) -> Taken;

    /// What it is in its group now.
    fn member(&self) -> ClusterMember;

    /// What the group has committed.
    fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>>;

    /// Commits, in the order of the calls, unless `is_valid` says otherwise by then.
    ///
    /// # Errors
    ///
    /// What can never be committed.
    fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        is_valid: StillValid,
    ) -> Result<Arc<Outcome<Result<()>>>>;

    /// The first record with this time or a later one; [`BEGINNING`] and [`END`] are times, too.
    fn find(&self, times: &[(TopicPartition, Timestamp)]) -> Result<Vec<Option<Offset>>>;

    /// The time of the record at an offset, or behind it.
    fn timestamp(&self, partition: &TopicPartition, offset: Offset) -> Result<Timestamp>;

    /// Reads the batch at an offset, and returns its error if it is corrupt.
    fn check_readable(&self, partition: &TopicPartition, offset: Offset) -> Result<Option<Error>>;

    /// Number of partitions; `None` if there is no such topic.
    fn partitions(&self, topic: &str) -> Result<Option<i32>>;

    fn topic_names(&self) -> Result<Vec<Arc<str>>>;

    fn topics(&self) -> Result<Vec<TopicDescription>>;

    fn deadlines(&self) -> &Deadlines;

    fn schemas(&self) -> Arc<dyn Schemas>;

    /// Fails once the cluster's object is closed.
    fn check_open(&self) -> Result<()>;
}

/// Whether the partitions of a commit are still the consumer's.
pub(crate) type StillValid = Box<dyn Fn() -> bool + Send>;

/// A record of the cluster.
pub(crate) struct Received<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    pub(crate) offset: Offset,
    pub(crate) timestamp: Timestamp,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    /// `None` if they cannot be read.
    pub(crate) headers: Option<Vec<ReceivedHeader<'a>>>,
}

/// Name and value.
pub(crate) type ReceivedHeader<'a> = (&'a str, Option<&'a [u8]>);

/// What a [look](Reader::take) has brought.
pub(crate) enum Taken {
    Nothing,
    Record,
    /// The group gives these partitions to the consumer, which has to [read](Reader::read) them.
    Assigned(Vec<TopicPartition>),
    /// The group wants them back, or has given them away; then they are lost.
    Revoked(Vec<TopicPartition>, bool),
    /// Not from the reader: the application has given revoked partitions up, and the group is yet to be told.
    Released(Vec<TopicPartition>),
    /// A partition was to be read at an offset that it does not have.
    OutOfRange,
    /// Some partition continues with a batch that cannot be read. The reader may have skipped it.
    Unreadable(Error),
    Failed(Error),
    /// Nothing works any more.
    Ended(Error),
}

/// Asks [`Reader::find`] for the first record, and for the end.
pub(super) const BEGINNING: Timestamp = -2;
pub(super) const END: Timestamp = -1;
