//! The values of `partition.assignment.strategy`.

use crate::client_types::{PartitionAssignor, RebalanceProtocol};
use crate::config::keys::SettingValue;
use crate::sync::Arc;

/// A strategy for assigning the partitions of a group's topics to its members: a built-in one, or a custom assignor.
///
/// ```
/// use thalweg::{AssignmentStrategy, ConsumerConfig};
///
/// let config = ConsumerConfig::new().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
/// let same = ConsumerConfig::from_properties([("partition.assignment.strategy", "cooperative-sticky")])?;
/// assert_eq!(config.to_properties(), same.to_properties());
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum AssignmentStrategy {
    /// `range`: splits each topic into contiguous ranges of partitions. In topics with the same partition count,
    /// partitions with the same number go to the same member, so that their records can be joined. If there are fewer
    /// partitions than members, the same members stay idle in every topic.
    Range,
    /// `roundrobin`: assigns the partitions of all topics to the members in turn, as evenly as the subscriptions allow.
    /// A membership change moves most partitions.
    RoundRobin,
    /// `sticky`: assigns as evenly as the subscriptions allow, and moves as few partitions as possible when the group
    /// changes. All members stop consuming during a rebalance.
    Sticky,
    /// `cooperative-sticky`: like [`Sticky`](AssignmentStrategy::Sticky), but members keep consuming the partitions
    /// that they retain, and moving a partition takes a second rebalance. If it is listed together with one of the
    /// three strategies above, rebalances are still eager and stop all members.
    CooperativeSticky,
    /// An assignor implemented by the application.
    Custom(Arc<dyn PartitionAssignor>),
}

impl AssignmentStrategy {
    /// Wraps an assignor implemented by the application. All members of the group must be configured with it.
    pub fn custom(assignor: impl PartitionAssignor + 'static) -> Self {
        AssignmentStrategy::Custom(Arc::new(assignor))
    }

    /// Returns the name that members use to negotiate the strategy: `range`, `roundrobin`, `sticky`,
    /// `cooperative-sticky`, or the name of the custom assignor.
    pub fn name(&self) -> &str {
        match self {
            AssignmentStrategy::Range => "range",
            AssignmentStrategy::RoundRobin => "roundrobin",
            AssignmentStrategy::Sticky => "sticky",
            AssignmentStrategy::CooperativeSticky => "cooperative-sticky",
            AssignmentStrategy::Custom(assignor) => assignor.name(),
        }
    }

    /// Returns the built-in strategy with this name, or with this Kafka class name, such as
    /// `org.apache.kafka.clients.consumer.RangeAssignor`.
    ///
    /// ```
    /// use thalweg::AssignmentStrategy;
    /// assert!(matches!(AssignmentStrategy::from_name("roundrobin"), Some(AssignmentStrategy::RoundRobin)));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        match name.strip_prefix("org.apache.kafka.clients.consumer.").unwrap_or(name) {
            "range" | "RangeAssignor" => Some(AssignmentStrategy::Range),
            "roundrobin" | "RoundRobinAssignor" => Some(AssignmentStrategy::RoundRobin),
            "sticky" | "StickyAssignor" => Some(AssignmentStrategy::Sticky),
            "cooperative-sticky" | "CooperativeStickyAssignor" => Some(AssignmentStrategy::CooperativeSticky),
            _ => None,
        }
    }

    /// Returns the rebalance protocols that the strategy supports.
    fn protocols(&self) -> &[RebalanceProtocol] {
        match self {
            AssignmentStrategy::Range | AssignmentStrategy::RoundRobin | AssignmentStrategy::Sticky => {
                &[RebalanceProtocol::Eager]
            }
            AssignmentStrategy::CooperativeSticky => &[RebalanceProtocol::Cooperative, RebalanceProtocol::Eager],
            AssignmentStrategy::Custom(assignor) => assignor.protocols(),
        }
    }
}

/// Returns a rebalance protocol that all `strategies` support, preferring the cooperative one.
///
/// Follows the constructor of Kafka's `ConsumerCoordinator`.
pub(super) fn common_protocol(strategies: &[AssignmentStrategy]) -> Option<RebalanceProtocol> {
    let (first, others) = strategies.split_first()?;
    let is_common = |protocol: &&_| others.iter().all(|strategy| strategy.protocols().contains(protocol));
    first.protocols().iter().filter(is_common).max().copied()
}

/// A comma-separated list of built-in strategies. A list with a custom assignor has no text form. As in Kafka,
/// duplicates are ignored.
impl SettingValue for Vec<AssignmentStrategy> {
    fn to_text(&self) -> Option<String> {
        let is_custom = |strategy| matches!(strategy, &AssignmentStrategy::Custom(_));
        if self.iter().any(is_custom) { None } else { Some(comma_separated_names(self)) }
    }

    fn from_text(text: &str) -> Option<Self> {
        let mut strategies = Vec::new();
        for name in text.split(',').map(str::trim).filter(|_| !text.is_empty()) {
            let strategy = AssignmentStrategy::from_name(name)?;
            if strategies.iter().all(|other: &AssignmentStrategy| other.name() != strategy.name()) {
                strategies.push(strategy);
            }
        }
        Some(strategies)
    }
}

pub(super) fn comma_separated_names(strategies: &[AssignmentStrategy]) -> String {
    strategies.iter().map(AssignmentStrategy::name).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategy_list_accepts_assignor_names_and_kafka_class_names() {
        let read = |text| Vec::<AssignmentStrategy>::from_text(text);
        let classes = ["RangeAssignor", "RoundRobinAssignor", "StickyAssignor", "CooperativeStickyAssignor"];
        let classes = classes.map(|class| format!("org.apache.kafka.clients.consumer.{class}")).join(", ");
        for text in ["range,roundrobin,sticky,cooperative-sticky", &classes] {
            assert_eq!(read(text).unwrap().to_text().unwrap(), "range,roundrobin,sticky,cooperative-sticky");
        }
        assert_eq!(read("sticky,range,StickyAssignor").unwrap().to_text().unwrap(), "sticky,range");
        assert_eq!(read("").unwrap().to_text().unwrap(), "");
        for wrong in ["Range", "range,", "com.example.RangeAssignor", "uniform"] {
            assert!(read(wrong).is_none(), "{wrong}");
        }
    }
}
