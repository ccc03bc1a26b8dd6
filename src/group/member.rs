//! A member of a group in this process.
//!
//! It calls the coordinator directly and sends no heartbeats of its own: the coordinator's timer sends them in its name, as
//! long as the member proves by its polls that it makes progress.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::coordinator::Coordinator;
use super::event::{Answer, ConsumerHeartbeat, JoinGroup, Joined, MemberIdentity, Protocol, Refusal, SyncGroup};
use super::record::TopicIdPartition;
use crate::client::OffsetAndMetadata;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// How a member presents itself to its group, and how long it may be silent.
#[derive(Clone, Debug)]
pub(crate) struct MemberSettings {
    pub(crate) group: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    /// `client.rack`. For groups whose coordinator shares out, as the next one.
    pub(crate) rack: Option<String>,
    /// The coordinator's assignor that the member asks for.
    pub(crate) assignor: Option<String>,
    /// For classic groups. The others have one for all members.
    pub(crate) session_timeout: Duration,
    /// Until the group says something else.
    pub(crate) heartbeat_interval: Duration,
    /// Longest time between two polls, and for joining a new generation.
    pub(crate) max_poll_interval: Duration,
}

/// A member, or somebody who wants to be one. Dropping it leaves the group at once, also when its thread panics.
#[derive(Debug)]
pub(crate) struct Member {
    coordinator: Arc<Coordinator>,
    link: Arc<Link>,
    /// The id that it has for all its life in groups whose coordinator shares out (KIP-1082).
    own_id: String,
}

/// What a member shares with the coordinator.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) settings: MemberSettings,
    /// Woken when the group wants something or answers.
    pub(super) waiter: Arc<Waiter>,
    /// Whether the group wants the member to come. Set by the coordinator, taken by the member; a stale `false` ends with the
    /// wake-up that follows.
    is_wanted: AtomicBool,
    /// Its place in the coordinator's list of those to be looked after. Changes under that list's lock.
    pub(super) look_at: Mutex<Option<Instant>>,
    state: Mutex<LinkState>,
}

#[derive(Debug)]
struct LinkState {
    /// `None`: not in the group, or not any more.
    identity: Option<MemberIdentity>,
    /// The id under which it joins for the first time, until that is answered.
    joining_id: Option<String>,
    /// Whether heartbeats are sent: from the answer to a join to the next join.
    is_beating: bool,
    heartbeat_interval: Duration,
    next_heartbeat: Instant,
    /// Heartbeats so far, and when the last one was sent.
    heartbeats: (u64, Option<Instant>),
    /// When the member has not polled for too long.
    poll_deadline: Instant,
}

impl LinkState {
    fn note_heartbeat(&mut self, now: Instant) {
        self.heartbeats = (self.heartbeats.0 + 1, Some(now));
    }
}

/// An answer that comes now or later.
#[derive(Debug)]
pub(crate) struct Call {
    answer: Mutex<Option<Answer>>,
    /// Woken when it is there.
    waiter: Arc<Waiter>,
    /// Who asks, if that is a member in this process.
    pub(super) link: Option<Arc<Link>>,
}

impl Call {
    pub(super) fn new(waiter: &Arc<Waiter>, link: Option<&Arc<Link>>) -> Arc<Self> {
        Arc::new(Call { answer: Mutex::new(None), waiter: Arc::clone(waiter), link: link.cloned() })
    }

    pub(super) fn settle(&self, answer: Answer) {
        *self.answer.lock() = Some(answer);
        self.waiter.wake_among_others();
    }

    /// The answer, once, if it is there.
    pub(crate) fn take(&self) -> Option<Answer> {
        self.answer.lock().take()
    }
}

/// What the coordinator's timer has to do for a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    Heartbeat(MemberIdentity),
    /// The member has not polled for too long.
    Eviction(MemberIdentity),
}

/// Heartbeats may come so much before their time, so that those of many members come together: a wake-up of the timer costs
/// more than a heartbeat.
pub(super) const EARLY_MAX: Duration = Duration::from_millis(50);

impl Link {
    /// What is due at `now`, and when to look again. What is returned is taken as done.
    pub(super) fn take_due(&self, now: Instant) -> (Due, Option<Instant>) {
        let mut state = self.state.lock();
        let Some(identity) = state.identity.clone().filter(|_| state.is_beating) else { return (Due::Nothing, None) };
        if state.poll_deadline <= now {
            state.identity = None;
            state.is_beating = false;
            return (Due::Eviction(identity), None);
        }
        let mut due = Due::Nothing;
        if state.next_heartbeat <= now + EARLY_MAX.min(state.heartbeat_interval / 32) {
            state.next_heartbeat = now + state.heartbeat_interval;
            state.note_heartbeat(now);
            due = Due::Heartbeat(identity);
        }
        (due, Some(state.next_heartbeat.min(state.poll_deadline)))
    }

