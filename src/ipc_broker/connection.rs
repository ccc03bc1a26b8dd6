//! The handle through which another process uses a running broker.

use std::path::Path;
use std::time::Duration;

use super::admin_calls::*;
use crate::broker::{Broker, BrokerStats, ClientSchemas, Compacted, Engine, OffsetReset};
use crate::client_types::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::{ConnectionConfig, ProducerConfig, TopicConfig};
use crate::error::{ErrorKind, Result};
use crate::group::{GroupDescription, GroupListing};
use crate::ipc::{Client, Properties, Run, to_owned_properties};
use crate::producer::Producer;
use crate::producer::calls::DescribeTopic;
use crate::queue::calls::DescribeShareGroup;
use crate::queue::{JobBrowser, Queue, QueueConfig};
use crate::schedule::ScheduledId;
use crate::serialization::Schemas;
use crate::share::{ShareGroupDescription, ShareRecordDescription};
use crate::sync::Arc;
use crate::topic::{BackupReport, TopicDescription, describe_or_create};
use crate::types::{Offset, TopicPartition};
use crate::wait::Waiter;

/// How often a process that waits for an owner tries to connect.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A connection to the process that has a data directory open, from [`Broker::connect`].
///
/// It gives the same producers and queues as a [`Broker`], and each method behaves like the broker's method of that name. If the
/// owner restarts, the connection is restored. [Other processes](crate::manual::processes) lists the differences.
///
/// ```
/// use thalweg::Broker;
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// let application = Broker::open(dir)?;
/// # if !dir.join("thalweg.sock").exists() { return Ok(()) } // this platform has no local socket
///
/// let connection = Broker::connect(dir)?; // usually in another process
/// connection.queue("mails")?.job("to: ann").push().wait()?;
/// connection.close()?;
///
/// assert_eq!(application.queue("mails")?.len()?, 1);
/// # application.close()
/// # }
/// ```
///
/// A program that should also work while no application runs can convert a broker of its own with [`From`].
///
/// # Errors
///
/// Every call, also of the producers and queues, can fail with two more errors:
///
/// - [`NotRunning`](ErrorKind::NotRunning) if the owner has not returned within the
///   [reconnect timeout](ConnectionConfig::reconnect_timeout). It is safe to repeat the call.
/// - [`ConnectionLost`](ErrorKind::ConnectionLost) if the call may or may not have taken effect.
///
/// # When a process ends
///
/// | event | effect |
/// |---|---|
/// | The owner restarts or is killed. | Clients reconnect. Their calls wait up to the reconnect timeout, one minute by default. A `take` with a shorter timeout returns `None`. |
/// | The owner is stopped, for example in a debugger. | Calls wait until it continues. A new connection fails after ten seconds. |
/// | A send, push or scheduled record has no response yet. | The client repeats it, and it is stored once. |
/// | A call that is not safe to repeat has no response yet, such as creating a topic, shifting offsets or a redrive. | It fails with `ConnectionLost`, and may have taken effect, also in part. A repeated redrive sends the letters of the interrupted one again. An interrupted backup is marked as incomplete. |
/// | A worker has jobs when the owner restarts or is killed. | Its handlers continue, and their results count. The next owner holds those jobs and their keys until the worker claims them, for up to ten seconds. No attempt is used. |
/// | The owner and the worker both crash, as in a power cut. | The jobs are delivered again after those ten seconds. That counts like a crash of the owner's own handlers. |
/// | A worker is killed, or is unresponsive for `local.socket.timeout.ms` (30 s). | Its jobs are delivered again at once. If it had only one, that has used an attempt. Otherwise none has, and [the culprit is found](crate::manual::engine#jobs-that-crash-the-process) by running them apart. |
/// | Such a worker comes back. | Its handlers are signalled. One that succeeds anyway finishes its job, but it may have run beside another delivery. |
/// | A worker closes its queue or connection. | Its jobs are delivered again, and no attempt is used. |
///
/// If the worker or the owner is of release 0.1.2, a restart of the owner signals the handlers and delivers their jobs again.
///
/// A record is recognized by a producer id and a sequence number in its batch. The owner remembers at least one id per
/// connection and partition, of about 200 bytes, for `producer.id.expiration.ms` (one day). Keep that above the reconnect timeout, and
/// reuse connections. If the pushing process itself is killed and pushes again, that is a new job, unless it has a
/// [unique key](crate::manual::jobs).
///
/// # Differences from the owner's process
///
/// - There are no consumers and no share consumers. For those, run the [server](crate::manual::server). A transaction therefore cannot commit offsets.
/// - A record in a transaction is synced before it is acknowledged. An open transaction continues after a restart of the owner.
/// - A push, or the end of a job, is in the log only once its acknowledgement has resolved. Dropping a producer, a queue or the
///   connection waits up to five seconds for those that are outstanding; `Connection::close` also reports their failure.
/// - `Producer::schedule_at` blocks until the record is durable. Other calls that return no future block for one round trip.
///   `JobBuilder::push` blocks while 1,024 pushes are unanswered.
/// - A send that meets a full disk or store fails with a retriable error. It waits neither for `delivery.timeout.ms` nor under
///   `store.full.policy=block`.
/// - `linger.ms` has no effect: records collect in a batch while eight batches of their partition are unanswered.
/// - A handler that exceeds the job timeout is signalled, but its job stays `running` until it returns.
/// - Producer callbacks run on the connection's thread. They cannot wait for the owner.
/// - A forked child must connect itself, and must not wait for its parent's acknowledgements.
///
/// # Who may connect
///
/// Root, the owner's user, the application's user and the user who owns the directory may connect. So may the directory's group, if it has write permission
/// when the owner starts and the directory has no ACL. The socket's mode enforces this, and the owner also checks each peer's credentials. Only root and the owner's
/// user can ask for a backup, because that writes elsewhere.
///
/// Containers can share the directory as a volume, with PID, user and mount namespaces of their own. An owner in a user namespace cannot
/// tell apart the users outside it, so for them the socket's mode alone decides. If an owner may not change the socket's user or group, it
/// admits the directory's through an ACL on the socket.
///
/// If the socket is deleted, the owner creates it again within a second, and open connections continue.
/// `local.socket.enable=false` turns the socket off. If it cannot be created, the broker
/// logs a warning and opens without it. On Windows, `connect` fails.
///
/// # Limits
///
/// | resource | limit |
/// |---|---|
/// | connections | `local.socket.max.connections`, 100; a waiting `ReadOnlyBroker` uses one too |
/// | a request, and so a record | `local.socket.request.max.bytes`, 8 MiB; and 200,000 list items |
/// | per connection | 30,000 waiting requests of 40 MiB in all, as many again of workers, 20,000 running jobs, 1,000 queue handles that work |
/// | a listing of jobs | 64 MiB |
///
/// For each connection, the owner has one thread, and up to four more during administrative calls. It buffers one request and 1 MiB of
/// responses, in addition to the calls in progress. Without connections, one thread checks the socket's file each second.
///
/// The protocol has a version, which client and owner negotiate. A client keeps working with owners of later releases.
#[derive(Debug)]
pub struct Connection(Owner);

