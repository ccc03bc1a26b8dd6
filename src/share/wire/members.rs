//! Heartbeat-based membership of share groups, following Kafka's `GroupMetadataManager.shareGroupHeartbeat`.

use std::fmt;
use std::sync::Weak;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::session::{MemberKey, SessionRegistry};
use super::settings::HeartbeatTiming;
use crate::collections::SortedMap;
use crate::config::{AutoOffsetReset, ServerConfig};
use crate::error::{Error, ErrorKind};
use crate::group::GroupError;
use crate::share::group::{MemberInfo, MemberKind};
use crate::share::groups::ShareGroups;
use crate::share::member::ShareMember;
use crate::share::partition::buffer_budget::BufferBudget;
use crate::share::settings::rules::GroupRules;
use crate::share::wakeups::DeferredWakeups;
use crate::sync::{Arc, AtomicBool, LockRank, Mutex, Ordering, Ranked};
use crate::wait::TimerTask;

/// The member epoch that a heartbeat sends to join the group.
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// The most memory that the remote members of all share groups may use together, in bytes.
const MAX_TOTAL_MEMBER_MEMORY_BYTES: usize = 32 << 20;
const MEMBER_OVERHEAD_BYTES: usize = 1024;
const TOPIC_OVERHEAD_BYTES: usize = 128;

/// The remote share group members of one server. Dropping it removes them from their groups.
pub(crate) struct RemoteMembers {
    pub(super) groups: Arc<ShareGroups>,
    pub(super) sessions: SessionRegistry,
    pub(super) buffer_budget: Arc<BufferBudget>,
    /// The default heartbeat interval and session timeout, for groups that do not override them.
    timing: HeartbeatTiming,
    /// The maximum number of remote members in a group (`group.share.max.size`).
    max_group_size: usize,
    /// The current members. This lock is never held during disk writes.
    active_members: Ranked<Mutex<SortedMap<MemberKey, ActiveMember>>, { LockRank::RemoteMembers as u8 }>,
    is_shutting_down: AtomicBool,
}

struct ActiveMember {
    member: Arc<ShareMember>,
    /// The member epoch, which is incremented with each new assignment. A heartbeat with the previous epoch is accepted
    /// too, because the member may have missed a response.
    epoch: i32,
    assignment: PartitionCountByAssignedTopic,
    rack: Option<String>,
    host: String,
    session_deadline: Instant,
    estimated_bytes: usize,
}

/// The partition count of each assigned topic. A member is assigned all partitions of its topics.
type PartitionCountByAssignedTopic = SortedMap<Uuid, i32>;

/// The content of a `ShareGroupHeartbeat` request.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    pub(crate) member_key: MemberKey,
    pub(crate) epoch: i32,
    /// The subscribed topics, or `None` if they are unchanged.
    pub(crate) topics: Option<Vec<String>>,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) host: String,
}

/// The content of a `ShareGroupHeartbeat` response.
#[derive(Debug)]
pub(crate) struct HeartbeatResponse {
    pub(crate) epoch: i32,
    pub(crate) interval: Duration,
    /// The assignment, or `None` if it is unchanged.
    pub(crate) assignment: Option<PartitionCountByAssignedTopic>,
}

/// A member as `ShareGroupDescribe` reports it. Local members get a synthetic id.
#[derive(Debug)]
pub(crate) struct DescribedMember {
    pub(crate) id: String,
    pub(crate) epoch: i32,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) host: String,
    pub(crate) topics: Vec<Arc<str>>,
}

impl RemoteMembers {
    pub(crate) fn new(groups: &Arc<ShareGroups>, config: &ServerConfig) -> Arc<Self> {
        let members = Arc::new(RemoteMembers {
            groups: Arc::clone(groups),
            sessions: SessionRegistry::default(),
            buffer_budget: BufferBudget::new(config.get_queued_max_request_bytes() / 2),
            timing: HeartbeatTiming {
                heartbeat_interval: config.get_group_share_heartbeat_interval(),
                session_timeout: config.get_group_share_session_timeout(),
            },
            max_group_size: config.get_group_share_max_size(),
            active_members: Ranked::default(),
            is_shutting_down: AtomicBool::new(false),
        });
        let task: Weak<RemoteMembers> = Arc::downgrade(&members);
        groups.context.timer.add(task);
        members
    }

    pub(crate) fn timing(&self) -> HeartbeatTiming {
        self.timing
    }

