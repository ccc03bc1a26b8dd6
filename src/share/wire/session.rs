//! Share sessions (Kafka's `ShareSession`): the partitions that a member fetches from, its next session epoch, and its
//! acquired records.

use std::sync::Weak;
use std::time::Duration;

use super::acknowledgement::Acknowledgement;
use super::acquired_batches::AcquiredBatches;
use super::members::RemoteMembers;
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, ErrorKind, Result};
use crate::share::ack::ShareAck;
use crate::share::group::{PartitionKey, ShareGroup, partition_key};
use crate::share::member::AvailabilityWatch;
use crate::share::partition::{AckAction, AcquireRequest, SharePartition};
use crate::share::wakeups::DeferredWakeups;
use crate::sync::{Arc, AtomicBool, AtomicUsize, LeafMutex, LockRank, Mutex, Ordering, Ranked};
use crate::topic::Partition;
use crate::wait::Waiter;

/// Identifies a remote member by its group and the member id that the client chose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberKey {
    pub(crate) group: String,
    pub(crate) id: String,
}

/// The reason why a request does not match a share session. The client responds by opening a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionError {
    NotFound,
    InvalidEpoch,
}

/// The limits of one share fetch request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareFetchLimits {
    pub(crate) max_records: usize,
    /// The byte limit, which the last batch may exceed.
    pub(crate) max_bytes: usize,
    /// Whether to acquire to the end of the last batch, even if that exceeds `count`.
    pub(crate) whole_batches: bool,
}

/// The share sessions of a server. Each session is owned by its connection.
#[derive(Debug, Default)]
pub(super) struct SessionRegistry(Ranked<Mutex<SortedMap<MemberKey, Weak<ShareSession>>>, { LockRank::Branch as u8 }>);

impl SessionRegistry {
    pub(super) fn find(&self, name: &MemberKey) -> Option<Arc<ShareSession>> {
        let session = self.0.lock().get(name)?.upgrade()?;
        session.is_open().then_some(session)
    }
}

/// A share session. Dropping it closes it and releases its records.
#[derive(Debug)]
pub(crate) struct ShareSession {
    members: Arc<RemoteMembers>,
    member_key: MemberKey,
    /// The number that identifies this session as the owner of its acquisition locks. A session that replaces this one
    /// inherits it.
    lock_owner_member_number: u32,
    next_epoch: LeafMutex<i32>,
    /// The session's partitions. Locked during acquisition, so that no record is acquired after the session closes.
    partitions: Ranked<Mutex<SortedMap<PartitionKey, Arc<Partition>>>, { LockRank::Session as u8 }>,
    /// The partitions that the last fetch skipped, because the caller's `check_topic` callback rejected their topic.
    partitions_rejected_in_last_fetch: LeafMutex<SortedSet<PartitionKey>>,
    /// The index of the partition that the next fetch tries first, for round-robin order.
    next_partition: AtomicUsize,
    is_open: AtomicBool,
}

impl RemoteMembers {
    /// Opens a share session for a member. If the member has one already, the new session replaces it and takes over its
    /// acquired records, as in Kafka. A client that has lost a response can therefore still acknowledge them.
    pub(crate) fn open_session(self: &Arc<Self>, name: MemberKey) -> Arc<ShareSession> {
        let mut sessions = self.sessions.0.lock();
        let previous = sessions.get(&name).and_then(Weak::upgrade);
        // The thread that clears `is_open` decides between releasing the records and taking them over.
        let replaced = previous.as_ref().filter(|previous| previous.is_open.swap(false, Ordering::AcqRel));
        let session = Arc::new(ShareSession {
            members: Arc::clone(self),
            member_key: name.clone(),
            lock_owner_member_number: replaced
                .map_or_else(|| self.groups.context.next_member_number(), |replaced| replaced.lock_owner_member_number),
            next_epoch: Ranked::new(Mutex::new(1)),
            partitions: Ranked::default(),
            partitions_rejected_in_last_fetch: Ranked::default(),
            next_partition: AtomicUsize::new(0),
            is_open: AtomicBool::new(true),
        });
        sessions.insert(name, Arc::downgrade(&session));
        drop(sessions); // dropping `previous` may lock it
        if let Some(replaced) = replaced {
            replaced.partitions.lock().clear(); // waits for an acquisition in progress
        }
        session
    }

    /// Returns the member's session, after validating and advancing its epoch. `epoch` is `None` for the session's
    /// final request.
    pub(crate) fn session(
        &self,
        name: &MemberKey,
        epoch: Option<i32>,
    ) -> std::result::Result<Arc<ShareSession>, SessionError> {
        let session = self.sessions.find(name).ok_or(SessionError::NotFound)?;
        if let Some(epoch) = epoch {
            let mut next = session.next_epoch.lock();
            if *next != epoch {
                return Err(SessionError::InvalidEpoch);
            }
            *next = epoch.checked_add(1).unwrap_or(1);
        }
        Ok(session)
    }
}