#[derive(Debug)]
enum Owner {
    ThisProcess(Broker),
    OtherProcess(Arc<Client>),
}

/// The kind of process that has a data directory open, from [`Connection::owner_kind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OwnerKind {
    /// The application.
    Application,
    /// An application of release 0.1.2, which cannot tell a tool that it [wants the directory](Broker::is_wanted).
    OlderApplication,
    /// A tool that has [borrowed](Broker::borrow) the directory, because the application is not running.
    Tool,
}

/// The connection calls the broker directly, and closes it when it is closed or dropped.
impl From<Broker> for Connection {
    fn from(broker: Broker) -> Self {
        Connection(Owner::ThisProcess(broker))
    }
}

impl Connection {
    pub(crate) fn connect(directory: &Path, config: &ConnectionConfig) -> Result<Self> {
        let started = SystemClock.instant();
        loop {
            let (connected, now) = (Client::connect(directory, config.get_reconnect_timeout()), SystemClock.instant());
            match connected {
                Err(error) if error.is_retriable() && now.duration_since(started) < config.get_connect_timeout() => {
                    Waiter::default().wait_until(Some(now + CONNECT_RETRY_INTERVAL));
                }
                connected => return connected.map(|client| Connection(Owner::OtherProcess(client))),
            }
        }
    }

    /// Returns the broker if the connection was converted from one.
    pub fn broker(&self) -> Option<&Broker> {
        match &self.0 {
            Owner::ThisProcess(broker) => Some(broker),
            Owner::OtherProcess(_) => None,
        }
    }

