//! Share sessions (Kafka's `ShareSession`): the partitions that a member fetches from, its next session epoch, and its
//! acquired records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use uuid::Uuid;

use super::acknowledgement::Acknowledgement;
use super::acquired_batches::Taken;
use super::members::RemoteMembers;
use crate::error::{Error, ErrorKind, Result};
use crate::share::ack::ShareAck;
use crate::share::group::ShareGroup;
use crate::share::member::Watch;
use crate::share::partition::{SharePartition, Verdict, Want};
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering};
use crate::topic::Partition;
use crate::wait::Waiter;

/// A topic's id and a partition's number.
pub(crate) type PartitionKey = (Uuid, i32);

/// Identifies a remote member by its group and the member id that the client chose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberName {
    pub(crate) group: String,
    pub(crate) id: String,
}

/// The reason why a request does not match a share session. The client responds by opening a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionRefusal {
    NotFound,
    InvalidEpoch,
}

/// The limits of one share fetch request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(crate) count: usize,
    /// The byte limit, which the last batch may exceed.
    pub(crate) bytes: usize,
    /// Whether to acquire to the end of the last batch, even if that exceeds `count`.
    pub(crate) is_whole: bool,
}

/// The share sessions of a server. Each session is owned by its connection.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<BTreeMap<MemberName, Weak<Session>>>);

impl Sessions {
    pub(super) fn find(&self, name: &MemberName) -> Option<Arc<Session>> {
        let session = self.0.lock().get(name)?.upgrade()?;
        session.is_open().then_some(session)
    }
}

/// A share session. Dropping it closes it and releases its records.
#[derive(Debug)]
pub(crate) struct Session {
    members: Arc<RemoteMembers>,
    name: MemberName,
    /// The member number that owns this session's acquisition locks.
    holder: u32,
    next_epoch: Mutex<i32>,
    /// The session's partitions. Locked during acquisition, so that no record is acquired after the session closes.
    partitions: Mutex<BTreeMap<PartitionKey, Arc<Partition>>>,
    /// The partitions that failed the caller's check in the last fetch.
    refused: Mutex<BTreeSet<PartitionKey>>,
    /// The index of the partition that the next fetch tries first, for round-robin order.
    turn: AtomicUsize,
    is_open: AtomicBool,
}

impl RemoteMembers {
    /// Opens a share session for a member, and closes the member's previous session.
    pub(crate) fn open_session(self: &Arc<Self>, name: MemberName) -> Arc<Session> {
        let session = Arc::new(Session {
            members: Arc::clone(self),
            name: name.clone(),
            holder: self.groups.shared.next_number(),
            next_epoch: Mutex::new(1),
            partitions: Mutex::default(),
            refused: Mutex::default(),
            turn: AtomicUsize::new(0),
            is_open: AtomicBool::new(true),
        });
        let former = self.sessions.0.lock().insert(name, Arc::downgrade(&session));
        if let Some(former) = former.and_then(|former| former.upgrade()) {
            former.close();
        }
        session
    }

    /// Returns the member's session, after validating and advancing its epoch. `epoch` is `None` for the session's
    /// final request.
    pub(crate) fn session(
        &self,
        name: &MemberName,
        epoch: Option<i32>,
    ) -> std::result::Result<Arc<Session>, SessionRefusal> {
        let session = self.sessions.find(name).ok_or(SessionRefusal::NotFound)?;
        if let Some(epoch) = epoch {
            let mut next = session.next_epoch.lock();
            if *next != epoch {
                return Err(SessionRefusal::InvalidEpoch);
            }
            *next = epoch.checked_add(1).unwrap_or(1);
        }
        Ok(session)
    }
}

impl Session {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    pub(crate) fn group_name(&self) -> &str {
        &self.name.group
    }

    /// Adds a partition to the session.
    pub(crate) fn add(&self, partition: &Arc<Partition>) {
        self.partitions.lock().insert((partition.topic_id(), partition.name().partition()), Arc::clone(partition));
    }

    pub(crate) fn forget(&self, key: PartitionKey) {
        self.partitions.lock().remove(&key);
        self.refused.lock().remove(&key);
    }

    /// Returns the session's partitions that failed the caller's check in the last fetch.
    pub(crate) fn refused(&self) -> BTreeSet<PartitionKey> {
        self.refused.lock().clone()
    }

    /// Returns the duration of the acquisition locks that this session takes.
    pub(crate) fn lock_duration(&self) -> Duration {
        self.group().and_then(|group| group.rules()).map(|rules| rules.lock).unwrap_or_default()
    }

