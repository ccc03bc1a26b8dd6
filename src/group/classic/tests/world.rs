//! A model of a classic group with clients that behave like Kafka's, or stall. The invariants are checked after each
//! step.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::time::{Duration, Instant};

use super::client::{Client, Kind, Step};
use super::test_group::*;
use crate::group::classic::phase::{InitialWait, Phase};
use crate::group::classic::{ClassicConfig, ClassicGroup, ClassicState, Effects};
use crate::group::event::{Answer, CallId, JoinGroup, MemberIdentity, Protocol, Refusal, SyncGroup};

/// One tick of model time. All timeouts are two ticks, like the fixed timeout of a new member, and the initial
/// rebalance delay is one. Any timer can therefore expire before any other.
const UNIT: Duration = Duration::from_secs(150);

/// The bit set of the model's two partitions.
const PARTITIONS: u8 = 0b11;

/// One step of the model. The number is the index of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Join(usize),
    Sync(usize),
    Heartbeat(usize),
    Commit(usize),
    Leave(usize),
    /// Time advances by one tick.
    Pass,
    /// The engine is killed and reopened.
    Reopen,
}

/// A bug that is injected on purpose, to show that the model checker detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sabotage {
    /// Requests from old generations are treated as current.
    OldGenerationsPass,
    /// A rebalance does not increment the generation.
    GenerationStays,
    /// A member's leaving does not trigger a rebalance.
    LeaversAreNotMissed,
    /// Timers never fire.
    TimersStandStill,
}

/// One state of the model: a group and its clients.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) test: TestGroup,
    clients: Vec<Client>,
    /// The requests that have no response yet.
    open: BTreeSet<CallId>,
    /// The number of restarts that are still allowed.
    reopens: usize,
    sabotage: Option<Sabotage>,
}

impl World {
    pub(super) fn new(kinds: &[Kind], reopens: usize, sabotage: Option<Sabotage>) -> Self {
        let config = ClassicConfig {
            session_timeout_min: UNIT,
            session_timeout_max: 2 * UNIT,
            initial_rebalance_delay: UNIT,
            size_max: usize::MAX,
            subscriptions_len_max: usize::MAX,
        };
        let clients = kinds.iter().map(|kind| Client::new(*kind)).collect();
        World { test: TestGroup::with_config(config), clients, open: BTreeSet::new(), reopens, sabotage }
    }

    /// Returns all actions that are possible in this state. A crashed client needs no action of its own: it is simply
    /// never chosen again.
    pub(super) fn actions(&self) -> Vec<Action> {
        let mut actions = vec![Action::Pass];
        actions.extend((self.reopens > 0).then_some(Action::Reopen));
        for (number, client) in self.clients.iter().enumerate() {
            // A new member must not abandon its first join, because each retry would add another member and the state
            // space would be infinite.
            let is_lost = client.kind == Kind::Plain && client.member_id.is_none();
            if client.step != Step::Fenced && !(is_lost && client.step != Step::Out) {
                actions.push(Action::Join(number));
            }
            if matches!(client.step, Step::Joined(_) | Step::Syncing(_) | Step::Member) {
                actions.push(Action::Sync(number));
            }
            if client.member_id.is_some() {
                actions.push(Action::Leave(number));
            }
            if 0 <= client.generation {
                actions.extend([Action::Heartbeat(number), Action::Commit(number)]);
            }
        }
        actions
    }

    /// Returns the action that a well-behaved client would take next, or a tick if all are waiting. `live` is the bit
    /// set of the clients that act at all.
    pub(super) fn sensible(&self, live: u8) -> Action {
        let is_preparing = self.test.state() == ClassicState::PreparingRebalance;
        let action = self.live(live).find_map(|(number, client)| match client.step {
            Step::Out => Some(Action::Join(number)),
            Step::Member if is_preparing || !self.is_present(client) => Some(Action::Join(number)),
            Step::Member if self.has_to_speak(client) => Some(Action::Heartbeat(number)),
            Step::Joined(_) => Some(Action::Sync(number)),
            _ => None,
        });
        action.unwrap_or(Action::Pass)
    }

    fn live(&self, live: u8) -> impl Iterator<Item = (usize, &Client)> + Clone {
        let is_live = move |number: usize, client: &Client| live & 1 << number != 0 && client.step != Step::Fenced;
        self.clients.iter().enumerate().filter(move |(number, client)| is_live(*number, client))
    }

    /// Returns whether the client is a member of the group's current generation.
    fn is_present(&self, client: &Client) -> bool {
        let is_member = client.member_id.as_ref().is_some_and(|id| self.test.group.members.get(id).is_some());
        is_member && client.generation == self.test.group.generation()
    }

