//! The trait for assigning partitions to the members of a consumer group.

use std::collections::BTreeMap;
use std::fmt;

use crate::collections::SharedSort;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// The subscription of one group member, and the partitions that it currently owns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberSubscription {
    /// The member id that the coordinator assigned.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The subscribed topics, sorted.
    pub topics: Vec<Arc<str>>,
    /// The partitions that the member still owns: its last assignment under the cooperative protocol, otherwise none.
    pub owned_partitions: Vec<TopicPartition>,
    /// The generation in which the member was assigned `owned_partitions`.
    pub generation: Option<i32>,
    /// `client.rack`.
    pub rack: Option<String>,
    /// The value that [`user_data`](PartitionAssignor::user_data) returned on that member.
    pub user_data: Option<Vec<u8>>,
}

impl MemberSubscription {
    /// Creates a member that subscribes to `topics` and owns no partitions, for testing an assignor. The other fields
    /// can be set afterwards.
    ///
    /// ```
    /// use thalweg::MemberSubscription;
    ///
    /// let mut member = MemberSubscription::new("consumer-1", ["payments", "orders"]);
    /// assert_eq!(member.topics[0].as_ref(), "orders");
    /// member.instance_id = Some("till-3".to_owned());
    /// ```
    pub fn new<T: Into<Arc<str>>>(member_id: impl Into<String>, topics: impl IntoIterator<Item = T>) -> Self {
        let mut topics: Vec<_> = topics.into_iter().map(Into::into).collect();
        topics.shared_sort();
        MemberSubscription {
            member_id: member_id.into(),
            instance_id: None,
            topics,
            owned_partitions: Vec::new(),
            generation: None,
            rack: None,
            user_data: None,
        }
    }
}

/// How partitions move between members during a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RebalanceProtocol {
    /// Every member revokes all its partitions, then receives its new assignment.
    Eager,
    /// Members keep the partitions that do not move. A partition that moves is revoked first, and assigned in a second
    /// rebalance.
    Cooperative,
}

/// Assigns partitions to the members of a group. The group leader runs it on its polling thread.
///
/// It must be deterministic: the result must not depend on a clock, on randomness or on the order of a hash map. Every
/// member must be configured with it, because any member may become the leader.
///
/// The built-in assignors are [`RangeAssignor`](crate::RangeAssignor),
/// [`RoundRobinAssignor`](crate::RoundRobinAssignor), [`StickyAssignor`](crate::StickyAssignor) and
/// [`CooperativeStickyAssignor`](crate::CooperativeStickyAssignor).
///
/// ```
/// use std::collections::BTreeMap;
/// use std::sync::Arc;
/// use thalweg::{MemberSubscription, PartitionAssignor, TopicPartition};
///
/// /// One member does all the work, and the others stand by until it leaves.
/// #[derive(Debug)]
/// struct HotStandby;
///
/// impl PartitionAssignor for HotStandby {
///     fn name(&self) -> &str {
///         "hot-standby"
///     }
///
///     fn assign(
///         &self,
///         partition_counts: &BTreeMap<Arc<str>, i32>,
///         members: &[MemberSubscription],
///     ) -> Vec<Vec<TopicPartition>> {
///         let mut assignment = vec![Vec::new(); members.len()];
///         if let Some((index, active)) = members.iter().enumerate().min_by_key(|(_, member)| &member.member_id) {
///             for topic in &active.topics {
///                 let count = partition_counts.get(topic).copied().unwrap_or(0); // it may not exist yet
///                 assignment[index].extend((0..count).map(|number| TopicPartition::new(topic.clone(), number)));
///             }
///         }
///         assignment
///     }
/// }
///
/// let members = [MemberSubscription::new("b", ["orders"]), MemberSubscription::new("a", ["orders"])];
/// let assigned = HotStandby.assign(&BTreeMap::from([("orders".into(), 2)]), &members);
/// assert_eq!(assigned, [vec![], vec![TopicPartition::new("orders", 0), TopicPartition::new("orders", 1)]]);
/// ```
pub trait PartitionAssignor: fmt::Debug + Send + Sync {
    /// Returns the name by which members agree on this assignor, as in `partition.assignment.strategy`. Assignors that
    /// behave differently need different names.
    fn name(&self) -> &str;

    /// Returns the rebalance protocols that this assignor supports.
    fn protocols(&self) -> &[RebalanceProtocol] {
        &[RebalanceProtocol::Eager]
    }

    /// Returns extra data that this member sends to the leader's assignor with its subscription. `last_assignment` is
    /// the member's previous assignment, received in `generation`, which is `None` if the member has never had one.
    fn user_data(&self, last_assignment: &[TopicPartition], generation: Option<i32>) -> Option<Vec<u8>> {
        let _ = (last_assignment, generation);
        None
    }

    /// Returns the partitions of each member, in the order of `members`. `partition_counts` contains every subscribed
    /// topic that exists.
    ///
    /// A partition must not be assigned to two members, or to a member that does not subscribe to its topic. Under the
    /// cooperative protocol, a partition must not be assigned while it is among another member's
    /// [`owned_partitions`](MemberSubscription::owned_partitions). Leave it out, and assign it in the next rebalance.
    fn assign(
        &self,
        partition_counts: &BTreeMap<Arc<str>, i32>,
        members: &[MemberSubscription],
    ) -> Vec<Vec<TopicPartition>>;
}
