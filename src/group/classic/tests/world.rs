//! A model of a classic group with clients that behave like Kafka's, or stall. The invariants are checked after each
//! step.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::time::{Duration, Instant};

use super::client::{ClientKind, ClientState, ModelClient};
use super::test_group::*;
use crate::group::GroupState;
use crate::group::classic::phase::{ClassicPhase, InitialRebalanceDelay};
use crate::group::classic::{ClassicConfig, ClassicGroup, GroupEffects};
use crate::group::event::{GroupError, GroupResponse, JoinGroup, MemberIdentity, Protocol, RequestId, SyncGroup};

/// One tick of model time. All timeouts are two ticks, like the fixed timeout of a new member, and the initial
/// rebalance delay is one. Any timer can therefore expire before any other.
const TICK: Duration = Duration::from_secs(150);

/// The bit set of the model's two partitions.
const PARTITIONS: u8 = 0b11;

/// One step of the model. The number is the index of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ModelAction {
    Join(usize),
    Sync(usize),
    Heartbeat(usize),
    Commit(usize),
    Leave(usize),
    /// Time advances by one tick.
    Tick,
    /// The engine is killed and reopened.
    Reopen,
}

/// A bug that is injected on purpose, to show that the model checker detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedBug {
    /// Requests from old generations are treated as current.
    AcceptOldGenerations,
    /// A rebalance does not increment the generation.
    KeepGeneration,
    /// A member's leaving does not trigger a rebalance.
    NoRebalanceOnLeave,
    /// Timers never fire.
    NoTimers,
}

/// One state of the model: a group and its clients.
#[derive(Clone, Debug)]
pub(super) struct GroupModel {
    pub(super) test: TestGroup,
    clients: Vec<ModelClient>,
    /// The requests that have no response yet.
    waiting_requests: BTreeSet<RequestId>,
    /// The number of restarts that are still allowed.
    reopens: usize,
    sabotage: Option<InjectedBug>,
}

impl GroupModel {
    pub(super) fn new(kinds: &[ClientKind], reopens: usize, sabotage: Option<InjectedBug>) -> Self {
        let config = ClassicConfig {
            session_timeout_min: TICK,
            session_timeout_max: 2 * TICK,
            initial_rebalance_delay: TICK,
            size_max: usize::MAX,
            subscriptions_len_max: usize::MAX,
        };
        let clients = kinds.iter().map(|kind| ModelClient::new(*kind)).collect();
        GroupModel {
            test: TestGroup::with_config(config),
            clients,
            waiting_requests: BTreeSet::new(),
            reopens,
            sabotage,
        }
    }

    /// Returns all actions that are possible in this state. A crashed client needs no action of its own: it is simply
    /// never chosen again.
    pub(super) fn actions(&self) -> Vec<ModelAction> {
        let mut actions = vec![ModelAction::Tick];
        actions.extend((self.reopens > 0).then_some(ModelAction::Reopen));
        for (number, client) in self.clients.iter().enumerate() {
            // A new member must not abandon its first join, because each retry would add another member and the state
            // space would be infinite.
            let is_lost = client.kind == ClientKind::Dynamic && client.member_id.is_none();
            if client.state != ClientState::Fenced && !(is_lost && client.state != ClientState::Unjoined) {
                actions.push(ModelAction::Join(number));
            }
            if matches!(client.state, ClientState::Joined(_) | ClientState::Syncing(_) | ClientState::Member) {
                actions.push(ModelAction::Sync(number));
            }
            if client.member_id.is_some() {
                actions.push(ModelAction::Leave(number));
            }
            if 0 <= client.generation {
                actions.extend([ModelAction::Heartbeat(number), ModelAction::Commit(number)]);
            }
        }
        actions
    }