    fn has_to_speak(&self, client: &Client) -> bool {
        let member = client.member_id.as_ref().and_then(|id| self.test.group.members.get(id));
        member.is_none_or(|member| member.session_end <= self.test.now.instant + UNIT)
    }

    /// Returns whether the group has converged: its members are exactly the live clients, they are in the current
    /// generation, and every partition has an owner.
    pub(super) fn is_settled(&self, live: u8) -> bool {
        let (group, live) = (&self.test.group, self.live(live));
        if live.clone().next().is_none() {
            return group.state() == ClassicState::Empty && self.open.is_empty();
        }
        group.state() == ClassicState::Stable
            && self.open.is_empty()
            && live.clone().all(|(_, client)| client.step == Step::Member && self.is_present(client))
            && live.clone().count() == group.members.len()
            && live.fold(0, |owned, (_, client)| owned | client.owned) == PARTITIONS
    }

    /// Performs an action and checks the invariants. Returns whether the action attempted a log append.
    pub(super) fn step(&mut self, action: Action, is_failing: bool) -> Result<bool, String> {
        let (appends, generation) = (self.test.appends, self.test.group.generation);
        self.test.is_failing = is_failing;
        match action {
            Action::Join(number) => self.join(number),
            Action::Sync(number) => self.sync(number),
            Action::Heartbeat(number) => {
                match self.test.group.heartbeat(&self.identity(number), self.test.now) {
                    Ok(()) | Err(Refusal::RebalanceInProgress) => {} // the client may or may not rejoin later
                    Err(refusal) => self.clients[number].hear(&refusal),
                }
            }
            Action::Commit(number) => self.commit(number)?,
            Action::Leave(number) => self.leave(number),
            Action::Pass if self.sabotage == Some(Sabotage::TimersStandStill) => self.test.now.instant += UNIT,
            Action::Pass => self.test.pass(UNIT),
            Action::Reopen => self.reopen(),
        }
        if self.sabotage == Some(Sabotage::GenerationStays) && generation > 0 {
            self.set_back(generation);
        }
        self.test.notified.clear();
        self.deliver()?;
        self.forget();
        self.check()?;
        Ok(appends < self.test.appends)
    }

    fn join(&mut self, number: usize) {
        let client = &self.clients[number];
        let instance_id = (client.kind == Kind::Static).then(|| "i".to_owned());
        let request = JoinGroup {
            member_id: client.member_id.clone(),
            requires_known_member_id: client.kind == Kind::Announced,
            instance_id,
            session_timeout: 2 * UNIT,
            rebalance_timeout: 2 * UNIT,
            client_id: String::new(),
            client_host: String::new(),
            protocols: vec![Protocol { name: "range".to_owned(), metadata: vec![] }],
            ..new_member(&self.fresh_id())
        };
        let call = self.test.join(request);
        self.open.insert(call);
        self.clients[number].owned = 0; // an eager client revokes its partitions before it joins
        self.clients[number].step = Step::Joining(call);
    }

    fn set_back(&mut self, generation: i32) {
        self.test.group.generation = generation;
        for answer in self.test.answers.values_mut() {
            if let Answer::Joined(Ok(joined)) = answer {
                joined.generation = generation;
            }
        }
    }

    fn sync(&mut self, number: usize) {
        let members = match &self.clients[number].step {
            Step::Joined(members) => members.clone(),
            _ => Vec::new(),
        };
        let share = |place| match (members.len(), place) {
            (1, _) => PARTITIONS,
            (_, 0 | 1) => 1 << place,
            _ => 0,
        };
        let assignments = members.iter().enumerate().map(|(place, id)| (id.clone(), vec![share(place)])).collect();
        let call = self.test.sync(SyncGroup { assignments, ..syncing(&self.identity(number)) });
        self.open.insert(call);
        self.clients[number].step = Step::Syncing(call);
    }

    fn commit(&mut self, number: usize) -> Result<(), String> {
        let client = &self.clients[number];
        if self.test.group.commit(Some(&self.identity(number)), self.test.now).is_err() {
            return Ok(());
        }
        if !self.is_present(client) {
            return Err(format!("a commit of {client:?} was accepted in generation {}", self.test.group.generation()));
        }
        Ok(())
    }

    fn leave(&mut self, number: usize) {
        let Some(id) = mem::take(&mut self.clients[number].member_id) else { return };
        if self.sabotage == Some(Sabotage::LeaversAreNotMissed) {
            let mut effects = Effects::default();
            self.test.group.remove(&id, &mut effects);
            self.test.settle(effects);
        } else {
            self.test.leave(&[leaving(&id)]);
        }
        self.clients[number] = Client::new(self.clients[number].kind);
    }

