//! A test harness for a classic group, with a fake log, a fake clock and the collected responses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock::{Clock, SystemClock};
use crate::error::Error;
use crate::group::GroupState;
use crate::group::classic::{ClassicConfig, ClassicGroup, GroupEffects};
use crate::group::event::{
    EventTime, GroupError, GroupResponse, JoinGroup, JoinGroupResponse, LeavingMember, MemberIdentity, Protocol,
    RequestId, SyncGroup,
};
use crate::group::record::GroupMetadata;
use crate::sync::{Arc, OnceLock};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The default session timeout of test members. The rebalance timeout and the initial rebalance delay follow.
pub(super) const SESSION: Duration = Duration::from_secs(45);
pub(super) const REBALANCE: Duration = Duration::from_secs(120);
pub(super) const DELAY: Duration = Duration::from_secs(3);

/// A classic group whose records are written synchronously to a fake log.
#[derive(Clone, Debug)]
pub(super) struct TestGroup {
    pub(super) config: Arc<ClassicConfig>,
    pub(super) group: ClassicGroup,
    pub(super) now: EventTime,
    /// Whether appends to the fake log fail.
    pub(super) is_failing: bool,
    /// The number of attempted appends.
    pub(super) appends: usize,
    /// The last record that was appended successfully.
    pub(super) recorded: Option<Arc<GroupMetadata>>,
    pub(super) responses: BTreeMap<RequestId, GroupResponse>,
    pub(super) notified: Vec<String>,
    request_count: u64,
}

impl TestGroup {
    pub(super) fn new() -> Self {
        TestGroup::with_config(ClassicConfig {
            session_timeout_min: SECOND,
            session_timeout_max: 1800 * SECOND,
            initial_rebalance_delay: DELAY,
            size_max: usize::MAX,
            subscriptions_len_max: usize::MAX,
        })
    }

    pub(super) fn with_config(config: ClassicConfig) -> Self {
        static START: OnceLock<Instant> = OnceLock::new();
        let config = Arc::new(config);
        TestGroup {
            group: ClassicGroup::new(&config),
            config,
            now: EventTime { instant: *START.get_or_init(|| SystemClock.instant()), timestamp: 1_700_000_000_000 },
            is_failing: false,
            appends: 0,
            recorded: None,
            responses: BTreeMap::new(),
            notified: Vec::new(),
            request_count: 0,
        }
    }

    /// Creates a stable group of the members `ids`. The first is the leader. Each member's assignment is its own id.
    pub(super) fn stable(ids: &[&str]) -> Self {
        let mut group = TestGroup::completing(ids);
        group.sync_all(ids);
        assert_eq!(group.state(), GroupState::Stable);
        group.notified.clear();
        group
    }

    /// Creates a group of the members `ids` in `CompletingRebalance`. The first is the leader.
    pub(super) fn completing(ids: &[&str]) -> Self {
        let mut group = TestGroup::new();
        for id in ids {
            group.join(new_member(id));
        }
        while group.state() == GroupState::PreparingRebalance {
            group.advance_time(DELAY);
        }
        assert_eq!(group.state(), GroupState::CompletingRebalance);
        group.responses.clear();
        group
    }

    pub(super) fn state(&self) -> GroupState {
        self.group.state()
    }

    pub(super) fn next_request_id(&mut self) -> RequestId {
        self.request_count += 1;
        RequestId(self.request_count)
    }

    pub(super) fn join(&mut self, request: JoinGroup) -> RequestId {
        let call = self.next_request_id();
        let effects = self.group.join(call, request, self.now);
        self.apply_effects(effects);
        call
    }

    /// Rejoins the members `ids` with the default metadata.
    pub(super) fn join_all(&mut self, ids: &[&str]) -> Vec<RequestId> {
        ids.iter().map(|id| self.join(known_member(id))).collect()
    }

    pub(super) fn sync(&mut self, request: SyncGroup) -> RequestId {
        let call = self.next_request_id();
        let effects = self.group.sync(call, request, self.now);
        self.apply_effects(effects);
        call
    }

    /// Sends `SyncGroup` for each of `ids`. Every request carries a full assignment, but the group uses only the
    /// leader's.
    pub(super) fn sync_all(&mut self, ids: &[&str]) -> Vec<RequestId> {
        let assignments: Vec<_> = ids.iter().map(|id| ((*id).to_owned(), id.as_bytes().to_vec())).collect();
        let request =
            |group: &Self, id| SyncGroup { assignments: assignments.clone(), ..sync_request(&group.identity(id)) };
        ids.iter().map(|id| self.sync(request(self, id))).collect()
    }

    pub(super) fn heartbeat(&mut self, id: &str) -> Result<(), GroupError> {
        let identity = self.identity(id);
        self.group.heartbeat(&identity, self.now)
    }

    pub(super) fn leave(&mut self, leaving: &[LeavingMember]) -> Vec<Result<(), GroupError>> {
        let (results, effects) = self.group.leave(leaving, self.now);
        self.apply_effects(effects);
        results
    }

