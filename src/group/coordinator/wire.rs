//! The coordinator operations that the server needs for remote members and admin clients. Unlike in-process members,
//! remote members supply their own identity and send their own heartbeats.

use super::{Coordinator, in_their_topics};
use crate::client::{OffsetAndMetadata, TopicPattern};
use crate::group::description::GroupState;
use crate::group::event::Refusal;
pub(crate) use crate::group::event::{
    ConsumerHeartbeat, HeartbeatAnswer, JoinGroup, LeavingMember, MemberIdentity, SyncGroup,
};
use crate::group::group::{Kind, offset_record};
use crate::group::member::Call;
pub(crate) use crate::group::member_memory::MemberMemory;
use crate::group::modern::BrokerTopics;
pub(crate) use crate::group::modern::{ConsumerGroupDescription, ConsumerMemberDescription};
pub(crate) use crate::group::record::GroupMetadata;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// The group size at which new remote members are rejected, regardless of the broker's settings.
const SIZE_MAX: usize = 1000;

/// The membership of a group, in the form of its protocol.
pub(crate) enum Members {
    /// The group has committed offsets but no membership state.
    Nobody,
    Classic(GroupState, GroupMetadata),
    Modern(ConsumerGroupDescription),
}

impl Coordinator {
    /// Handles a remote `JoinGroup` request. `waiter` is woken when the response is ready.
    pub(crate) fn join_remote(
        &self,
        group: &str,
        request: JoinGroup,
        waiter: &Arc<Waiter>,
    ) -> Result<Arc<Call>, Refusal> {
        if request.member_id.is_none() {
            self.check_size(group, &request.fresh_id, request.instance_id.as_deref())?;
        }
        self.log.partition(group).map_err(Refusal::Unwritten)?;
        Ok(self.join(group, Call::new(waiter, None), request))
    }

    /// Handles a remote `SyncGroup` request. `waiter` is woken when the response is ready.
    pub(crate) fn sync_remote(
        &self,
        group: &str,
        request: SyncGroup,
        waiter: &Arc<Waiter>,
    ) -> Result<Arc<Call>, Refusal> {
        let call = self.sync(group, Call::new(waiter, None), request);
        // A request that arrives just after the leader's gets its response before the record is durable, so wait.
        self.settle(group).map(|()| call)
    }

    /// Handles a remote `ConsumerGroupHeartbeat` request (KIP-848). The resulting records are durable on return.
    pub(crate) fn heartbeat_remote(
        &self,
        group: &str,
        request: &ConsumerHeartbeat,
    ) -> Result<HeartbeatAnswer, Refusal> {
        if request.member_epoch == 0 {
            self.check_size(group, &request.member_id, request.instance_id.as_deref())?;
        }
        // The pattern is compiled under the coordinator's lock, which blocks all groups.
        if request.pattern.as_deref().is_some_and(TopicPattern::is_large) {
            let reason = r"it is too large: shorten it, or write [a-zA-Z0-9_] for \w".to_owned();
            return Err(Refusal::InvalidRegularExpression { reason });
        }
        self.consumer_heartbeat(group, request)
    }

    /// Waits until all records in the group's offsets partition are durable. In-process members do not need this,
    /// because they do not outlive a crash.
    pub(crate) fn settle(&self, group: &str) -> Result<(), Refusal> {
        let wait = |partition: Arc<Partition>| PendingWrite::new(Arc::clone(&partition), partition.log_end()?).wait();
        self.log
            .existing_partition(group)
            .and_then(|partition| partition.map_or(Ok(()), wait))
            .map_err(Refusal::Unwritten)
    }