impl ShareSession {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    pub(crate) fn group_name(&self) -> &str {
        &self.member_key.group
    }

    /// Adds a partition to the session.
    pub(crate) fn add(&self, partition: &Arc<Partition>) {
        self.partitions.lock().insert(partition_key(partition), Arc::clone(partition));
    }

    pub(crate) fn remove(&self, key: PartitionKey) {
        self.partitions.lock().remove(&key);
        self.partitions_rejected_in_last_fetch.lock().remove(&key);
    }

    /// Returns the partitions that the last fetch skipped, because the caller's `check_topic` callback rejected their
    /// topic.
    pub(crate) fn partitions_rejected_in_last_fetch(&self) -> SortedSet<PartitionKey> {
        self.partitions_rejected_in_last_fetch.lock().clone()
    }

    /// Returns the duration of the acquisition locks that this session takes.
    pub(crate) fn lock_duration(&self) -> Duration {
        self.group().and_then(|group| group.rules()).map(|rules| rules.lock_duration).unwrap_or_default()
    }

    /// Returns the session's group. It is looked up each time, because it can be deleted and recreated.
    fn group(&self) -> Option<Arc<ShareGroup>> {
        self.members.groups.find(&self.member_key.group)
    }

    /// Acknowledges records of one partition. Either all of their deliveries end, or none does.
    pub(crate) fn acknowledge(&self, partition: &Partition, acks: &[Acknowledgement], may_renew: bool) -> ShareAck {
        ShareAck::new(match self.group().and_then(|group| group.find(partition)) {
            Some(share) => share.acknowledge(self.lock_owner_member_number, acks, may_renew),
            None => {
                let offset = acks.first().map_or(0, |one| one.first);
                Err(Error::new(ErrorKind::InvalidRecordState { offset }).in_partition(partition.name()))
            }
        })
    }

    /// Registers `waiter` to be woken when more records may be available. To avoid a lost wake-up, try to acquire once
    /// more after this call, and only then wait.
    pub(crate) fn watch_for_available_records(&self, waiter: &Arc<Waiter>) -> Option<AvailabilityWatch> {
        self.members.find(&self.member_key)?.watch_for_available_records(waiter).ok()
    }

    /// Acquires the records that are available now, and returns the partitions that have records or an error.
    ///
    /// Returns nothing if the member is not in the group. Deleted partitions are removed from the session. Partitions
    /// whose topic fails `check_topic` stay in the session and are skipped.
    pub(crate) fn acquire<E: From<Error>>(
        &self,
        limits: ShareFetchLimits,
        check_topic: impl Fn(&str) -> std::result::Result<(), E>,
    ) -> Vec<(PartitionKey, std::result::Result<AcquiredBatches, E>)> {
        let mut wakeups = DeferredWakeups::default(); // dropped after the locks
        let mut partitions = self.partitions.lock();
        let mut found = Vec::new();
        let Some(member) = self.members.find(&self.member_key).filter(|_| self.is_open()) else { return found };
        let mut rejected = SortedSet::new();
        partitions.retain(|key, partition| {
            let exists = partition.check_exists();
            let stays = exists.is_ok();
            if let Err(error) = check_topic(partition.name().topic()).and_then(|()| Ok(exists?)) {
                found.push((*key, Err(error)));
                rejected.extend(stays.then_some(*key));
            }
            stays
        });
        self.partitions_rejected_in_last_fetch.lock().clone_from(&rejected);
        let _rules = member.group.read_lock_rules();
        let mut request = AcquireRequest {
            member_number: self.lock_owner_member_number,
            max_records: limits.max_records,
            max_bytes: limits.max_bytes,
            whole_batches: limits.whole_batches,
            is_first_record_of_poll: true,
            lock_duration: self.lock_duration(),
            is_for_in_process_handler: false,
            is_lent: false,
        };
        let first_index = self.next_partition.load(Ordering::Relaxed);
        for (index, (key, partition)) in partitions.iter().enumerate().cycle().skip(first_index).take(partitions.len())
        {
            let share = member.group.find(partition).filter(|share| share.is_initialized() && !rejected.contains(key));
            let Some(share) = share else { continue };
            let (mut batches, is_first) = (AcquiredBatches::default(), request.is_first_record_of_poll);
            let outcome = acquire_from_partition(&share, &mut request, &mut batches, &mut wakeups);
            share.charge_buffer_to(&self.members.buffer_budget);
            if batches.ranges().next().is_none() {
                found.extend(outcome.err().map(|error| (*key, Err(error.into()))));
                continue;
            }
            found.push((*key, Ok(batches))); // the next fetch reports an error that persists
            if is_first {
                self.next_partition.store(index + 1, Ordering::Relaxed);
            }
        }
        found
    }

