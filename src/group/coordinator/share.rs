//! The coordinator's part of share groups: reserving the group's name, and listing the partitions that have share
//! state. Everything else is in `crate::share`.

use super::GroupCoordinator;
use crate::collections::SortedSet;
use crate::error::{Error, ErrorKind, Result};
use crate::group::group::{Group, GroupKind};
use crate::group::record::{
    CoordinatorRecord, GroupEpoch, ShareGroupRecord, ShareStatePartitionMetadata, TopicWithShareState,
};

/// The state of a share group that is stored in `__consumer_offsets`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::group) struct ShareGroupMetadata {
    epoch: Option<GroupEpoch>,
    topics: Option<ShareStatePartitionMetadata>,
    /// The record type and member id of each membership record that a Kafka broker wrote. They are kept only so that
    /// they can be tombstoned.
    members: SortedSet<(i16, Option<String>)>,
}

impl ShareGroupMetadata {
    pub(in crate::group) fn has_no_records(&self) -> bool {
        self.epoch.is_none() && self.topics.is_none() && self.members.is_empty()
    }

    /// Returns the topics and partitions for which the group has share state.
    pub(in crate::group) fn topics_with_share_state(&self) -> &[TopicWithShareState] {
        self.topics.as_ref().map_or(&[], |topics| &topics.initialized)
    }

    /// Returns the tombstones that delete the group, in the order that Kafka requires: a member's assignments before
    /// the member, and the group epoch last.
    pub(in crate::group) fn tombstones(&self, name: &str) -> Vec<CoordinatorRecord> {
        let of_member = |(record_type, member_id): &(i16, Option<String>)| ShareGroupRecord::Members {
            record_type: *record_type,
            member_id: member_id.clone(),
            has_value: false,
        };
        let first = std::iter::once(ShareGroupRecord::Topics(None));
        let records = first.chain(self.members.iter().rev().map(of_member)).chain([ShareGroupRecord::Epoch(None)]);
        records.map(|record| CoordinatorRecord::ShareGroup { group: name.to_owned(), record }).collect()
    }
}

impl Group {
    pub(in crate::group) fn apply_share_group_record(&mut self, record: ShareGroupRecord) {
        if let GroupKind::Simple = self.kind {
            self.kind = GroupKind::Share(Box::default());
        }
        let GroupKind::Share(group) = &mut self.kind else { return };
        match record {
            ShareGroupRecord::Epoch(epoch) => group.epoch = epoch,
            ShareGroupRecord::Topics(topics) => group.topics = topics,
            ShareGroupRecord::Members { record_type, member_id, has_value: true } => {
                group.members.insert((record_type, member_id));
            }
            ShareGroupRecord::Members { record_type, member_id, .. } => {
                group.members.remove(&(record_type, member_id));
            }
        }
        if group.has_no_records() {
            self.kind = GroupKind::Simple;
        }
    }

    /// Turns a share group into a plain consumer group without members. Called during replay, when a consumer group
    /// record follows a share group's records under the same group name. Older releases of this engine did not know
    /// share groups, so they let consumers reuse the name of a share group that Kafka had created.
    pub(in crate::group) fn discard_share_group(&mut self) {
        if let GroupKind::Share(_) = self.kind {
            self.kind = GroupKind::Simple;
        }
    }
}

impl GroupCoordinator {
    /// Reserves `name` for a share group, and waits until that record is durable. If `name` already is a share group,
    /// it returns without waiting, even if the thread that reserved the name is still waiting for its sync.
    ///
    /// # Errors
    ///
    /// `InconsistentGroupProtocol` if another kind of group has the name, or an error from the group's offsets
    /// partition.
    pub(crate) fn register_share_group(&self, name: &str) -> Result<()> {
        let pending_write = self.build_and_append_records(name, true, |machine, _| match machine.kind(name) {
            Some(GroupKind::Share(_)) => Ok(Vec::new()),
            None => {
                let epoch = GroupEpoch { epoch: 1, metadata_hash: 0 };
                let (group, record) = (name.to_owned(), ShareGroupRecord::Epoch(Some(epoch)));
                Ok(vec![CoordinatorRecord::ShareGroup { group, record }])
            }
            Some(_) => Err(Error::new(ErrorKind::InconsistentGroupProtocol { group: name.to_owned() })),
        })?;
        pending_write.wait_under_lock() // opening a queue holds the settings lock
    }

