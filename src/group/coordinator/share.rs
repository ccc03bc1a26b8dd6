//! What the coordinator knows of share groups: that a name is one's, and which partitions have state. The rest is in
//! `crate::share`.

use std::collections::BTreeSet;

use super::Coordinator;
use super::administration::unknown;
use crate::error::{Error, ErrorKind, Result};
use crate::group::group::{Group, Kind};
use crate::group::record::{CoordinatorRecord, GroupEpoch, ShareGroupRecord, SharedTopic, SharedTopics};

/// What is recorded of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::group) struct ShareGroup {
    epoch: Option<GroupEpoch>,
    topics: Option<SharedTopics>,
    /// Types and members of the records that a Kafka broker has left.
    members: BTreeSet<(i16, Option<String>)>,
}

impl ShareGroup {
    pub(in crate::group) fn is_unknown(&self) -> bool {
        self.epoch.is_none() && self.topics.is_none() && self.members.is_empty()
    }

    /// The partitions that have state.
    pub(in crate::group) fn shared_topics(&self) -> &[SharedTopic] {
        self.topics.as_ref().map_or(&[], |topics| &topics.initialized)
    }

    /// In the order that Kafka asks for: what a member has goes before it, the group last.
    pub(in crate::group) fn tombstones(&self, name: &str) -> Vec<CoordinatorRecord> {
        let of_member = |(record_type, member_id): &(i16, Option<String>)| ShareGroupRecord::Members {
            record_type: *record_type,
            member_id: member_id.clone(),
            is_there: false,
        };
        let first = std::iter::once(ShareGroupRecord::Topics(None));
        let records = first.chain(self.members.iter().rev().map(of_member)).chain([ShareGroupRecord::Epoch(None)]);
        records.map(|record| CoordinatorRecord::ShareGroup { group: name.to_owned(), record }).collect()
    }
}

impl Group {
    pub(in crate::group) fn apply_share(&mut self, record: ShareGroupRecord) {
        if let Kind::Simple = self.kind {
            self.kind = Kind::Share(Box::default());
        }
        let Kind::Share(group) = &mut self.kind else { return };
        match record {
            ShareGroupRecord::Epoch(epoch) => group.epoch = epoch,
            ShareGroupRecord::Topics(topics) => group.topics = topics,
            ShareGroupRecord::Members { record_type, member_id, is_there: true } => {
                group.members.insert((record_type, member_id));
            }
            ShareGroupRecord::Members { record_type, member_id, .. } => {
                group.members.remove(&(record_type, member_id));
            }
        }
        if group.is_unknown() {
            self.kind = Kind::Simple;
        }
    }

    /// What is recorded behind a share group is that of consumers who have its name: versions that did not know share groups
    /// let them take that of one of Kafka's.
    pub(in crate::group) fn take_from_share(&mut self) {
        if let Kind::Share(_) = self.kind {
            self.kind = Kind::Simple;
        }
    }
}

impl Coordinator {
    /// Makes the name that of a share group, if it is free. Durable when it returns.
    ///
    /// # Errors
    ///
    /// `InconsistentGroupProtocol` if it is another group's, and what the log of the group answers.
    pub(crate) fn begin_share_group(&self, name: &str) -> Result<()> {
        let recorded = self.write(name, true, |machine, _| match machine.group(name).map(|group| &group.kind) {
            Some(Kind::Share(_)) => Ok(Vec::new()),
            None => {
                let epoch = GroupEpoch { epoch: 1, metadata_hash: 0 };
                let (group, record) = (name.to_owned(), ShareGroupRecord::Epoch(Some(epoch)));
                Ok(vec![CoordinatorRecord::ShareGroup { group, record }])
            }
            Some(_) => Err(Error::new(ErrorKind::InconsistentGroupProtocol { group: name.to_owned() })),
        })?;
        recorded.wait()
    }

    /// Takes note of the partitions that have state.
    pub(crate) fn record_shared_topics(&self, name: &str, initialized: Vec<SharedTopic>) -> Result<()> {
        let record = ShareGroupRecord::Topics(Some(SharedTopics { initialized, ..SharedTopics::default() }));
        let record = CoordinatorRecord::ShareGroup { group: name.to_owned(), record };
        self.write(name, false, |_, _| Ok(vec![record])).map(drop)
    }

    /// Returns every share group with the topics for which it has state.
    pub(crate) fn all_shared_topics(&self) -> Vec<(String, Vec<SharedTopic>)> {
        let state = self.state();
        let topics = |name: String| match &state.machine.group(&name)?.kind {
            Kind::Share(group) => Some((name, group.shared_topics().to_vec())),
            _ => None,
        };
        state.machine.names().into_iter().filter_map(topics).collect()
    }

    /// Returns whether the records of all groups could be read.
    pub(crate) fn knows_all_groups(&self) -> bool {
        self.log.is_whole()
    }

    /// Whether the name is that of a share group.
    pub(crate) fn is_share_group(&self, name: &str) -> bool {
        self.state().machine.group(name).is_some_and(|group| matches!(group.kind, Kind::Share(_)))
    }

    /// Forgets a share group, whose state is gone already. Durable when it returns.
    pub(crate) fn delete_share_group(&self, name: &str) -> Result<()> {
        let recorded = self.write(name, true, |machine, _| match machine.group(name).map(|group| &group.kind) {
            Some(Kind::Share(group)) => Ok(group.tombstones(name)),
            _ => Err(unknown(name)),
        })?;
        recorded.wait()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(record_type: i16, member_id: Option<&str>, is_there: bool) -> ShareGroupRecord {
        ShareGroupRecord::Members { record_type, member_id: member_id.map(str::to_owned), is_there }
    }

    /// A broker refuses to load what goes in another order.
    #[test]
    fn what_kafka_knows_of_members_goes_before_the_group() {
        let mut group = Group::default();
        group.apply_share(ShareGroupRecord::Epoch(Some(GroupEpoch { epoch: 1, metadata_hash: 0 })));
        for (record_type, member_id) in
            [(10, Some("m")), (10, Some("gone")), (12, None), (13, Some("m")), (14, Some("m"))]
        {
            group.apply_share(members(record_type, member_id, true));
        }
        group.apply_share(members(10, Some("gone"), false));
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
            group.apply_share(record);
        }
        assert!(group.is_unknown());
    }
}