    /// Marks the server as shutting down. Deliveries to connections that close from now on do not count as attempts.
    pub(crate) fn mark_shutting_down(&self) {
        self.is_shutting_down.store(true, Ordering::Release);
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Acquire)
    }

    pub(super) fn find(&self, name: &MemberKey) -> Option<Arc<ShareMember>> {
        self.active_members.lock().get(name).map(|active| Arc::clone(&active.member))
    }

    /// Returns whether joining `group` or changing a subscription can read records, to look up a start offset by time or
    /// to load the keys of unfinished records.
    pub(crate) fn subscribing_reads_records(&self, group: &str) -> bool {
        self.groups.current_config(group, self.timing).is_ok_and(|config| {
            let rules = GroupRules::new(&config);
            rules.is_ordered_by_key || matches!(rules.auto_offset_reset, AutoOffsetReset::ByDuration(_))
        })
    }

    /// Handles a heartbeat, with which a member joins, stays or leaves. The group's start offsets in the assigned
    /// partitions are durable on return.
    pub(crate) fn heartbeat(&self, request: Heartbeat) -> Result<HeartbeatResponse, GroupError> {
        if request.epoch == LEAVE_EPOCH {
            let removed = self.active_members.lock().remove(&request.member_key);
            let response = HeartbeatResponse { epoch: LEAVE_EPOCH, interval: Duration::ZERO, assignment: None };
            return removed.map(|_| response).ok_or(GroupError::UnknownMemberId);
        }
        self.validate_heartbeat(&self.active_members.lock(), &request)?;
        let (member, timing) = self.join(&request).map_err(join_error)?;
        let assignment = assign(&member, request.topics.as_deref()).map_err(GroupError::Unwritten)?;
        let expires = self.groups.context.clock.instant() + timing.session_timeout;
        let mut all = self.active_members.lock();
        self.validate_heartbeat(&all, &request)?; // other members may have joined meanwhile
        let len = request.estimated_bytes();
        let Heartbeat { member_key: name, rack, host, .. } = request;
        let former = all.remove(&name);
        let epoch =
            former.as_ref().map_or(1, |former| former.epoch.saturating_add((former.assignment != assignment).into()));
        let new_assignment = (epoch != request.epoch || request.topics.is_some()).then(|| assignment.clone());
        let (len, rack) = match former {
            Some(former) if request.topics.is_none() => (former.estimated_bytes, former.rack),
            Some(former) => (len.max(former.estimated_bytes), former.rack), // the member keeps the strings that it joined with
            None => (len, rack),
        };
        all.insert(
            name,
            ActiveMember { member, epoch, assignment, rack, host, session_deadline: expires, estimated_bytes: len },
        );
        drop(all);
        self.groups.context.timer.wake_at(self, expires);
        Ok(HeartbeatResponse { epoch, interval: timing.heartbeat_interval, assignment: new_assignment })
    }

    fn validate_heartbeat(
        &self,
        all: &SortedMap<MemberKey, ActiveMember>,
        request: &Heartbeat,
    ) -> Result<(), GroupError> {
        if request.epoch < JOIN_EPOCH
            || request.epoch == JOIN_EPOCH && request.topics.as_ref().is_none_or(Vec::is_empty)
        {
            return Err(GroupError::InvalidRequest {
                reason: "a member must join with epoch 0 and at least one subscribed topic",
            });
        }
        match all.get(&request.member_key) {
            Some(own) if ![JOIN_EPOCH, own.epoch - 1, own.epoch].contains(&request.epoch) => {
                return Err(GroupError::FencedMemberEpoch);
            }
            None if request.epoch != JOIN_EPOCH => return Err(GroupError::UnknownMemberId),
            None if self.max_group_size <= members_of_group(all, &request.member_key.group).count() => {
                return Err(GroupError::GroupMaxSizeReached { limit: self.max_group_size });
            }
            _ if request.topics.is_none() => return Ok(()),
            _ => {}
        }
        let others =
            all.iter().filter(|(name, _)| **name != request.member_key).map(|(_, other)| other.estimated_bytes);
        let len = others.sum::<usize>() + request.estimated_bytes();
        if len <= MAX_TOTAL_MEMBER_MEMORY_BYTES {
            Ok(())
        } else {
            Err(GroupError::SubscriptionsTooLarge { len, limit: MAX_TOTAL_MEMBER_MEMORY_BYTES })
        }
    }

    /// Returns the member, adding it to its group if necessary, and applies the group's current settings.
    fn join(&self, request: &Heartbeat) -> Result<(Arc<ShareMember>, HeartbeatTiming), Error> {
        let (config, timing) = self.groups.config_for_remote_member(&request.member_key.group, self.timing)?;
        let mut wakeups = DeferredWakeups::default();
        let member = match self.find(&request.member_key) {
            // Apply the remote members' settings again. They are overridden while the group has an in-process member,
            // and the last such member may have left by now.
            Some(member) => member
                .group
                .apply_rules_if_all_members_remote(GroupRules::new(&config), &mut wakeups)
                .map(|()| member)?,
            None => self.groups.join_as(&config.client_id(&request.client_id), MemberKind::Remote, &mut wakeups)?,
        };
        Ok((member, timing))
    }

    /// Describes all members of a group, in the order in which they joined.
    pub(crate) fn describe(&self, group: &str) -> Result<Vec<DescribedMember>, Error> {
        let members = self.groups.existing_group(group)?.members.lock().by_member_number.clone();
        let all = self.active_members.lock();
        let remote: SortedMap<_, _> =
            members_of_group(&all, group).map(|found| (found.1.member.member_number, found)).collect();
        let describe = |(number, MemberInfo { client_id, topics, .. })| {
            let (id, epoch, rack, host) = match remote.get(&number) {
                Some((name, own)) => (name.id.clone(), own.epoch, own.rack.clone(), own.host.clone()),
                None => (format!("local-{number}"), 1, None, String::new()),
            };
            DescribedMember { id, epoch, rack, client_id, host, topics }
        };
        Ok(members.into_iter().map(describe).collect())
    }
}