    /// Returns the id of the process that has the directory open, or `None` while the connection is lost. It is the id
    /// within that process's own container, if it has one.
    pub fn owner_process_id(&self) -> Option<u32> {
        match &self.0 {
            Owner::ThisProcess(_) => Some(std::process::id()),
            Owner::OtherProcess(client) => client.session().map(|session| session.process_id),
        }
    }

    /// Asks whether the process that has the directory open is the application.
    pub fn owner_kind(&self) -> Result<OwnerKind> {
        match self.administer(IsBorrowed {}) {
            Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => {
                Ok(OwnerKind::OlderApplication)
            }
            is_borrowed => Ok(if is_borrowed? { OwnerKind::Tool } else { OwnerKind::Application }),
        }
    }

    /// See [`ReplicaWriter::stats`](crate::replica::ReplicaWriter::stats). Returns `None` if the owner writes no replica.
    #[doc(hidden)]
    pub fn replica_stats(&self) -> Result<Option<crate::replica::ReplicaStats>> {
        match self.administer(GetReplicaStats {}) {
            Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => Ok(None),
            stats => stats,
        }
    }

    /// See [`ReplicaWriter::flush`](crate::replica::ReplicaWriter::flush).
    pub fn flush_replica(&self, timeout: Duration) -> Result<()> {
        self.administer(FlushReplica { timeout })
    }

    /// See [`ReplicaWriter::take_over`](crate::replica::ReplicaWriter::take_over).
    pub fn take_over_replica(&self, timeout: Duration) -> Result<()> {
        self.administer(TakeOverReplica { timeout })
    }