    /// Returns the session's group. It is looked up each time, because it can be deleted and recreated.
    fn group(&self) -> Option<Arc<ShareGroup>> {
        self.members.groups.find(&self.name.group)
    }

    /// Acknowledges records of one partition, either all or none.
    pub(crate) fn acknowledge(&self, partition: &Partition, said: &[Acknowledgement], may_renew: bool) -> ShareAck {
        ShareAck::new(match self.group().and_then(|group| group.find(partition)) {
            Some(share) => share.acknowledge(self.holder, said, may_renew),
            None => {
                let offset = said.first().map_or(0, |one| one.first);
                Err(Error::new(ErrorKind::InvalidRecordState { offset }).in_partition(partition.name()))
            }
        })
    }

    /// Registers `waiter` to be woken when more records may be available. To avoid a lost wake-up, try to acquire once
    /// more after this call, and only then wait.
    pub(crate) fn watch(&self, waiter: &Arc<Waiter>) -> Option<Watch> {
        self.members.find(&self.name)?.watch(waiter).ok()
    }

    /// Acquires the records that are available now, and returns the partitions that have records or an error.
    ///
    /// Returns nothing if the member is not in the group. Deleted partitions are removed from the session. Partitions
    /// whose topic fails `check` stay in the session and are skipped.
    pub(crate) fn take<E: From<Error>>(
        &self,
        demand: Demand,
        check: impl Fn(&str) -> std::result::Result<(), E>,
    ) -> Vec<(PartitionKey, std::result::Result<Taken, E>)> {
        let mut partitions = self.partitions.lock();
        let mut found = Vec::new();
        let Some(member) = self.members.find(&self.name).filter(|_| self.is_open()) else { return found };
        let mut refused = BTreeSet::new();
        partitions.retain(|key, partition| {
            let exists = partition.check_exists();
            let stays = exists.is_ok();
            if let Err(error) = check(partition.name().topic()).and_then(|()| Ok(exists?)) {
                found.push((*key, Err(error)));
                refused.extend(stays.then_some(*key));
            }
            stays
        });
        self.refused.lock().clone_from(&refused);
        let _rules = member.group.keep_rules();
        let Demand { count, bytes, is_whole } = demand;
        let mut want = Want {
            member: self.holder,
            count,
            bytes,
            is_whole,
            is_first: true,
            lock: self.lock_duration(),
            has_handler: false,
        };
        let turn = self.turn.load(Ordering::Relaxed);
        for (at, (key, partition)) in partitions.iter().enumerate().cycle().skip(turn).take(partitions.len()) {
            let share = member.group.find(partition).filter(|share| share.is_begun() && !refused.contains(key));
            let Some(share) = share else { continue };
            let (mut taken, is_first) = (Taken::default(), want.is_first);
            let outcome = take_from(&share, &mut want, &mut taken);
            if taken.ranges().len() == 0 {
                found.extend(outcome.err().map(|error| (*key, Err(error.into()))));
                continue;
            }
            found.push((*key, Ok(taken))); // the next fetch reports an error that persists
            if is_first {
                self.turn.store(at + 1, Ordering::Relaxed);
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
        for share in self.group().iter().flat_map(|group| group.shares()) {
            // If the release cannot be written, the records are redelivered when their locks expire.
            let _ = share.give_back(Some(self.holder), !self.members.is_ending());
        }
    }
}

/// Acquires records from one partition into `batches`, and reduces the limits in `request` accordingly.
fn take_from(share: &Arc<SharePartition>, want: &mut Want, taken: &mut Taken) -> Result<()> {
    while 0 < want.count && (want.is_first || 0 < want.bytes) {
        let Some(acquired) = share.acquire(*want)? else { break };
        let before = taken.len();
        if let Err(error) = taken.add(&acquired) {
            let round = share.end(vec![(acquired.part, Verdict::GiveBack)])?;
            round.map(|round| share.write(&round)).transpose()?;
            // Share consumers have no position that could be out of range: these records were just deleted.
            return if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) { Ok(()) } else { Err(error) };
        }
        want.count = if acquired.is_alone { 0 } else { want.count.saturating_sub(acquired.records.len()) };
        want.bytes = want.bytes.saturating_sub(taken.len() - before);
        want.is_first = false;
    }
    Ok(())
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
        let mut sessions = self.members.sessions.0.lock();
        if sessions.get(&self.name).is_some_and(|session| session.strong_count() == 0) {
            sessions.remove(&self.name);
        }
    }
}