    fn reopen(&mut self) {
        let config = &self.test.config;
        self.test.group = match &self.test.recorded {
            Some(recorded) => ClassicGroup::restore(config, recorded, self.test.now, |_| false),
            None => ClassicGroup::new(config),
        };
        self.reopens -= 1;
        self.open.clear();
        for client in &mut self.clients {
            if let Step::Joining(_) | Step::Syncing(_) = client.step {
                client.hear(&Refusal::CoordinatorNotAvailable);
            }
        }
    }

    /// Delivers the collected responses to the clients.
    fn deliver(&mut self) -> Result<(), String> {
        for (call, answer) in mem::take(&mut self.test.answers) {
            if !self.open.remove(&call) {
                return Err(format!("{call:?} got a second response, or was never sent"));
            }
            let is_of = |client: &&mut Client| client.step == Step::Joining(call) || client.step == Step::Syncing(call);
            let Some(client) = self.clients.iter_mut().find(is_of) else { continue };
            client.take(answer);
        }
        Ok(())
    }

    /// Clears state that can no longer affect the outcome, to shrink the state space. A client that is in an old
    /// generation or not in the group is rejected regardless of what it owns.
    fn forget(&mut self) {
        if self.reopens > 0 {
            return; // a restart can restore an older generation
        }
        let mut clients = mem::take(&mut self.clients);
        for client in clients.iter_mut().filter(|client| !self.is_present(client)) {
            client.owned = 0;
            if let Step::Joined(_) = client.step {
                client.step = Step::Member;
            }
        }
        self.clients = clients;
    }

    fn check(&self) -> Result<(), String> {
        let group = &self.test.group;
        let waiting = group.members.iter().flat_map(|member| member.joining.into_iter().chain(member.syncing));
        if waiting.collect::<BTreeSet<_>>() != self.open {
            return Err(format!("the requests {:?} are waiting, but the group has {:?}", self.open, group.members));
        }
        for (number, client) in self.clients.iter().enumerate() {
            let is_rival =
                |other: &&Client| other.owned & client.owned != 0 && self.is_present(client) && self.is_present(other);
            if let Some(other) = self.clients[number + 1..].iter().find(is_rival) {
                return Err(format!("{client:?} and {other:?} have the same partition"));
            }
        }
        let (first, next) = (group.first_deadline(), group.next_deadline());
        let is_noticed = first.is_none_or(|first| next.is_some_and(|next| next <= first));
        if !is_noticed || first.is_none() && !self.open.is_empty() {
            return Err(format!("the first timer expires at {first:?}, but next_deadline is {next:?}"));
        }
        if group.state() == ClassicState::Stable && Some(&group.metadata()) != self.test.recorded.as_deref() {
            return Err(format!("the group is {group:?}, but {:?} is recorded", self.test.recorded));
        }
        Ok(())
    }

    fn identity(&self, number: usize) -> MemberIdentity {
        let client = &self.clients[number];
        let is_deceived = self.sabotage == Some(Sabotage::OldGenerationsPass);
        MemberIdentity {
            member_id: client.member_id.clone().unwrap_or_default(),
            instance_id: (client.kind == Kind::Static).then(|| "i".to_owned()),
            generation: if is_deceived { self.test.group.generation() } else { client.generation },
        }
    }

    /// Returns the first member id that neither the group nor any client uses.
    fn fresh_id(&self) -> String {
        let is_known = |id: &String| {
            let group = &self.test.group;
            group.members.get(id).is_some()
                || group.pending.contains_key(id)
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
        let mut clients: Vec<_> = self.clients.iter().map(|client| client.likeness(age(client.generation))).collect();
        clients.sort_unstable();
        clients.hash(&mut hasher);
        hasher.finish()
    }

    fn hash_group(&self, hasher: &mut DefaultHasher) {
        let (group, state) = (&self.test.group, self.test.state());
        let left = |deadline: Instant| deadline.saturating_duration_since(self.test.now.instant).as_secs();
        (state, group.phase.deadline().map(left), &group.leader).hash(hasher);
        if let Phase::PreparingRebalance { initial_wait: Some(InitialWait { limit, has_grown }), .. } = group.phase {
            (left(limit), has_grown).hash(hasher);
        }
        let is_sync_due = state != ClassicState::PreparingRebalance && group.phase.deadline().is_some();
        for member in group.members.iter() {
            (&member.id, &member.instance_id, member.joining.is_some(), member.syncing.is_some()).hash(hasher);
            (member.is_new, is_sync_due && member.has_synced, member.deadline().map(left)).hash(hasher);
            (state == ClassicState::Stable).then_some(&member.assignment).hash(hasher);
        }
        for (id, deadline) in &group.pending {
            (id, left(*deadline)).hash(hasher);
        }
    }
}
