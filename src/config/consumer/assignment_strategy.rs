//! Ways to share out the partitions of a group's topics among its members.

use crate::client::{PartitionAssignor, RebalanceProtocol};
use crate::config::keys::Value;
use crate::sync::Arc;

/// A way to share out the partitions of a group's topics among its members: one that is built in, or the application's own.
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
    /// `range`: each topic by itself, in runs of neighbouring partitions. Partitions of the same number in topics of the same
    /// size go to the same member, so that their records can be joined; with fewer partitions than members the same members
    /// go without in every topic.
    Range,
    /// `roundrobin`: the partitions of all topics in turn, as evenly as subscriptions allow. A change in the group moves most
    /// of them.
    RoundRobin,
    /// `sticky`: as evenly as subscriptions allow, and a change in the group moves no more partitions than it has to.
    /// Everybody stops reading meanwhile.
    Sticky,
    /// `cooperative-sticky`: as [`Sticky`](AssignmentStrategy::Sticky), but members go on reading the partitions that they
    /// keep, and what moves takes a second round. In a list with one of the three above everybody stops all the same.
    CooperativeSticky,
    /// The application's own.
    Custom(Arc<dyn PartitionAssignor>),
}

impl AssignmentStrategy {
    /// The application's own way. All members of the group need it.
    pub fn custom(assignor: impl PartitionAssignor + 'static) -> Self {
        AssignmentStrategy::Custom(Arc::new(assignor))
    }

    /// The name by which members agree on it: `range`, `roundrobin`, `sticky`, `cooperative-sticky` or what the application
    /// calls its own.
    pub fn name(&self) -> &str {
        match self {
            AssignmentStrategy::Range => "range",
            AssignmentStrategy::RoundRobin => "roundrobin",
            AssignmentStrategy::Sticky => "sticky",
            AssignmentStrategy::CooperativeSticky => "cooperative-sticky",
            AssignmentStrategy::Custom(assignor) => assignor.name(),
        }
    }

    /// The built-in one of this name, or of the name of Kafka's class, such as
    /// `org.apache.kafka.clients.consumer.RangeAssignor`.
    ///
    /// ```
    /// use thalweg::AssignmentStrategy;
    /// assert!(matches!(AssignmentStrategy::from_name("roundrobin"), Some(AssignmentStrategy::RoundRobin)));
    /// ```
    pub fn from_name(name: &str) -> Option<Self> {
        match name.strip_prefix("org.apache.kafka.clients.consumer.").unwrap_or(name) {
            "range" | "RangeAssignor" => Some(AssignmentStrategy::Range),
            "roundrobin" | "RoundRobinAssignor" => Some(AssignmentStrategy::RoundRobin),
            "sticky" | "StickyAssignor" => Some(AssignmentStrategy::Sticky),
            "cooperative-sticky" | "CooperativeStickyAssignor" => Some(AssignmentStrategy::CooperativeSticky),
            _ => None,
        }
    }

    /// The protocols that it works with.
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

/// The best protocol that all of them work with.
///
/// Rule: Kafka's ConsumerCoordinator's constructor.
pub(super) fn common_protocol(strategies: &[AssignmentStrategy]) -> Option<RebalanceProtocol> {
    let (first, others) = strategies.split_first()?;
    let is_common = |protocol: &&_| others.iter().all(|strategy| strategy.protocols().contains(protocol));
    first.protocols().iter().filter(is_common).max().copied()
}

/// The names of built-in strategies. A list with one of the application's own has no text. As in Kafka, a name that is
/// there twice counts once.
impl Value for Vec<AssignmentStrategy> {
    fn to_text(&self) -> Option<String> {
        let is_custom = |strategy| matches!(strategy, &AssignmentStrategy::Custom(_));
        if self.iter().any(is_custom) { None } else { Some(names(self)) }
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

pub(super) fn names(strategies: &[AssignmentStrategy]) -> String {
    strategies.iter().map(AssignmentStrategy::name).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_have_the_names_of_assignors_or_of_kafkas_classes() {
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