    /// Fails if the group has reached [`SIZE_MAX`] and the member is new. A returning member does not add to the size.
    fn check_size(&self, group: &str, member_id: &str, instance_id: Option<&str>) -> Result<(), Refusal> {
        let member = LeavingMember {
            member_id: instance_id.is_none().then(|| member_id.to_owned()),
            instance_id: instance_id.map(str::to_owned),
        };
        let size = self.look_at(group, |kind| match kind {
            Kind::Classic(group) if instance_id.is_some_and(|id| group.has_instance(id)) => 0,
            Kind::Modern(group) if group.find_member(&member).is_ok() => 0,
            Kind::Classic(group) => group.size(),
            Kind::Modern(group) => group.size(),
            Kind::Simple | Kind::Share(_) => 0,
        });
        if size.unwrap_or(0) < SIZE_MAX { Ok(()) } else { Err(Refusal::GroupMaxSizeReached { limit: SIZE_MAX }) }
    }

    /// Handles a remote `OffsetCommit` request, and waits until the commit takes effect. A negative generation in
    /// `member` means a commit from outside the group.
    ///
    /// A negative offset deletes the previous commit. Kafka stores such an offset, and its clients treat it as no
    /// commit.
    pub(crate) fn commit_remote(
        &self,
        group: &str,
        member: &MemberIdentity,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> Result<(), Refusal> {
        let member = Some(member).filter(|member| 0 <= member.generation);
        // A deletion is validated like a commit and written under the same lock, because the partition can change owner
        // right afterwards.
        let as_commit = |(partition, at): &(TopicPartition, OffsetAndMetadata)| {
            (partition.clone(), if at.offset() < 0 { OffsetAndMetadata::new(0) } else { at.clone() })
        };
        let (commits, mut checked) = (offsets.iter().map(as_commit).collect::<Vec<_>>(), Ok(()));
        let written = self.write(group, true, |machine, now| {
            let topic_ids = self.find_topics(&commits)?;
            let records = machine.commit(group, member, &commits, &BrokerTopics::new(&self.topics), now);
            let records =
                in_their_topics(records.map_err(|refusal| checked = Err(refusal)).unwrap_or_default(), topic_ids);
            let records = records.into_iter().zip(offsets).map(|(record, (partition, at))| {
                if at.offset() < 0 { offset_record(group, partition, None) } else { record }
            });
            Ok(records.collect())
        });
        checked?;
        written.and_then(|recorded| recorded.wait()).map_err(Refusal::Unwritten)
    }

    /// Validates the member of an `OffsetFetch` request. Only KIP-848 groups check it.
    pub(crate) fn check_fetch(&self, group: &str, member: &MemberIdentity) -> Result<(), Refusal> {
        let check = |kind: &Kind| if let Kind::Modern(group) = kind { group.check_fetch(Some(member)) } else { Ok(()) };
        self.look_at(group, check).unwrap_or(Ok(()))
    }

    /// Returns the partitions for which a group has a committed offset, sorted.
    pub(crate) fn committed_partitions(&self, group: &str) -> Vec<TopicPartition> {
        let partitions = self.state().machine.group(group).map(|group| group.offsets.keys().cloned().collect());
        let mut partitions: Vec<_> = partitions.unwrap_or_default();
        partitions.sort_unstable();
        partitions
    }

    /// Returns Kafka's name for the type of a group, or `None` if the group does not exist.
    pub(crate) fn group_type(&self, group: &str) -> Option<&'static str> {
        self.look_at(group, |kind| match kind {
            Kind::Simple | Kind::Classic(_) => "classic",
            Kind::Modern(_) => "consumer",
            Kind::Share(_) => "share",
        })
    }

    /// Returns the members of a group, or `None` if it does not exist or is a share group.
    pub(crate) fn members(&self, group: &str) -> Option<Members> {
        self.look_at(group, |kind| match kind {
            Kind::Simple => Some(Members::Nobody),
            Kind::Classic(group) => Some(Members::Classic(group.state().into(), group.metadata())),
            Kind::Modern(group) => Some(Members::Modern(group.describe())),
            Kind::Share(_) => None,
        })?
    }

    fn look_at<T>(&self, group: &str, look: impl FnOnce(&Kind) -> T) -> Option<T> {
        self.state().machine.group(group).map(|group| look(&group.kind))
    }
}
