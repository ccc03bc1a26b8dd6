//! Heartbeat-based membership of share groups, following Kafka's `GroupMetadataManager.shareGroupHeartbeat`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Weak;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::session::{MemberName, Sessions};
use super::settings::Timing;
use crate::config::ServerConfig;
use crate::error::{Error, ErrorKind};
use crate::group::Refusal;
use crate::share::group::{DeferredWakeups, MemberInfo, MemberKind};
use crate::share::groups::ShareGroups;
use crate::share::member::ShareMember;
use crate::share::settings::rules::Rules;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::wait::Task;

/// The member epochs with which a heartbeat requests to join or to leave.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;

/// The memory limit in bytes for the members of all groups. The next two constants estimate the overhead of a member
/// and of a subscribed topic, excluding strings.
const LEN_MAX: usize = 32 << 20;
const MEMBER_LEN: usize = 1024;
const TOPIC_LEN: usize = 128;

/// The remote share group members of one server. Dropping it removes them from their groups.
pub(crate) struct RemoteMembers {
    pub(super) groups: Arc<ShareGroups>,
    pub(super) sessions: Sessions,
    /// The default heartbeat interval and session timeout, for groups that do not override them.
    timing: Timing,
    /// The maximum number of remote members in a group (`group.share.max.size`).
    size_max: usize,
    /// The current members. This lock is never held during disk writes.
    present: Mutex<BTreeMap<MemberName, Present>>,
    is_ending: AtomicBool,
}

struct Present {
    member: Arc<ShareMember>,
    /// Incremented with each new assignment. The previous epoch is accepted too, because a response may have been lost.
    epoch: i32,
    assignment: Assignment,
    rack: Option<String>,
    host: String,
    expires: Instant,
    len: usize,
}

/// The partition count of each assigned topic. A member is assigned all partitions of its topics.
type Assignment = BTreeMap<Uuid, i32>;

/// The content of a `ShareGroupHeartbeat` request.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    pub(crate) name: MemberName,
    pub(crate) epoch: i32,
    /// The subscribed topics, or `None` if they are unchanged.
    pub(crate) topics: Option<Vec<String>>,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) host: String,
}