    /// The member is in the new generation: heartbeats begin, also if its thread is busy with records until its next poll. When
    /// to look after it first; `None` if the member has left meanwhile.
    pub(super) fn note_joined(&self, joined: &Joined, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        let known = state.identity.as_ref().map(|identity| &identity.member_id);
        if known.or(state.joining_id.as_ref()) != Some(&joined.member_id) {
            return None;
        }
        state.identity = Some(MemberIdentity {
            member_id: joined.member_id.clone(),
            instance_id: self.settings.instance_id.clone(),
            generation: joined.generation,
        });
        state.joining_id = None;
        state.is_beating = true;
        state.next_heartbeat = now + self.settings.heartbeat_interval;
        Some(state.next_heartbeat.min(state.poll_deadline))
    }

    /// Has the member look at its group.
    pub(super) fn want(&self) {
        self.is_wanted.store(true, Ordering::Release);
        self.waiter.wake_among_others();
    }
}

impl Member {
    pub(super) fn new(
        coordinator: &Arc<Coordinator>,
        settings: MemberSettings,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Self {
        let state = LinkState {
            identity: None,
            joining_id: None,
            is_beating: false,
            heartbeat_interval: settings.heartbeat_interval,
            next_heartbeat: now,
            heartbeats: (0, None),
            poll_deadline: now + settings.max_poll_interval,
        };
        let own_id = fresh_member_id(&settings);
        let link = Link {
            settings,
            waiter: Arc::clone(waiter),
            is_wanted: AtomicBool::new(false),
            look_at: Mutex::default(),
            state: Mutex::new(state),
        };
        Member { coordinator: Arc::clone(coordinator), link: Arc::new(link), own_id }
    }

    /// Proves progress.
    pub(crate) fn note_poll(&self, now: Instant) {
        self.link.state.lock().poll_deadline = now + self.link.settings.max_poll_interval;
    }

    /// Heartbeats that were sent so far, and when the last one was.
    pub(crate) fn heartbeats(&self) -> (u64, Option<Instant>) {
        self.link.state.lock().heartbeats
    }

    /// Whether the group wants the member to look at it, since this was asked last.
    pub(crate) fn take_wish(&self) -> bool {
        self.link.is_wanted.load(Ordering::Relaxed) && self.link.is_wanted.swap(false, Ordering::AcqRel)
    }

    /// Who the member is; `None` if it is not in the group, or was put out of it.
    pub(crate) fn identity(&self) -> Option<MemberIdentity> {
        self.link.state.lock().identity.clone()
    }

    /// Whether the member is in its group, as far as it knows.
    pub(crate) fn is_in(&self) -> bool {
        self.link.state.lock().identity.is_some()
    }

    /// Forgets who the member is. With `keeps_id` only its generation.
    pub(crate) fn reset(&self, keeps_id: bool) {
        let mut state = self.link.state.lock();
        state.is_beating = false;
        state.identity =
            state.identity.take().filter(|_| keeps_id).map(|identity| MemberIdentity { generation: -1, ..identity });
    }

    /// Takes part in the next generation. Heartbeats pause until the answer is there.
    pub(crate) fn join(&self, protocols: Vec<Protocol>) -> Arc<Call> {
        let settings = &self.link.settings;
        let (member_id, fresh_id) = {
            let mut state = self.link.state.lock();
            state.is_beating = false;
            let member_id = state.identity.as_ref().map(|identity| identity.member_id.clone());
            // Who was refused tries again under the same name: the coordinator keeps one entry for it.
            let fresh_id = state.joining_id.take().unwrap_or_else(|| fresh_member_id(settings));
            state.joining_id = member_id.is_none().then(|| fresh_id.clone());
            (member_id, fresh_id)
        };
        let request = JoinGroup {
            member_id,
            fresh_id,
            requires_known_member_id: false, // an answer cannot get lost in here
            understands_skipping: true,
            instance_id: settings.instance_id.clone(),
            client_id: settings.client_id.clone(),
            client_host: LOCAL_HOST.to_owned(),
            session_timeout: settings.session_timeout,
            rebalance_timeout: settings.max_poll_interval,
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols,
        };
        self.announce(request.member_id.as_ref().unwrap_or(&request.fresh_id));
        self.coordinator.join(&settings.group, self.call(), request)
    }

    /// Makes the member known to the coordinator before it joins: the group may want it as soon as it is in.
    fn announce(&self, member_id: &str) {
        self.coordinator.links.lock().insert(member_id.to_owned(), &self.link);
    }

    fn call(&self) -> Arc<Call> {
        Call::new(&self.link.waiter, Some(&self.link))
    }

    /// Asks for the assignment; the leader brings everybody's.
    pub(crate) fn sync(&self, joined: &Joined, assignments: Vec<(String, Vec<u8>)>) -> Arc<Call> {
        let member = MemberIdentity {
            member_id: joined.member_id.clone(),
            instance_id: self.link.settings.instance_id.clone(),
            generation: joined.generation,
        };
        let (protocol_type, protocol) = (Some(PROTOCOL_TYPE.to_owned()), joined.protocol.clone());
        let request = SyncGroup { member, protocol_type, protocol, assignments };
        self.coordinator.sync(&self.link.settings.group, self.call(), request)
    }

    /// Joins a group whose coordinator shares out, or goes on in it, and tells what is not as it was when it spoke last: its
    /// subscription, by names and by pattern, and what it has. Returns the partitions that it may have, if the group says
    /// something about them.
    pub(crate) fn speak(
        &self,
        subscription: Option<(&[Arc<str>], Option<&str>)>,
        owned: Option<&BTreeSet<TopicIdPartition>>,
        now: Instant,
    ) -> Result<Option<BTreeSet<TopicIdPartition>>, Refusal> {
        let settings = &self.link.settings;
        let (topics, pattern) = subscription.unzip();
        let request = ConsumerHeartbeat {
            member_id: self.own_id.clone(),
            member_epoch: self.begin_to_speak(),
            instance_id: settings.instance_id.clone(),
            rack_id: settings.rack.clone(),
            rebalance_timeout: Some(settings.max_poll_interval),
            topics: topics.map(|topics| topics.iter().map(|topic| topic.to_string()).collect()),
            pattern: pattern.flatten().map(str::to_owned),
            assignor: settings.assignor.clone(),
            owned: owned.cloned(),
            client_id: settings.client_id.clone(),
            client_host: LOCAL_HOST.to_owned(),
        };
        if request.member_epoch == 0 {
            self.announce(&request.member_id);
        }
        let answer = self.coordinator.consumer_heartbeat(&settings.group, &request)?;
        let identity = MemberIdentity {
            member_id: request.member_id,
            instance_id: request.instance_id,
            generation: answer.member_epoch,
        };
        let next_look = {
            let mut state = self.link.state.lock();
            state.identity = Some(identity);
            state.joining_id = None;
            state.is_beating = true;
            state.heartbeat_interval = answer.heartbeat_interval;
            state.next_heartbeat = now + answer.heartbeat_interval;
            state.note_heartbeat(now);
            state.next_heartbeat.min(state.poll_deadline)
        };
        self.coordinator.look_after_at(&self.link, next_look);
        Ok(answer.assignment)
    }

    /// The epoch that the member speaks in; 0 if it is about to join.
    fn begin_to_speak(&self) -> i32 {
        let mut state = self.link.state.lock();
        if let Some(identity) = &state.identity {
            return identity.generation;
        }
        state.joining_id = Some(self.own_id.clone());
        0
    }

    /// Asks how the group is.
    pub(crate) fn heartbeat(&self) -> Result<(), Refusal> {
        let identity = self.identity().ok_or(Refusal::UnknownMemberId)?;
        self.coordinator.heartbeat(&self.link.settings.group, &identity)
    }

    /// Commits offsets as this member. `read` and `is_kept` are as in [`Coordinator::commit`].
    pub(crate) fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        read: &[Arc<Partition>],
        is_awaited: bool,
        is_kept: bool,
    ) -> Result<PendingWrite, Refusal> {
        let identity = self.identity().ok_or(Refusal::UnknownMemberId)?;
        self.coordinator.commit(&self.link.settings.group, Some(&identity), offsets, read, is_awaited, is_kept)
    }