    /// See [`Broker::producer`].
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.producer(config),
            Owner::OtherProcess(client) => Producer::for_client(client, config, None),
        }
    }

    /// See [`Broker::queue`].
    pub fn queue(&self, name: &str) -> Result<Queue> {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.queue(name),
            Owner::OtherProcess(client) => Queue::for_client(client, name, None),
        }
    }

    /// See [`Broker::queue_with`].
    pub fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.queue_with(name, config),
            Owner::OtherProcess(client) => match Queue::for_client(client, name, Some(config.clone())) {
                // An owner of release 0.1.3 or earlier has opened the queue, but cannot change single settings.
                Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => {
                    if let Some(wanted) = config.changed_topic_settings(name, self.topic(name)?.config()) {
                        self.alter_topic(name, wanted)?;
                    }
                    self.queue(name)
                }
                opened => opened,
            },
        }
    }

    /// See [`Broker::browse_jobs`].
    pub fn browse_jobs(&self) -> JobBrowser {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.browse_jobs(),
            Owner::OtherProcess(client) => JobBrowser::for_client(client),
        }
    }

    /// See [`Broker::schemas`].
    pub fn schemas(&self) -> Arc<dyn Schemas> {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.schemas(),
            Owner::OtherProcess(client) => Arc::new(ClientSchemas::new(client)),
        }
    }

    /// See [`Broker::topic`].
    pub fn topic(&self, name: &str) -> Result<TopicDescription> {
        self.call_engine(DescribeTopic { name: name.into() })
    }

    /// See [`Broker::topics`].
    pub fn topics(&self) -> Result<Vec<TopicDescription>> {
        self.administer(ListTopics {})
    }

    /// See [`Broker::create_topic`].
    pub fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        self.change_topics(CreateTopic { name: name.to_owned(), partitions, config: checked_properties(&config)? })
    }

    /// See [`Broker::create_topic_if_missing`].
    pub fn create_topic_if_missing(
        &self,
        name: &str,
        partitions: i32,
        config: TopicConfig,
    ) -> Result<TopicDescription> {
        describe_or_create(partitions, &config, &|| self.topic(name), &|config| {
            self.create_topic(name, partitions, config)
        })
    }

    /// See [`Broker::alter_topic`].
    pub fn alter_topic(&self, name: &str, config: TopicConfig) -> Result<TopicDescription> {
        let mut config = checked_properties(&config)?;
        config.push((KNOWS_RETENTION_GROUPS.to_owned(), String::new()));
        self.change_topics(AlterTopic { name: name.to_owned(), config })
    }

    /// See [`Broker::create_partitions`].
    pub fn create_partitions(&self, name: &str, count: i32) -> Result<TopicDescription> {
        self.change_topics(CreatePartitions { name: name.to_owned(), count })
    }

    /// See [`Broker::delete_topic`].
    pub fn delete_topic(&self, name: &str) -> Result<()> {
        self.change_topics(DeleteTopic { name: name.to_owned() })
    }

    /// See [`Broker::delete_queue`].
    pub fn delete_queue(&self, name: &str) -> Result<()> {
        self.change_topics(DeleteQueue { name: name.to_owned() })
    }

    /// See [`Partition::delete_records`](crate::Partition::delete_records).
    pub fn delete_records(&self, partition: &TopicPartition, before: Offset) -> Result<Offset> {
        self.administer(DeleteRecords { partition: partition.clone(), before })
    }

    /// Deletes records like [`delete_records`](Connection::delete_records), but does not mark the partition as a
    /// [spool](crate::manual::buffer). This is the call for an operator's tool.
    pub fn delete_records_once(&self, partition: &TopicPartition, before: Offset) -> Result<Offset> {
        match self.administer(DeleteRecordsOnce { partition: partition.clone(), before }) {
            // An owner that lacks the call marks no spools.
            Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => {
                self.delete_records(partition, before)
            }
            deleted => deleted,
        }
    }

    /// See [`Broker::groups`].
    pub fn groups(&self) -> Result<Vec<GroupListing>> {
        self.administer(ListGroups {})
    }

    /// See [`Broker::group`].
    pub fn group(&self, group: &str) -> Result<GroupDescription> {
        self.administer(DescribeGroup { group: group.to_owned() })
    }

    /// See [`Broker::plan_group_offsets`].
    pub fn plan_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        self.administer(PlanGroupOffsets { group: group.to_owned(), partitions: partitions.to_vec(), to })
    }

    /// See [`Broker::reset_group_offsets`].
    pub fn reset_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        self.administer(ResetGroupOffsets { group: group.to_owned(), partitions: partitions.to_vec(), to })
    }

    /// See [`Broker::alter_group_offsets`].
    pub fn alter_group_offsets(&self, group: &str, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.administer(AlterGroupOffsets { group: group.to_owned(), offsets: offsets.to_vec() })
    }

    /// See [`Broker::delete_group_offsets`].
    pub fn delete_group_offsets(&self, group: &str, partitions: &[TopicPartition]) -> Result<()> {
        self.administer(DeleteGroupOffsets { group: group.to_owned(), partitions: partitions.to_vec() })
    }

    /// See [`Broker::remove_group_members`].
    pub fn remove_group_members(&self, group: &str, instance_ids: Option<&[&str]>) -> Result<()> {
        let instance_ids = instance_ids.map(|ids| ids.iter().map(ToString::to_string).collect());
        self.administer(RemoveGroupMembers { group: group.to_owned(), instance_ids })
    }

    /// See [`Broker::delete_group`].
    pub fn delete_group(&self, group: &str) -> Result<()> {
        self.administer(DeleteGroup { group: group.to_owned() })
    }

    /// See [`Broker::share_group`].
    pub fn share_group(&self, group: &str) -> Result<ShareGroupDescription> {
        self.call_engine(DescribeShareGroup { group: group.into() })
    }

    /// See [`Broker::share_records`].
    pub fn share_records(&self, group: &str, partition: &TopicPartition) -> Result<Vec<ShareRecordDescription>> {
        self.administer(DescribeShareRecords { group: group.to_owned(), partition: partition.clone() })
    }

    /// See [`Broker::plan_share_group_offsets`].
    pub fn plan_share_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        self.administer(PlanShareGroupOffsets { group: group.to_owned(), partitions: partitions.to_vec(), to })
    }

    /// See [`Broker::reset_share_group_offsets`].
    pub fn reset_share_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
        to: OffsetReset,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        self.administer(ResetShareGroupOffsets { group: group.to_owned(), partitions: partitions.to_vec(), to })
    }

    /// See [`Broker::delete_share_group_offsets`].
    pub fn delete_share_group_offsets(&self, group: &str, topic: &str) -> Result<()> {
        self.administer(DeleteShareGroupOffsets { group: group.to_owned(), topic: topic.to_owned() })
    }

    /// See [`Broker::cancel_scheduled`].
    pub fn cancel_scheduled(&self, id: ScheduledId) -> Result<bool> {
        self.administer(CancelScheduled { id })
    }

    /// See [`Broker::enforce_retention`].
    pub fn enforce_retention(&self) -> Result<u64> {
        self.administer(EnforceRetention {})
    }

    /// See [`Broker::compact_now`].
    pub fn compact_now(&self) -> Result<Compacted> {
        self.administer(Compact {})
    }

    /// See [`Broker::compact_fully`]. An owner of release 0.1.7 or earlier omits the active segments.
    pub fn compact_fully(&self) -> Result<Compacted> {
        match self.administer(CompactFully {}) {
            Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => self.compact_now(),
            compacted => compacted,
        }
    }

    /// See [`Broker::backup`]. The caller must be root or the owner's user.
    ///
    /// `target` is a path of this process. The owner writes the backup if it sees the same directory and may write to it.
    /// Otherwise this process does, from a temporary backup in the data directory.
    ///
    /// That needs space for the last segment of each partition. The files then belong to the user of this process.
    pub fn backup(&self, target: impl AsRef<Path>) -> Result<BackupReport> {
        match &self.0 {
            Owner::ThisProcess(broker) => broker.backup(target),
            Owner::OtherProcess(client) => super::backup::request_backup(client, target.as_ref()),
        }
    }

    /// The older name of [`backup`](Connection::backup).
    #[doc(hidden)]
    pub fn checkpoint(&self, target: impl AsRef<Path>) -> Result<BackupReport> {
        self.backup(target)
    }

    /// See [`Broker::stats`]. An owner of release 0.1.3 or earlier answers with
    /// [`UnsupportedVersion`](ErrorKind::UnsupportedVersion), one of release 0.1.6 or earlier counts no missed records, and
    /// one of release 0.1.7 or earlier no refused writes.
    pub fn stats(&self) -> Result<BrokerStats> {
        let stats = self.administer(GetStats {})?;
        let (missed_record_count, missed_records) = default_if_unsupported(self.administer(GetMissedRecords {}))?;
        let refused_writes = default_if_unsupported(self.administer(GetRefusedWrites {}))?;
        Ok(BrokerStats { missed_record_count, missed_records, refused_writes, ..stats })
    }

    /// Returns the owner's current [metrics](crate::manual::metrics) in Prometheus's text format.
    pub fn metrics(&self) -> Result<String> {
        self.administer(GetMetrics {})
    }

    /// Returns the owner's [recovery report](Broker::recovery) as text: a summary, and then one line for each finding.
    pub fn recovery(&self) -> Result<String> {
        self.administer(GetRecoveryReport {})
    }

    /// The older name of [`recovery`](Connection::recovery).
    #[doc(hidden)]
    pub fn recovery_report(&self) -> Result<String> {
        self.recovery()
    }

    /// Waits for the results of all sends and acknowledgements, and disconnects. Jobs that are still running are released
    /// without using an attempt, unless they have timed out. Afterwards, the connection's producers and queues fail with
    /// [`Closed`](ErrorKind::Closed).
    ///
    /// Dropping a connection instead leaves its producers and queues working.
    ///
    /// # Errors
    ///
    /// The error of a request that could not reach the owner during this call.
    pub fn close(self) -> Result<()> {
        match self.0 {
            Owner::ThisProcess(broker) => broker.close(),
            Owner::OtherProcess(client) => client.close(),
        }
    }

    pub(super) fn administer<C: Run<Broker>>(&self, call: C) -> Result<C::Response> {
        match &self.0 {
            Owner::ThisProcess(broker) => call.run(broker),
            Owner::OtherProcess(client) => client.call(&call),
        }
    }

    fn call_engine<C: Run<Engine>>(&self, call: C) -> Result<C::Response> {
        match &self.0 {
            Owner::ThisProcess(broker) => call.run(broker.engine()),
            Owner::OtherProcess(client) => client.call(&call),
        }
    }

    /// Runs `call`, and makes the next send of this connection's producers see its effect.
    fn change_topics<C: Run<Broker>>(&self, call: C) -> Result<C::Response> {
        let result = self.administer(call);
        if let Owner::OtherProcess(client) = &self.0 {
            client.invalidate_topics();
        }
        result
    }

    pub(super) fn request_bytes_max(&self) -> usize {
        match &self.0 {
            Owner::ThisProcess(_) => usize::MAX,
            Owner::OtherProcess(client) => client.request_bytes_max(),
        }
    }
}

fn checked_properties(config: &TopicConfig) -> Result<Properties> {
    config.check().map(|()| to_owned_properties(config.to_stored_properties()))
}

/// Returns the default for a call that an owner of an earlier release does not know.
fn default_if_unsupported<T: Default>(response: Result<T>) -> Result<T> {
    match response {
        Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => Ok(T::default()),
        response => response,
    }
}