/// The content of a `ShareGroupHeartbeat` response.
#[derive(Debug)]
pub(crate) struct HeartbeatAnswer {
    pub(crate) epoch: i32,
    pub(crate) interval: Duration,
    /// The assignment, or `None` if it is unchanged.
    pub(crate) assignment: Option<Assignment>,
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
            sessions: Sessions::default(),
            timing: Timing {
                heartbeat_interval: config.get_group_share_heartbeat_interval(),
                session_timeout: config.get_group_share_session_timeout(),
            },
            size_max: config.get_group_share_max_size(),
            present: Mutex::default(),
            is_ending: AtomicBool::new(false),
        });
        let task: Weak<RemoteMembers> = Arc::downgrade(&members);
        groups.shared.timer.add(task);
        members
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// Marks the server as shutting down. Deliveries to connections that close from now on do not count as attempts.
    pub(crate) fn note_ending(&self) {
        self.is_ending.store(true, Ordering::Release);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Acquire)
    }

    pub(super) fn find(&self, name: &MemberName) -> Option<Arc<ShareMember>> {
        self.present.lock().get(name).map(|present| Arc::clone(&present.member))
    }

    /// Handles a heartbeat, with which a member joins, stays or leaves. The group's start offsets in the assigned
    /// partitions are durable on return.
    pub(crate) fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatAnswer, Refusal> {
        if beat.epoch == LEAVES {
            let gone = self.present.lock().remove(&beat.name);
            let answer = HeartbeatAnswer { epoch: LEAVES, interval: Duration::ZERO, assignment: None };
            return gone.map(|_| answer).ok_or(Refusal::UnknownMemberId);
        }
        self.admit(&self.present.lock(), &beat)?;
        let (member, timing) = self.join(&beat).map_err(refusal_to_join)?;
        let assignment = assign(&member, beat.topics.as_deref()).map_err(Refusal::Unwritten)?;
        let expires = self.groups.shared.clock.instant() + timing.session_timeout;
        let mut all = self.present.lock();
        self.admit(&all, &beat)?; // other members may have joined meanwhile
        let len = beat.len();
        let Heartbeat { name, rack, host, .. } = beat;
        let former = all.remove(&name);
        let epoch =
            former.as_ref().map_or(1, |former| former.epoch.saturating_add((former.assignment != assignment).into()));
        let told = (epoch != beat.epoch || beat.topics.is_some()).then(|| assignment.clone());
        let (len, rack) = match former {
            Some(former) if beat.topics.is_none() => (former.len, former.rack),
            Some(former) => (len.max(former.len), former.rack), // the member keeps the strings that it joined with
            None => (len, rack),
        };
        all.insert(name, Present { member, epoch, assignment, rack, host, expires, len });
        drop(all);
        self.groups.shared.timer.wake_at(self, expires);
        Ok(HeartbeatAnswer { epoch, interval: timing.heartbeat_interval, assignment: told })
    }

    fn admit(&self, all: &BTreeMap<MemberName, Present>, beat: &Heartbeat) -> Result<(), Refusal> {
        if beat.epoch < JOINS || beat.epoch == JOINS && beat.topics.as_ref().is_none_or(Vec::is_empty) {
            return Err(Refusal::InvalidRequest {
                reason: "a member must join with epoch 0 and at least one subscribed topic",
            });
        }
        match all.get(&beat.name) {
            Some(own) if ![JOINS, own.epoch - 1, own.epoch].contains(&beat.epoch) => {
                return Err(Refusal::FencedMemberEpoch);
            }
            None if beat.epoch != JOINS => return Err(Refusal::UnknownMemberId),
            None if self.size_max <= of_group(all, &beat.name.group).count() => {
                return Err(Refusal::GroupMaxSizeReached { limit: self.size_max });
            }
            _ if beat.topics.is_none() => return Ok(()),
            _ => {}
        }
        let others = all.iter().filter(|(name, _)| **name != beat.name).map(|(_, other)| other.len);
        let len = others.sum::<usize>() + beat.len();
        if len <= LEN_MAX { Ok(()) } else { Err(Refusal::SubscriptionsTooLarge { len, limit: LEN_MAX }) }
    }

    /// Returns the member, adding it to its group if necessary, and applies the group's current settings.
    fn join(&self, beat: &Heartbeat) -> Result<(Arc<ShareMember>, Timing), Error> {
        let (config, timing) = self.groups.remote_config(&beat.name.group, self.timing)?;
        let mut wakeups = DeferredWakeups::default();
        let member = match self.find(&beat.name) {
            // The last local member may have left.
            Some(member) => member.group.follow(Rules::new(&config), &mut wakeups).map(|()| member)?,
            None => self.groups.join_as(&config.client_id(&beat.client_id), MemberKind::Remote, &mut wakeups)?,
        };
        Ok((member, timing))
    }

    /// Describes all members of a group, in the order in which they joined.
    pub(crate) fn describe(&self, group: &str) -> Result<Vec<DescribedMember>, Error> {
        let members = self.groups.known(group)?.members.lock().by_number.clone();
        let all = self.present.lock();
        let remote: BTreeMap<_, _> = of_group(&all, group).map(|found| (found.1.member.number, found)).collect();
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

fn refusal_to_join(error: Error) -> Refusal {
    match error.kind() {
        ErrorKind::IllegalState { .. } => Refusal::CoordinatorNotAvailable, // being reset; the member will retry
        _ => Refusal::Unwritten(error),
    }
}

fn assign(member: &ShareMember, topics: Option<&[String]>) -> Result<Assignment, Error> {
    if let Some(topics) = topics {
        // Resolve the old subscription first, so that topics created since the last heartbeat start at their first
        // record. Errors are ignored, because the member may be unsubscribing from the failing topic.
        let _ = member.shares();
        member.subscribe(&topics.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let mut assignment = Assignment::new();
    for share in member.shares()? {
        *assignment.entry(share.partition.topic_id()).or_default() += 1;
    }
    Ok(assignment)
}

fn of_group<'a>(
    all: &'a BTreeMap<MemberName, Present>,
    group: &'a str,
) -> impl Iterator<Item = (&'a MemberName, &'a Present)> {
    all.range(MemberName { group: group.to_owned(), id: String::new() }..)
        .take_while(move |(name, _)| name.group == group)
}

impl Heartbeat {
    /// Estimates the memory that this heartbeat's member uses, in bytes.
    fn len(&self) -> usize {
        let texts = [&self.name.group, &self.name.id, &self.client_id].into_iter().chain(&self.rack).map(String::len);
        MEMBER_LEN + texts.chain(self.topics.iter().flatten().map(|topic| TOPIC_LEN + topic.len())).sum::<usize>()
    }
}

/// Removes the members whose session timeout has expired, and releases their records.
impl Task for RemoteMembers {
    fn run(&self, now: Instant) -> Option<Instant> {
        let mut all = self.present.lock();
        let silent: Vec<_> = all.iter().filter(|(_, own)| own.expires <= now).map(|(name, _)| name.clone()).collect();
        let gone: Vec<_> = silent.iter().filter_map(|name| all.remove_entry(name)).collect();
        let next = all.values().map(|own| own.expires).min();
        drop(all);
        for (name, member) in gone {
            tracing::info!(
                group = name.group,
                member = name.id,
                "removed a share group member that sent no heartbeat within share.session.timeout.ms"
            );
            drop(member);
            self.sessions.find(&name).inspect(|session| session.close());
        }
        next
    }
}

impl fmt::Debug for RemoteMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteMembers").field("timing", &self.timing).finish_non_exhaustive()
    }
}
