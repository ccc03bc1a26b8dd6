//! The client side of an in-process group member.
//!
//! It calls the coordinator directly and sends no periodic heartbeats itself. The coordinator's timer sends them on its
//! behalf, for as long as the consumer keeps polling.

use std::time::{Duration, Instant};

use super::coordinator::GroupCoordinator;
use super::event::{
    ConsumerHeartbeat, GroupError, GroupResponse, JoinGroup, JoinGroupResponse, MemberIdentity, Protocol, SyncGroup,
};
use super::record::TopicIdPartition;
use crate::client_types::OffsetAndMetadata;
use crate::collections::SortedSet;
use crate::random::random_uuid;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// The identity and timeouts of an in-process member.
#[derive(Clone, Debug)]
pub(crate) struct MemberSettings {
    pub(crate) group: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    /// `client.rack`. Used only with the consumer protocol.
    pub(crate) rack: Option<String>,
    /// The server-side assignor that the member requests. Used only with the consumer protocol.
    pub(crate) assignor: Option<String>,
    /// Used only with the classic protocol. With the consumer protocol, the broker sets one timeout for all members.
    pub(crate) session_timeout: Duration,
    /// The initial heartbeat interval. With the consumer protocol, the coordinator's responses override it.
    pub(crate) heartbeat_interval: Duration,
    /// The maximum time between two polls. It is also the member's rebalance timeout.
    pub(crate) max_poll_interval: Duration,
}

/// An in-process consumer's handle to its group, whether or not it has joined yet. Dropping it leaves the group
/// immediately, also during a panic.
#[derive(Debug)]
pub(crate) struct InProcessMember {
    coordinator: Arc<GroupCoordinator>,
    shared: Arc<MemberSharedWithCoordinator>,
    /// The member id for the consumer protocol, which stays the same for the member's lifetime (KIP-1082).
    client_generated_member_id: String,
}

/// The state that an in-process member shares with the coordinator.
#[derive(Debug)]
pub(super) struct MemberSharedWithCoordinator {
    pub(super) settings: MemberSettings,
    /// Woken when the member must act or a response arrives.
    pub(super) waiter: Arc<Waiter>,
    /// Whether the group has changed in a way that the member must react to, such as a rebalance. The coordinator sets
    /// this flag and the member clears it. Reading a stale `false` is harmless, because the coordinator wakes the
    /// member after setting it.
    has_group_change_notification: AtomicBool,
    /// When the member's next heartbeat or poll timeout is due. This mirrors the member's entry in `InProcessMembers`,
    /// and is changed only while that registry is locked.
    pub(super) next_liveness_check: Mutex<Option<(Instant, usize)>>,
    state: Mutex<MemberLivenessState>,
}

#[derive(Debug)]
struct MemberLivenessState {
    /// `None` if the member has not joined, or is no longer in the group.
    identity: Option<MemberIdentity>,
    /// The member id proposed in the member's first `JoinGroup` request. `None` once the response has arrived.
    member_id_of_pending_join: Option<String>,
    /// Whether the timer sends heartbeats for the member. True from a join response until the next join request.
    are_heartbeats_enabled: bool,
    heartbeat_interval: Duration,
    next_heartbeat: Instant,
    /// The number of heartbeats sent, and the time of the last one.
    heartbeat_count_and_last_time: (u64, Option<Instant>),
    /// The time at which the member exceeds `max.poll.interval.ms` unless it polls again.
    poll_deadline: Instant,
}

impl MemberLivenessState {
    /// Records that the member is in the group as `identity`. Returns when the timer must next check it.
    fn start_heartbeats(&mut self, identity: MemberIdentity, first_heartbeat: Instant) -> Instant {
        self.identity = Some(identity);
        self.member_id_of_pending_join = None;
        self.are_heartbeats_enabled = true;
        self.next_heartbeat = first_heartbeat;
        first_heartbeat.min(self.poll_deadline)
    }

    fn record_heartbeat(&mut self, now: Instant) {
        self.heartbeat_count_and_last_time = (self.heartbeat_count_and_last_time.0 + 1, Some(now));
    }
}

/// A slot for the response to a classic join or sync request, which may be filled later.
#[derive(Debug)]
pub(crate) struct PendingResponse {
    response: Mutex<Option<GroupResponse>>,
    /// Woken when the response arrives.
    waiter: Arc<Waiter>,
    /// The requesting member, if it is in this process.
    pub(super) in_process_member: Option<Arc<MemberSharedWithCoordinator>>,
}

