//! The interface between the cluster consumer and a Kafka client library.

use crate::client_types::{ClusterGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::topic::TopicDescription;
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::{Deadlines, OneShot};

/// The operations that a consumer needs from a Kafka client library. No method blocks for longer than the cluster takes
/// to respond.
pub(crate) trait ConsumerTransport: Send + Sync {
    /// Joins the group, or updates the subscription.
    fn subscribe(&self, topics: &[Arc<str>]) -> Result<()>;

    /// Leaves the group, and stops fetching.
    fn unsubscribe(&self) -> Result<()>;

    /// Shuts the consumer down, even if other references to it remain.
    fn shut_down(&self);

    /// Makes the client library fetch each partition in `all_positions` from the given offset. `changed_positions`
    /// lists those of the partitions that are newly assigned or have a new position. If `is_group_assignment` is set,
    /// the call also acknowledges the assignment that the group sent.
    fn assign_and_fetch_from(
        &self,
        all_positions: &[(TopicPartition, Offset)],
        changed_positions: &[(TopicPartition, Offset)],
        is_group_assignment: bool,
    ) -> Result<()>;

    /// Acknowledges that the group has revoked these partitions.
    fn acknowledge_revocation(&self, partitions: &[TopicPartition]) -> Result<()>;

    /// Returns a pending rebalance event, which must be handled before more records are read.
    fn pending_rebalance(&self) -> Option<ClientEvent>;

    /// Pauses or resumes partitions.
    fn pause(&self, partitions: &[TopicPartition], is_paused: bool) -> Result<()>;

    /// Takes the next record or event from the client library without blocking. A record is passed to the `on_record`
    /// callback instead of being returned.
    fn poll_record_or_event(&self, on_record: &mut dyn FnMut(ReceivedRecord<'_>)) -> ClientEvent;

    /// Returns the client library's current group metadata.
    fn group_metadata(&self) -> ClusterGroupMetadata;

    /// Returns the group's committed offsets, in the order of `partitions`.
    fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>>;

    /// Queues a commit. Commits are sent in order. A commit fails without being sent if `is_valid` returns `false` when
    /// it reaches the front of the queue. The result of `late_offsets` is committed together with `offsets`.
    ///
    /// # Errors
    ///
    /// The offsets are invalid and can never be committed.
    fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        late_offsets: Option<LateOffsets>,
        is_valid: CommitValidityCheck,
    ) -> Result<Arc<OneShot<Result<()>>>>;

    /// Returns, for each partition, the offset of the first record at or after the timestamp. [`EARLIEST_TIMESTAMP`] and [`LATEST_TIMESTAMP`]
    /// are special timestamps.
    fn list_offsets(&self, times: &[(TopicPartition, Timestamp)]) -> Result<Vec<Option<Offset>>>;

    /// Returns the timestamp of the first record at or after `offset`.
    fn record_timestamp_at(&self, partition: &TopicPartition, offset: Offset) -> Result<Timestamp>;

    /// Returns false if `offsets` has only markers, gaps and aborted records.
    fn may_have_records(&self, partition: &TopicPartition, offsets: std::ops::Range<Offset>) -> Result<bool>;

    /// Reads the batch at an offset, and returns its error if it is corrupt.
    fn check_readable(&self, partition: &TopicPartition, offset: Offset) -> Result<Option<Error>>;

    /// Returns a topic's partition count, or `None` if the topic does not exist.
    fn partition_count(&self, topic: &str) -> Result<Option<i32>>;

    fn topic_names(&self) -> Result<Vec<Arc<str>>>;

    fn topics(&self) -> Result<Vec<TopicDescription>>;

    /// Runs `task` on this consumer's lookup thread, after the tasks that are already queued.
    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>);

    /// Drops this reference on another thread, because the last one blocks until the consumer has left its group. The
    /// result completes afterward.
    fn drop_in_background(self: Arc<Self>) -> Arc<OneShot<()>>;

    fn deadlines(&self) -> &Deadlines;

    fn schemas(&self) -> Arc<dyn Schemas>;

    /// Fails if the `Cluster` handle has been closed.
    fn check_open(&self) -> Result<()>;
}

/// A check of whether the consumer still owns the partitions of a queued commit.
pub(crate) type CommitValidityCheck = Box<dyn Fn() -> bool + Send>;

/// A function that blocks until the positions of pending seeks are known, and returns them.
pub(crate) type LateOffsets = Box<dyn FnOnce() -> Vec<(TopicPartition, Offset)> + Send>;

/// A record received from the cluster.
pub(crate) struct ReceivedRecord<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    pub(crate) offset: Offset,
    pub(crate) timestamp: Timestamp,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    /// `None` if the headers cannot be decoded.
    pub(crate) headers: Option<Vec<ReceivedHeader<'a>>>,
}

/// The name and value of a received header.
pub(crate) type ReceivedHeader<'a> = (&'a str, Option<&'a [u8]>);

/// The result of [polling](ConsumerTransport::poll_record_or_event) the client library.
pub(crate) enum ClientEvent {
    Nothing,
    Record,
    /// The group assigned these partitions. The consumer must acknowledge that by [fetching](ConsumerTransport::assign_and_fetch_from) them.
    Assigned(Vec<TopicPartition>),
    /// The group is revoking these partitions. The `bool` is `true` if they are already lost to other members.
    Revoked(Vec<TopicPartition>, bool),
    /// The rebalance listener has handled the revocation of these partitions, but the revocation has not been
    /// acknowledged to the group yet. This event is created by the consumer, never by the client library.
    Released(Vec<TopicPartition>),
    /// A partition's fetch position is out of range.
    OutOfRange,
    /// A batch cannot be read, and the client library does not say in which partition. The library may have skipped the
    /// batch.
    Unreadable(Error),
    Failed(Error),
    /// A fatal error. The client library cannot be used any more.
    Fatal(Error),
}

/// The special timestamps that make [`ConsumerTransport::list_offsets`] return the log start and the log end.
pub(super) const EARLIEST_TIMESTAMP: Timestamp = -2;
pub(super) const LATEST_TIMESTAMP: Timestamp = -1;