    /// Writes to `__consumer_offsets` which partitions the share group has state for. Durable on return,
    /// because only this list distinguishes unavailable state from state that never existed.
    pub(crate) fn write_topics_with_share_state(
        &self,
        name: &str,
        initialized: Vec<TopicWithShareState>,
    ) -> Result<()> {
        let record = ShareGroupRecord::Topics(Some(ShareStatePartitionMetadata { initialized, ..Default::default() }));
        let record = CoordinatorRecord::ShareGroup { group: name.to_owned(), record };
        self.build_and_append_records(name, true, |_, _| Ok(vec![record]))?.wait_under_lock()
    }

    /// Returns every share group with the topics for which it has state.
    pub(crate) fn topics_with_share_state_by_group(&self) -> Vec<(String, Vec<TopicWithShareState>)> {
        let state = self.state();
        let topics = |name: String| {
            let group = state.machine.share_group(&name)?;
            Some((name, group.topics_with_share_state().to_vec()))
        };
        state.machine.group_names().into_iter().filter_map(topics).collect()
    }

    /// Returns the topics for which a share group has state.
    pub(crate) fn topics_with_share_state(&self, name: &str) -> Result<Vec<TopicWithShareState>> {
        self.check_group_loaded(name)?;
        Ok(self
            .state()
            .machine
            .share_group(name)
            .map_or_else(Vec::new, |group| group.topics_with_share_state().to_vec()))
    }

    /// Returns whether `name` is a share group, or is unavailable and may be one.
    pub(crate) fn may_be_share_group(&self, name: &str) -> bool {
        self.is_share_group(name) || self.check_group_loaded(name).is_err()
    }

    /// Returns whether `name` is known to be a share group. That is false for an [unavailable](Self::check_group_loaded) one.
    pub(crate) fn is_share_group(&self, name: &str) -> bool {
        self.state().machine.share_group(name).is_some()
    }

    /// Deletes a share group's records, after its share state has been deleted. Durable on return.
    pub(crate) fn delete_share_group(&self, name: &str) -> Result<()> {
        let pending_write = self.build_and_append_records(name, true, |machine, _| {
            Ok(machine.share_group(name).ok_or_else(|| Error::unknown_group(name))?.tombstones(name))
        })?;
        pending_write.wait()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(record_type: i16, member_id: Option<&str>, has_value: bool) -> ShareGroupRecord {
        ShareGroupRecord::Members { record_type, member_id: member_id.map(str::to_owned), has_value }
    }

    /// A Kafka broker fails to load the partition if the tombstones are in another order.
    #[test]
    fn member_tombstones_precede_the_group_tombstone() {
        let mut group = Group::default();
        group.apply_share_group_record(ShareGroupRecord::Epoch(Some(GroupEpoch { epoch: 1, metadata_hash: 0 })));
        for (record_type, member_id) in
            [(10, Some("m")), (10, Some("gone")), (12, None), (13, Some("m")), (14, Some("m"))]
        {
            group.apply_share_group_record(members(record_type, member_id, true));
        }
        group.apply_share_group_record(members(10, Some("gone"), false));
        let expected = [
            ShareGroupRecord::Topics(None),
            members(14, Some("m"), false),
            members(13, Some("m"), false),
            members(12, None, false),
            members(10, Some("m"), false),
            ShareGroupRecord::Epoch(None),
        ];
        let expected = expected.map(|record| CoordinatorRecord::ShareGroup { group: "g".to_owned(), record });
        assert_eq!(group.membership_tombstones("g"), expected);
        for record in expected {
            let CoordinatorRecord::ShareGroup { record, .. } = record else { continue };
            group.apply_share_group_record(record);
        }
        assert!(group.has_no_state());
    }
}