impl PendingResponse {
    pub(super) fn new(waiter: &Arc<Waiter>, link: Option<&Arc<MemberSharedWithCoordinator>>) -> Arc<Self> {
        Arc::new(PendingResponse {
            response: Mutex::new(None),
            waiter: Arc::clone(waiter),
            in_process_member: link.cloned(),
        })
    }

    pub(super) fn complete(&self, response: GroupResponse) {
        *self.response.lock() = Some(response);
        self.waiter.wake_catching_panic();
    }

    /// Takes the response if it has arrived. Later calls return `None`.
    pub(crate) fn take(&self) -> Option<GroupResponse> {
        self.response.lock().take()
    }
}

/// The action that the coordinator's timer must take for an in-process member: none, a heartbeat, or an eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MemberTimerAction {
    Nothing,
    Heartbeat(MemberIdentity),
    /// Remove the member, because it has exceeded `max.poll.interval.ms`.
    Eviction(MemberIdentity),
}

/// The maximum time by which a heartbeat is sent early, so that the heartbeats of many members are batched. A wake-up
/// of the timer costs more than a heartbeat.
pub(super) const MAX_HEARTBEAT_EARLINESS: Duration = Duration::from_millis(50);

impl MemberSharedWithCoordinator {
    /// Returns whether a heartbeat or an eviction of the member is due at `now`, and when to call this again. The
    /// member's state is updated as if the caller had already sent the heartbeat or evicted the member.
    pub(super) fn take_due_timer_action(&self, now: Instant) -> (MemberTimerAction, Option<Instant>) {
        let mut state = self.state.lock();
        let Some(identity) = state.identity.clone().filter(|_| state.are_heartbeats_enabled) else {
            return (MemberTimerAction::Nothing, None);
        };
        if state.poll_deadline <= now {
            state.identity = None;
            state.are_heartbeats_enabled = false;
            return (MemberTimerAction::Eviction(identity), None);
        }
        let mut due = MemberTimerAction::Nothing;
        if state.next_heartbeat <= now + MAX_HEARTBEAT_EARLINESS.min(state.heartbeat_interval / 32) {
            state.next_heartbeat = now + state.heartbeat_interval;
            state.record_heartbeat(now);
            due = MemberTimerAction::Heartbeat(identity);
        }
        (due, Some(state.next_heartbeat.min(state.poll_deadline)))
    }

    /// Handles a successful `JoinGroup` response: stores the new generation and enables the member's heartbeats. They
    /// start right away, without waiting for the consumer's next poll. Returns when the first heartbeat or poll timeout
    /// is due, or `None` if the member has left meanwhile.
    pub(super) fn on_joined(&self, joined: &JoinGroupResponse, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        let known = state.identity.as_ref().map(|identity| &identity.member_id);
        if known.or(state.member_id_of_pending_join.as_ref()) != Some(&joined.member_id) {
            return None;
        }
        Some(state.start_heartbeats(self.identity_in(joined), now + self.settings.heartbeat_interval))
    }

    fn identity_in(&self, joined: &JoinGroupResponse) -> MemberIdentity {
        let instance_id = self.settings.instance_id.clone();
        MemberIdentity { member_id: joined.member_id.clone(), instance_id, generation: joined.generation }
    }

    /// Sets `has_group_change_notification` and wakes the member, so that it checks for a rebalance or a new
    /// assignment.
    pub(super) fn notify(&self) {
        self.has_group_change_notification.store(true, Ordering::Release);
        self.waiter.wake_catching_panic();
    }
}