    /// Returns the identity of the member `id` in the current generation.
    pub(super) fn identity(&self, id: &str) -> MemberIdentity {
        MemberIdentity { member_id: id.to_owned(), instance_id: None, generation: self.group.generation() }
    }

    /// Advances the clock by `time`, and runs each timer at its deadline.
    pub(super) fn advance_time(&mut self, time: Duration) {
        let end = self.now.instant + time;
        while let Some(deadline) = self.group.next_deadline().filter(|deadline| *deadline <= end) {
            self.set_time(deadline.max(self.now.instant));
            let effects = self.group.run_due_timers(self.now);
            self.apply_effects(effects);
        }
        self.set_time(end);
    }

    fn set_time(&mut self, to: Instant) {
        self.now.timestamp += i64::try_from((to - self.now.instant).as_millis()).unwrap();
        self.now.instant = to;
    }

    /// Processes the effects of an event as the coordinator does: collects the responses and appends the record.
    pub(super) fn apply_effects(&mut self, mut effects: GroupEffects) {
        loop {
            for (call, response) in effects.responses {
                assert!(self.responses.insert(call, response).is_none(), "{call:?} got a second response");
            }
            self.notified.extend(effects.notified);
            let Some(record) = effects.record else { break };
            self.appends += 1;
            let failure = GroupError::Unwritten(Error::illegal_argument("the disk is full"));
            let outcome = if self.is_failing { Err(failure) } else { Ok(()) };
            effects = self.group.on_record_written(&record, outcome.clone(), self.now);
            if outcome.is_ok() {
                self.recorded = Some(Arc::new(record));
            }
        }
    }

    /// Returns the outcome of a request: `waits`, `ok` or the name of the error.
    pub(super) fn outcome(&self, call: RequestId) -> String {
        match self.responses.get(&call) {
            None => "waits".to_owned(),
            Some(GroupResponse::Join(response)) => name(response),
            Some(GroupResponse::Sync(response)) => name(response),
        }
    }

    /// Returns the response to a `JoinGroup` request. Panics unless it succeeded.
    #[track_caller]
    pub(super) fn joined(&self, call: RequestId) -> &JoinGroupResponse {
        match self.responses.get(&call) {
            Some(GroupResponse::Join(Ok(joined))) => joined,
            other => panic!("{call:?} got {other:?}"),
        }
    }

    /// Returns the assignment from a `SyncGroup` response. Panics unless the request succeeded.
    #[track_caller]
    pub(super) fn synced(&self, call: RequestId) -> &[u8] {
        match self.responses.get(&call) {
            Some(GroupResponse::Sync(Ok(assignment))) => assignment,
            other => panic!("{call:?} got {other:?}"),
        }
    }
}

/// Returns `ok`, or the name of the error's variant without its fields.
pub(super) fn name<T>(result: &Result<T, GroupError>) -> String {
    match result {
        Ok(_) => "ok".to_owned(),
        Err(error) => format!("{error:?}").split([' ', '(']).next().unwrap().to_owned(),
    }
}

/// Builds the first `JoinGroup` request of a member, which is given the id `id` without a second round trip.
pub(super) fn new_member(id: &str) -> JoinGroup {
    JoinGroup {
        member_id: None,
        new_member_id: id.to_owned(),
        requires_known_member_id: false,
        supports_skip_assignment: true,
        instance_id: None,
        client_id: format!("client of {id}"),
        client_host: "/127.0.0.1".to_owned(),
        session_timeout: SESSION,
        rebalance_timeout: REBALANCE,
        protocol_type: "consumer".to_owned(),
        protocols: protocols(&["range"]),
    }
}

/// Builds the `JoinGroup` request of an existing member.
pub(super) fn known_member(id: &str) -> JoinGroup {
    JoinGroup { member_id: Some(id.to_owned()), ..new_member("never used") }
}

/// Builds the `JoinGroup` request of a static member that has no member id.
pub(super) fn static_member(instance_id: &str, fresh_id: &str) -> JoinGroup {
    JoinGroup { instance_id: Some(instance_id.to_owned()), ..new_member(fresh_id) }
}

/// Builds a list of assignors. The metadata of each is its own name.
pub(super) fn protocols(names: &[&str]) -> Vec<Protocol> {
    names
        .iter()
        .map(|assignor| Protocol { name: (*assignor).to_owned(), metadata: assignor.as_bytes().to_vec() })
        .collect()
}

pub(super) fn sync_request(member: &MemberIdentity) -> SyncGroup {
    SyncGroup { member: member.clone(), protocol_type: None, protocol: None, assignments: Vec::new() }
}

/// Builds a member's entry in a `LeaveGroup` request.
pub(super) fn leaving(id: &str) -> LeavingMember {
    LeavingMember { member_id: Some(id.to_owned()), instance_id: None }
}