    /// Closes the session and releases its records. During a server shutdown these deliveries do not count as attempts.
    pub(crate) fn close(&self) {
        if !self.is_open.swap(false, Ordering::AcqRel) {
            return;
        }
        self.partitions.lock().clear();
        for share in self.members.groups.partitions_of(self.group_name()) {
            share.discard_charged_buffer();
            // If the release cannot be written, the records are redelivered when their locks expire.
            let _ = share.release_all(Some(self.lock_owner_member_number), !self.members.is_shutting_down());
        }
    }
}

/// Acquires records from one partition into `batches`, and reduces the limits in `request` accordingly.
fn acquire_from_partition(
    share: &Arc<SharePartition>,
    request: &mut AcquireRequest,
    batches: &mut AcquiredBatches,
    wakeups: &mut DeferredWakeups,
) -> Result<()> {
    while 0 < request.max_records && (request.is_first_record_of_poll || 0 < request.max_bytes) {
        let Some(acquired) = share.acquire(*request, wakeups)? else { break };
        let before = batches.total_bytes();
        if let Err(error) = batches.add(&acquired) {
            let round = share.end_deliveries(vec![(acquired.range, AckAction::ReleaseUncounted)], false)?;
            round.map(|round| share.write_state_changes_deferring(&round, wakeups)).transpose()?;
            // `OffsetOutOfRange` means that the records were deleted right after they were acquired. Do not report
            // that, because a share consumer has no position that it could reset.
            return if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) { Ok(()) } else { Err(error) };
        }
        request.max_records = if acquired.must_be_delivered_alone {
            0
        } else {
            request.max_records.saturating_sub(acquired.records.len())
        };
        request.max_bytes = request.max_bytes.saturating_sub(batches.total_bytes() - before);
        request.is_first_record_of_poll = false;
    }
    Ok(())
}

impl Drop for ShareSession {
    fn drop(&mut self) {
        self.close();
        let mut sessions = self.members.sessions.0.lock();
        if sessions.get(&self.member_key).is_some_and(|session| session.strong_count() == 0) {
            sessions.remove(&self.member_key);
        }
    }
}

#[cfg(feature = "simulation")]
#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::{Context, Wake, Waker};
    use std::thread;

    use super::*;
    use crate::broker::Broker;
    use crate::config::{BrokerConfig, ServerConfig};
    use crate::queue::QueueConfig;
    use crate::share::wire::Heartbeat;
    use crate::simulation::SimulatedDisk;
    use crate::types::TopicPartition;

    /// A waker that runs its task inline. The task changes the settings of the queue.
    struct SettingsChanger {
        broker: Broker,
        has_run: AtomicBool,
    }

    impl Wake for SettingsChanger {
        fn wake(self: Arc<Self>) {
            self.broker.queue_with("mails", QueueConfig::new().max_attempts(9)).unwrap();
            self.has_run.store(true, Ordering::Release);
        }
    }

    fn join_and_open_session(broker: &Broker) -> Arc<ShareSession> {
        let members = RemoteMembers::new(&broker.engine().share_groups, &ServerConfig::new());
        let member_key = MemberKey { group: "mails".to_owned(), id: "remote".to_owned() };
        let heartbeat = Heartbeat {
            member_key: member_key.clone(),
            epoch: 0,
            topics: Some(vec!["mails".to_owned()]),
            rack: None,
            client_id: String::new(),
            host: String::new(),
        };
        members.heartbeat(heartbeat).unwrap();
        let session = members.open_session(member_key);
        session.add(&broker.partition(&TopicPartition::new("mails", 0)).unwrap());
        session
    }

    #[test]
    fn waker_that_changes_queue_settings_does_not_deadlock_a_share_fetch() {
        let (ended, has_ended) = mpsc::channel();
        thread::spawn(move || {
            let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
            let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
            let queue = broker.queue("mails").unwrap();
            queue.push_all(["0", "1"]).unwrap().wait().unwrap();
            let session = join_and_open_session(&broker);

            // The next append to the state log wakes the task that awaits this acknowledgement.
            let ack = pin!(queue.take(Duration::ZERO).unwrap().unwrap().accept());
            let changer = Arc::new(SettingsChanger { broker, has_run: AtomicBool::new(false) });
            assert!(ack.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&changer)))).is_pending());
            assert!(!changer.has_run.load(Ordering::Acquire));

            let limits = ShareFetchLimits { max_records: 1, max_bytes: usize::MAX, whole_batches: false };
            let found = session.acquire(limits, |_| Result::Ok(()));
            assert!(matches!(found[..], [(_, Ok(_))]));
            assert!(changer.has_run.load(Ordering::Acquire));
            ended.send(()).unwrap();
        });
        has_ended.recv_timeout(Duration::from_secs(20)).expect("the share fetch should end");
    }
}