    /// Returns the action that a well-behaved client would take next, or a tick if all are waiting. `live` is the bit
    /// set of the clients that act at all.
    pub(super) fn progress_action(&self, live: u8) -> ModelAction {
        let is_preparing = self.test.state() == GroupState::PreparingRebalance;
        let action = self.live(live).find_map(|(number, client)| match client.state {
            ClientState::Unjoined => Some(ModelAction::Join(number)),
            ClientState::Member if is_preparing || !self.is_current_member(client) => Some(ModelAction::Join(number)),
            ClientState::Member if self.needs_heartbeat(client) => Some(ModelAction::Heartbeat(number)),
            ClientState::Joined(_) => Some(ModelAction::Sync(number)),
            _ => None,
        });
        action.unwrap_or(ModelAction::Tick)
    }

    fn live(&self, live: u8) -> impl Iterator<Item = (usize, &ModelClient)> + Clone {
        let is_live =
            move |number: usize, client: &ModelClient| live & 1 << number != 0 && client.state != ClientState::Fenced;
        self.clients.iter().enumerate().filter(move |(number, client)| is_live(*number, client))
    }

    /// Returns whether the client is a member of the group's current generation.
    fn is_current_member(&self, client: &ModelClient) -> bool {
        let is_member = client.member_id.as_ref().is_some_and(|id| self.test.group.members.get(id).is_some());
        is_member && client.generation == self.test.group.generation()
    }

    fn needs_heartbeat(&self, client: &ModelClient) -> bool {
        let member = client.member_id.as_ref().and_then(|id| self.test.group.members.get(id));
        member.is_none_or(|member| member.session_deadline <= self.test.now.instant + TICK)
    }

    /// Returns whether the group has converged: its members are exactly the live clients, they are in the current
    /// generation, and every partition has an owner.
    pub(super) fn has_converged(&self, live: u8) -> bool {
        let (group, live) = (&self.test.group, self.live(live));
        if live.clone().next().is_none() {
            return group.state() == GroupState::Empty && self.waiting_requests.is_empty();
        }
        group.state() == GroupState::Stable
            && self.waiting_requests.is_empty()
            && live.clone().all(|(_, client)| client.state == ClientState::Member && self.is_current_member(client))
            && live.clone().count() == group.members.len()
            && live.fold(0, |owned, (_, client)| owned | client.owned) == PARTITIONS
    }

    /// Performs an action and checks the invariants. Returns whether the action attempted a log append.
    pub(super) fn step(&mut self, action: ModelAction, is_failing: bool) -> Result<bool, String> {
        let (appends, generation) = (self.test.appends, self.test.group.generation);
        self.test.is_failing = is_failing;
        match action {
            ModelAction::Join(number) => self.join(number),
            ModelAction::Sync(number) => self.sync(number),
            ModelAction::Heartbeat(number) => {
                match self.test.group.heartbeat(&self.identity(number), self.test.now) {
                    Ok(()) | Err(GroupError::RebalanceInProgress) => {} // the client may or may not rejoin later
                    Err(error) => self.clients[number].on_error(&error),
                }
            }
            ModelAction::Commit(number) => self.commit(number)?,
            ModelAction::Leave(number) => self.leave(number),
            ModelAction::Tick if self.sabotage == Some(InjectedBug::NoTimers) => self.test.now.instant += TICK,
            ModelAction::Tick => self.test.advance_time(TICK),
            ModelAction::Reopen => self.reopen(),
        }
        if self.sabotage == Some(InjectedBug::KeepGeneration) && generation > 0 {
            self.reset_generation(generation);
        }
        self.test.notified.clear();
        self.deliver()?;
        self.normalize();
        self.check()?;
        Ok(appends < self.test.appends)
    }

    fn join(&mut self, number: usize) {
        let client = &self.clients[number];
        let instance_id = (client.kind == ClientKind::Static).then(|| "i".to_owned());
        let request = JoinGroup {
            member_id: client.member_id.clone(),
            requires_known_member_id: client.kind == ClientKind::TwoStepJoin,
            instance_id,
            session_timeout: 2 * TICK,
            rebalance_timeout: 2 * TICK,
            client_id: String::new(),
            client_host: String::new(),
            protocols: vec![Protocol { name: "range".to_owned(), metadata: vec![] }],
            ..new_member(&self.fresh_id())
        };
        let call = self.test.join(request);
        self.waiting_requests.insert(call);
        self.clients[number].owned = 0; // an eager client revokes its partitions before it joins
        self.clients[number].state = ClientState::Joining(call);
    }