    /// Whether it has not polled for too long.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.link.state.lock().poll_deadline <= now
    }

    /// Sends no heartbeats until the next join.
    #[cfg(feature = "simulation")]
    pub(crate) fn stop_heartbeats(&self) {
        self.link.state.lock().is_beating = false;
    }

    /// Leaves the group, unless it is not in.
    pub(crate) fn leave(&self) {
        let joining = self.link.state.lock().joining_id.take();
        let joining = joining.map(|member_id| MemberIdentity { member_id, instance_id: None, generation: -1 });
        if let Some(identity) = self.take_identity().or(joining) {
            self.coordinator.leave(&self.link.settings.group, &identity, false);
        }
    }

    fn take_identity(&self) -> Option<MemberIdentity> {
        let mut state = self.link.state.lock();
        state.is_beating = false;
        state.identity.take()
    }

    /// Stays in the group as far as that knows, until its session ends: a static member that comes back in time finds its
    /// assignment.
    pub(crate) fn abandon(&self) {
        self.link.state.lock().joining_id = None;
        if let Some(identity) = self.take_identity() {
            self.coordinator.leave(&self.link.settings.group, &identity, true);
        }
    }
}

/// As the coordinator makes them up in Kafka: a name that people recognize, and something that nobody else has.
fn fresh_member_id(settings: &MemberSettings) -> String {
    format!("{}-{}", settings.instance_id.as_deref().unwrap_or(&settings.client_id), Uuid::new_v4())
}

impl Drop for Member {
    fn drop(&mut self) {
        self.leave();
    }
}

/// What members in this process have for a host. With the process they are gone: the next open does not wait for them.
pub(super) const LOCAL_HOST: &str = "embedded";

/// Kafka's name for groups of consumers.
pub(super) const PROTOCOL_TYPE: &str = "consumer";