impl InProcessMember {
    pub(super) fn new(
        coordinator: &Arc<GroupCoordinator>,
        settings: MemberSettings,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Self {
        let state = MemberLivenessState {
            identity: None,
            member_id_of_pending_join: None,
            are_heartbeats_enabled: false,
            heartbeat_interval: settings.heartbeat_interval,
            next_heartbeat: now,
            heartbeat_count_and_last_time: (0, None),
            poll_deadline: now + settings.max_poll_interval,
        };
        let client_generated_member_id = fresh_member_id(&settings);
        let link = MemberSharedWithCoordinator {
            settings,
            waiter: Arc::clone(waiter),
            has_group_change_notification: AtomicBool::new(false),
            next_liveness_check: Mutex::default(),
            state: Mutex::new(state),
        };
        InProcessMember { coordinator: Arc::clone(coordinator), shared: Arc::new(link), client_generated_member_id }
    }

    /// Restarts the `max.poll.interval.ms` timer.
    pub(crate) fn on_poll(&self, now: Instant) {
        self.shared.state.lock().poll_deadline = now + self.shared.settings.max_poll_interval;
    }

    /// Returns the number of heartbeats sent, and the time of the last one.
    pub(crate) fn heartbeat_count_and_last_time(&self) -> (u64, Option<Instant>) {
        self.shared.state.lock().heartbeat_count_and_last_time
    }

    /// Returns whether the coordinator has notified the member since the last call, and clears that flag.
    pub(crate) fn take_group_change_notification(&self) -> bool {
        self.shared.has_group_change_notification.load(Ordering::Relaxed)
            && self.shared.has_group_change_notification.swap(false, Ordering::AcqRel)
    }

    /// Returns the member's identity, or `None` if it has not joined or was removed from the group.
    pub(crate) fn identity(&self) -> Option<MemberIdentity> {
        self.shared.state.lock().identity.clone()
    }

    /// Returns whether the member believes that it is in the group.
    pub(crate) fn is_in_group(&self) -> bool {
        self.shared.state.lock().identity.is_some()
    }

    /// Stops the member's heartbeats and forgets its generation. Also forgets its member id, unless `keeps_member_id`
    /// is set.
    pub(crate) fn reset_membership(&self, keeps_member_id: bool) {
        let mut state = self.shared.state.lock();
        state.are_heartbeats_enabled = false;
        state.identity = state
            .identity
            .take()
            .filter(|_| keeps_member_id)
            .map(|identity| MemberIdentity { generation: -1, ..identity });
    }

    /// Sends a classic `JoinGroup` request. Heartbeats pause until the response arrives.
    pub(crate) fn join(&self, protocols: Vec<Protocol>) -> Arc<PendingResponse> {
        let settings = &self.shared.settings;
        let (member_id, fresh_id) = {
            let mut state = self.shared.state.lock();
            state.are_heartbeats_enabled = false;
            let member_id = state.identity.as_ref().map(|identity| identity.member_id.clone());
            // If the first join was rejected, propose the same member id again, so that the coordinator keeps only one
            // entry for this member.
            let fresh_id = state.member_id_of_pending_join.take().unwrap_or_else(|| fresh_member_id(settings));
            state.member_id_of_pending_join = member_id.is_none().then(|| fresh_id.clone());
            (member_id, fresh_id)
        };
        let request = JoinGroup {
            member_id,
            new_member_id: fresh_id,
            requires_known_member_id: false, // an in-process response cannot get lost
            supports_skip_assignment: true,
            instance_id: settings.instance_id.clone(),
            client_id: settings.client_id.clone(),
            client_host: IN_PROCESS_CLIENT_HOST.to_owned(),
            session_timeout: settings.session_timeout,
            rebalance_timeout: settings.max_poll_interval,
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols,
        };
        self.register_with_coordinator(request.member_id.as_ref().unwrap_or(&request.new_member_id));
        self.coordinator.join(&settings.group, self.new_pending_response(), request)
    }

    /// Registers the member with the coordinator, so that the coordinator can wake it. This must happen before the
    /// member joins, because a notification can arrive as soon as it is admitted.
    fn register_with_coordinator(&self, member_id: &str) {
        self.coordinator.in_process_members.lock().insert(member_id.to_owned(), &self.shared);
    }

    fn new_pending_response(&self) -> Arc<PendingResponse> {
        PendingResponse::new(&self.shared.waiter, Some(&self.shared))
    }

    /// Sends a classic `SyncGroup` request. The leader passes the assignments of all members.
    pub(crate) fn sync(&self, joined: &JoinGroupResponse, assignments: Vec<(String, Vec<u8>)>) -> Arc<PendingResponse> {
        let member = self.shared.identity_in(joined);
        let (protocol_type, protocol) = (Some(PROTOCOL_TYPE.to_owned()), joined.protocol.clone());
        let request = SyncGroup { member, protocol_type, protocol, assignments };
        self.coordinator.sync(&self.shared.settings.group, self.new_pending_response(), request)
    }

    /// Sends a KIP-848 heartbeat, which joins the group if necessary. `subscription` (topic names and pattern) and
    /// `owned` are `None` if they are unchanged since the last heartbeat. Returns the member's assignment if the
    /// response has one.
    pub(crate) fn consumer_heartbeat(
        &self,
        subscription: Option<(&[Arc<str>], Option<&str>)>,
        owned: Option<&SortedSet<TopicIdPartition>>,
        now: Instant,
    ) -> Result<Option<SortedSet<TopicIdPartition>>, GroupError> {
        let settings = &self.shared.settings;
        let (topics, pattern) = subscription.unzip();
        let request = ConsumerHeartbeat {
            member_id: self.client_generated_member_id.clone(),
            member_epoch: self.next_heartbeat_epoch(),
            instance_id: settings.instance_id.clone(),
            rack_id: settings.rack.clone(),
            rebalance_timeout: Some(settings.max_poll_interval),
            topics: topics.map(|topics| topics.iter().map(|topic| topic.to_string()).collect()),
            pattern: pattern.flatten().map(str::to_owned),
            assignor: settings.assignor.clone(),
            owned_partitions: owned.cloned(),
            client_id: settings.client_id.clone(),
            client_host: IN_PROCESS_CLIENT_HOST.to_owned(),
        };
        if request.member_epoch == 0 {
            self.register_with_coordinator(&request.member_id);
        }
        let response = self.coordinator.consumer_heartbeat(&settings.group, &request)?;
        let identity = MemberIdentity {
            member_id: request.member_id,
            instance_id: request.instance_id,
            generation: response.member_epoch,
        };
        let next_check = {
            let mut state = self.shared.state.lock();
            state.heartbeat_interval = response.heartbeat_interval;
            state.record_heartbeat(now);
            state.start_heartbeats(identity, now + response.heartbeat_interval)
        };
        self.coordinator.schedule_member_liveness_check(&self.shared, next_check);
        Ok(response.assignment)
    }

    /// Returns the member epoch for the next heartbeat. If the member has not joined, marks it as joining and returns
    /// 0.
    fn next_heartbeat_epoch(&self) -> i32 {
        let mut state = self.shared.state.lock();
        if let Some(identity) = &state.identity {
            return identity.generation;
        }
        state.member_id_of_pending_join = Some(self.client_generated_member_id.clone());
        0
    }

    /// Sends a heartbeat now, to learn whether the member is still in the group and whether it must rejoin.
    pub(crate) fn heartbeat(&self) -> Result<(), GroupError> {
        let identity = self.identity().ok_or(GroupError::UnknownMemberId)?;
        self.coordinator.heartbeat(&self.shared.settings.group, &identity)
    }

    /// Commits offsets as this member. The parameters are those of [`GroupCoordinator::commit`].
    pub(crate) fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        source_partitions: &[Arc<Partition>],
        is_awaited: bool,
        still_owned: bool,
    ) -> Result<PendingWrite, GroupError> {
        let identity = self.identity().ok_or(GroupError::UnknownMemberId)?;
        let group = &self.shared.settings.group;
        self.coordinator.commit(group, Some(&identity), offsets, source_partitions, is_awaited, still_owned)
    }