    fn reset_generation(&mut self, generation: i32) {
        self.test.group.generation = generation;
        for response in self.test.responses.values_mut() {
            if let GroupResponse::Join(Ok(joined)) = response {
                joined.generation = generation;
            }
        }
    }

    fn sync(&mut self, number: usize) {
        let members = match &self.clients[number].state {
            ClientState::Joined(members) => members.clone(),
            _ => Vec::new(),
        };
        let share = |index| match (members.len(), index) {
            (1, _) => PARTITIONS,
            (_, 0 | 1) => 1 << index,
            _ => 0,
        };
        let assignments = members.iter().enumerate().map(|(index, id)| (id.clone(), vec![share(index)])).collect();
        let call = self.test.sync(SyncGroup { assignments, ..sync_request(&self.identity(number)) });
        self.waiting_requests.insert(call);
        self.clients[number].state = ClientState::Syncing(call);
    }

    fn commit(&mut self, number: usize) -> Result<(), String> {
        let client = &self.clients[number];
        if self.test.group.validate_offset_commit(Some(&self.identity(number)), self.test.now).is_err() {
            return Ok(());
        }
        if !self.is_current_member(client) {
            return Err(format!("a commit of {client:?} was accepted in generation {}", self.test.group.generation()));
        }
        Ok(())
    }

    fn leave(&mut self, number: usize) {
        let Some(id) = mem::take(&mut self.clients[number].member_id) else { return };
        if self.sabotage == Some(InjectedBug::NoRebalanceOnLeave) {
            let mut effects = GroupEffects::default();
            self.test.group.remove_member(&id, &mut effects);
            self.test.apply_effects(effects);
        } else {
            self.test.leave(&[leaving(&id)]);
        }
        self.clients[number] = ModelClient::new(self.clients[number].kind);
    }

    fn reopen(&mut self) {
        let config = &self.test.config;
        self.test.group = match &self.test.recorded {
            Some(recorded) => ClassicGroup::restore(config, recorded, self.test.now, |_| false),
            None => ClassicGroup::new(config),
        };
        self.reopens -= 1;
        self.waiting_requests.clear();
        for client in &mut self.clients {
            if let ClientState::Joining(_) | ClientState::Syncing(_) = client.state {
                client.on_error(&GroupError::CoordinatorNotAvailable);
            }
        }
    }

    /// Delivers the collected responses to the clients.
    fn deliver(&mut self) -> Result<(), String> {
        for (call, response) in mem::take(&mut self.test.responses) {
            if !self.waiting_requests.remove(&call) {
                return Err(format!("{call:?} got a second response, or was never sent"));
            }
            let is_of = |client: &&mut ModelClient| {
                client.state == ClientState::Joining(call) || client.state == ClientState::Syncing(call)
            };
            let Some(client) = self.clients.iter_mut().find(is_of) else { continue };
            client.on_response(response);
        }
        Ok(())
    }

    /// Clears state that can no longer affect the outcome, to shrink the state space. A client that is in an old
    /// generation or not in the group is rejected regardless of what it owns.
    fn normalize(&mut self) {
        if self.reopens > 0 {
            return; // a restart can restore an older generation
        }
        let mut clients = mem::take(&mut self.clients);
        for client in clients.iter_mut().filter(|client| !self.is_current_member(client)) {
            client.owned = 0;
            if let ClientState::Joined(_) = client.state {
                client.state = ClientState::Member;
            }
        }
        self.clients = clients;
    }