fn join_error(error: Error) -> GroupError {
    match error.kind() {
        ErrorKind::IllegalState { .. } => GroupError::CoordinatorNotAvailable, // being reset; the member will retry
        _ => GroupError::Unwritten(error),
    }
}

fn assign(member: &ShareMember, topics: Option<&[String]>) -> Result<PartitionCountByAssignedTopic, Error> {
    if let Some(topics) = topics {
        // Before replacing the subscription, create the share-partitions for the old one. Topics that were created
        // since the last heartbeat are then read from their first record. Ignore errors, because the member may be
        // unsubscribing from the topic that causes them.
        let _ = member.share_partitions();
        member.subscribe(&topics.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let mut assignment = PartitionCountByAssignedTopic::new();
    for share in member.share_partitions()? {
        *assignment.entry(share.partition.topic_id()).or_default() += 1;
    }
    Ok(assignment)
}

fn members_of_group<'a>(
    all: &'a SortedMap<MemberKey, ActiveMember>,
    group: &'a str,
) -> impl Iterator<Item = (&'a MemberKey, &'a ActiveMember)> {
    all.range(MemberKey { group: group.to_owned(), id: String::new() }..)
        .take_while(move |(name, _)| name.group == group)
}

impl Heartbeat {
    /// Estimates the memory that this heartbeat's member uses, in bytes.
    fn estimated_bytes(&self) -> usize {
        let texts = [&self.member_key.group, &self.member_key.id, &self.client_id]
            .into_iter()
            .chain(&self.rack)
            .map(String::len);
        MEMBER_OVERHEAD_BYTES
            + texts.chain(self.topics.iter().flatten().map(|topic| TOPIC_OVERHEAD_BYTES + topic.len())).sum::<usize>()
    }
}

/// Removes the members whose session timeout has expired, and releases their records.
impl TimerTask for RemoteMembers {
    fn run(&self, now: Instant) -> Option<Instant> {
        let mut all = self.active_members.lock();
        let expired: Vec<_> =
            all.iter().filter(|(_, own)| own.session_deadline <= now).map(|(name, _)| name.clone()).collect();
        let removed: Vec<_> = expired.iter().filter_map(|name| Some((name, all.remove(name)?))).collect();
        let next = all.values().map(|own| own.session_deadline).min();
        drop(all);
        for (name, member) in removed {
            tracing::info!(
                group = name.group,
                member = name.id,
                "removed a share group member that sent no heartbeat within share.session.timeout.ms"
            );
            drop(member);
            self.sessions.find(name).inspect(|session| session.close());
        }
        next
    }
}

impl fmt::Debug for RemoteMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteMembers").field("timing", &self.timing).finish_non_exhaustive()
    }
}