    /// Returns whether the member has exceeded `max.poll.interval.ms`.
    pub(crate) fn has_exceeded_max_poll_interval(&self, now: Instant) -> bool {
        self.shared.state.lock().poll_deadline <= now
    }

    /// Stops the heartbeats until the next join.
    #[cfg(feature = "simulation")]
    pub(crate) fn stop_heartbeats(&self) {
        self.shared.state.lock().are_heartbeats_enabled = false;
    }

    /// Leaves the group. Does nothing if the member has neither joined nor started to join.
    pub(crate) fn leave(&self) {
        let joining = self.shared.state.lock().member_id_of_pending_join.take();
        let joining = joining.map(|member_id| MemberIdentity { member_id, instance_id: None, generation: -1 });
        if let Some(identity) = self.take_identity().or(joining) {
            self.coordinator.leave(&self.shared.settings.group, &identity, false);
        }
    }

    fn take_identity(&self) -> Option<MemberIdentity> {
        let mut state = self.shared.state.lock();
        state.are_heartbeats_enabled = false;
        state.identity.take()
    }

    /// Stops heartbeats without leaving, so that the group keeps the member until its session expires. A static member
    /// that returns in time gets its assignment back.
    pub(crate) fn leave_temporarily(&self) {
        self.shared.state.lock().member_id_of_pending_join = None;
        if let Some(identity) = self.take_identity() {
            self.coordinator.leave(&self.shared.settings.group, &identity, true);
        }
    }
}

/// Generates a member id as Kafka's coordinator does: the instance id or client id, followed by a random UUID.
fn fresh_member_id(settings: &MemberSettings) -> String {
    format!("{}-{}", settings.instance_id.as_deref().unwrap_or(&settings.client_id), random_uuid())
}

impl Drop for InProcessMember {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The client host name that is recorded for in-process members. Such members die with the process, so the next broker
/// start removes them without waiting for their sessions to expire.
pub(super) const IN_PROCESS_CLIENT_HOST: &str = "embedded";

/// Kafka's protocol type for consumer groups.
pub(super) const PROTOCOL_TYPE: &str = "consumer";