    fn check(&self) -> Result<(), String> {
        let group = &self.test.group;
        let waiting =
            group.members.iter().flat_map(|member| member.awaiting_join.into_iter().chain(member.awaiting_sync));
        if waiting.collect::<BTreeSet<_>>() != self.waiting_requests {
            return Err(format!(
                "the requests {:?} are waiting, but the group has {:?}",
                self.waiting_requests, group.members
            ));
        }
        for (number, client) in self.clients.iter().enumerate() {
            let is_rival = |other: &&ModelClient| {
                other.owned & client.owned != 0 && self.is_current_member(client) && self.is_current_member(other)
            };
            if let Some(other) = self.clients[number + 1..].iter().find(is_rival) {
                return Err(format!("{client:?} and {other:?} have the same partition"));
            }
        }
        let (first, next) = (group.earliest_timer_deadline(), group.next_deadline());
        let is_noticed = first.is_none_or(|first| next.is_some_and(|next| next <= first));
        if !is_noticed || first.is_none() && !self.waiting_requests.is_empty() {
            return Err(format!("the first timer expires at {first:?}, but next_deadline is {next:?}"));
        }
        if group.state() == GroupState::Stable && Some(&group.metadata()) != self.test.recorded.as_deref() {
            return Err(format!("the group is {group:?}, but {:?} is recorded", self.test.recorded));
        }
        Ok(())
    }

    fn identity(&self, number: usize) -> MemberIdentity {
        let client = &self.clients[number];
        let is_deceived = self.sabotage == Some(InjectedBug::AcceptOldGenerations);
        MemberIdentity {
            member_id: client.member_id.clone().unwrap_or_default(),
            instance_id: (client.kind == ClientKind::Static).then(|| "i".to_owned()),
            generation: if is_deceived { self.test.group.generation() } else { client.generation },
        }
    }

    /// Returns the first member id that neither the group nor any client uses.
    fn fresh_id(&self) -> String {
        let is_known = |id: &String| {
            let group = &self.test.group;
            group.members.get(id).is_some()
                || group.pending_members.contains_key(id)
                || self.clients.iter().any(|client| client.member_id.as_ref() == Some(id))
        };
        (0..).map(|number| format!("m{number}")).find(|id| !is_known(id)).unwrap()
    }

    /// Returns a hash that is equal for states that will behave identically. Times are relative to now, generations are
    /// relative to the current one, and the order of the clients is ignored.
    pub(super) fn fingerprint(&self) -> u64 {
        let (group, mut hasher) = (&self.test.group, DefaultHasher::new());
        let age_max = if self.reopens > 0 { 3 } else { 1 };
        let age = |generation: i32| (group.generation() - generation).clamp(-age_max, age_max);
        self.hash_group(&mut hasher);
        if let Some(recorded) = self.test.recorded.as_ref().filter(|_| self.reopens > 0) {
            (self.reopens, age(recorded.generation), &recorded.leader).hash(&mut hasher);
            for member in &recorded.members {
                (&member.member_id, &member.instance_id, &member.assignment).hash(&mut hasher);
            }
        }
        let mut clients: Vec<_> =
            self.clients.iter().map(|client| client.equivalence_key(age(client.generation))).collect();
        clients.sort_unstable();
        clients.hash(&mut hasher);
        hasher.finish()
    }

    fn hash_group(&self, hasher: &mut DefaultHasher) {
        let (group, state) = (&self.test.group, self.test.state());
        let left = |deadline: Instant| deadline.saturating_duration_since(self.test.now.instant).as_secs();
        (state, group.phase.deadline().map(left), &group.leader).hash(hasher);
        if let ClassicPhase::PreparingRebalance {
            initial_delay: Some(InitialRebalanceDelay { latest_deadline: limit, has_new_member_joined: has_grown }),
            ..
        } = group.phase
        {
            (left(limit), has_grown).hash(hasher);
        }
        let is_sync_due = state != GroupState::PreparingRebalance && group.phase.deadline().is_some();
        for member in group.members.iter() {
            (&member.id, &member.instance_id, member.awaiting_join.is_some(), member.awaiting_sync.is_some())
                .hash(hasher);
            (member.is_new, is_sync_due && member.has_synced, member.active_session_deadline().map(left)).hash(hasher);
            (state == GroupState::Stable).then_some(&member.assignment).hash(hasher);
        }
        for (id, deadline) in &group.pending_members {
            (id, left(*deadline)).hash(hasher);
        }
    }
}
