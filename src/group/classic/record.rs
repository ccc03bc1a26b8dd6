//! Conversion between a classic group and its group metadata record.

use super::effects::GroupEffects;
use super::group::{ClassicConfig, ClassicGroup};
use super::phase::ClassicPhase;
use crate::group::event::{EventTime, GroupError};
use crate::group::record::{GroupMetadata, MemberMetadata};
use crate::sync::Arc;

impl ClassicGroup {
    /// Restores a group from its latest record, and starts a new session for each member.
    ///
    /// The sessions of members for which `is_member_dead` returns true expire immediately. The next call to
    /// `run_due_timers` removes these members. If no others are left, it also produces a record that marks the group as
    /// empty.
    ///
    /// Follows Kafka's `GroupMetadataManager.onLoaded`.
    pub(in crate::group) fn restore(
        config: &Arc<ClassicConfig>,
        metadata: &GroupMetadata,
        now: EventTime,
        is_member_dead: impl Fn(&MemberMetadata) -> bool,
    ) -> Self {
        let mut group = ClassicGroup::new(config);
        group.apply(metadata, now);
        for recorded in metadata.members.iter().filter(|member| is_member_dead(member)) {
            if let Some(member) = group.members.get_mut(&recorded.member_id) {
                member.session_deadline = now.instant;
            }
        }
        if config.size_max < group.members.len() {
            // `group.max.size` was lowered. The members that rejoin first can stay.
            group.prepare_rebalance(now, &mut GroupEffects::default());
        }
        group.recompute_next_deadline();
        group
    }

    /// Handles the outcome of appending the group metadata record that this group requested in `GroupEffects::record`.
    /// Must be called before the group gets any other event.
    pub(in crate::group) fn on_record_written(
        &mut self,
        record: &GroupMetadata,
        outcome: Result<(), GroupError>,
        now: EventTime,
    ) -> GroupEffects {
        let mut effects = GroupEffects::default();
        match (self.phase, outcome) {
            // In this state, `record` marks the group as empty, and no request waits for it. Apply it even if the
            // append failed. At worst, a restart restores the old members, and their sessions then expire.
            (ClassicPhase::PreparingRebalance { .. }, _) => self.apply(record, now),
            (ClassicPhase::CompletingRebalance { .. }, Ok(())) => {
                self.apply(record, now);
                self.complete_awaiting_sync_requests(now, &mut effects, &|member| Ok(member.assignment.clone()));
            }
            (ClassicPhase::CompletingRebalance { .. }, Err(error)) => {
                self.complete_awaiting_sync_requests(now, &mut effects, &|_| Err(error.clone()));
                self.rebalance(now, &mut effects);
            }
            (ClassicPhase::Stable { .. }, outcome) => {
                self.complete_static_member_replacement(record, outcome, now, &mut effects)
            }
            (ClassicPhase::Empty | ClassicPhase::Dead, _) => {}
        }
        self.recompute_next_deadline();
        effects
    }

    /// Updates the group from a group metadata record. Members that already exist only get their assignment from it.
    pub(super) fn apply(&mut self, metadata: &GroupMetadata, now: EventTime) {
        self.protocol_type.clone_from(&metadata.protocol_type);
        self.generation = metadata.generation;
        self.protocol.clone_from(&metadata.protocol);
        self.leader.clone_from(&metadata.leader);
        self.state_timestamp = metadata.state_timestamp;
        for member in &metadata.members {
            self.members.apply_member_record(member, metadata.protocol.as_deref(), now.instant);
        }
        let sync_deadline = self.phase.deadline();
        self.phase = if self.members.is_empty() { ClassicPhase::Empty } else { ClassicPhase::Stable { sync_deadline } };
    }

    /// Builds the group metadata record from the current state. During a rebalance, some fields, such as the members'
    /// assignments, still belong to the previous generation.
    pub(in crate::group) fn metadata(&self) -> GroupMetadata {
        let protocol = self.protocol.as_deref();
        GroupMetadata {
            protocol_type: self.protocol_type.clone(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            state_timestamp: self.state_timestamp,
            members: self.members.iter().map(|member| member.to_record(protocol)).collect(),
        }
    }

    /// Builds the record that marks the group as empty after its last member has left.
    pub(super) fn empty_group_record(&self, now: EventTime) -> GroupMetadata {
        GroupMetadata {
            protocol_type: self.protocol_type.clone(),
            generation: self.next_generation(),
            protocol: None,
            leader: None,
            state_timestamp: Some(now.timestamp),
            members: Vec::new(),
        }
    }
}
