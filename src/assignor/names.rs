//! Lookup of the built-in assignors.

use super::{CooperativeStickyAssignor, RangeAssignor, RoundRobinAssignor, StickyAssignor, UniformAssignor};
use crate::client_types::PartitionAssignor;
use crate::config::AssignmentStrategy;
use crate::sync::Arc;

/// Returns the assignor for a value of `partition.assignment.strategy`.
pub(crate) fn client_assignor(strategy: &AssignmentStrategy) -> Arc<dyn PartitionAssignor> {
    match strategy {
        AssignmentStrategy::Range => Arc::new(RangeAssignor),
        AssignmentStrategy::RoundRobin => Arc::new(RoundRobinAssignor),
        AssignmentStrategy::Sticky => Arc::new(StickyAssignor),
        AssignmentStrategy::CooperativeSticky => Arc::new(CooperativeStickyAssignor),
        AssignmentStrategy::Custom(assignor) => Arc::clone(assignor),
    }
}

/// Returns the server-side assignor for a value of `group.consumer.assignors` or `group.remote.assignor`. Such an
/// assignor treats a member's current target assignment as its owned partitions.
///
/// Kafka has a separate server-side class for `range`. Without racks, both classes compute the same assignment.
pub(crate) fn server_assignor(name: &str) -> Option<Arc<dyn PartitionAssignor>> {
    match name.strip_prefix("org.apache.kafka.coordinator.group.assignor.").unwrap_or(name) {
        "uniform" | "UniformAssignor" => Some(Arc::new(UniformAssignor)),
        "range" | "RangeAssignor" => Some(Arc::new(RangeAssignor)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_assignors_are_found_by_short_name_or_class_name() {
        let found = |name: &str| {
            AssignmentStrategy::from_name(name).map(|strategy| client_assignor(&strategy).name().to_owned())
        };
        for (name, class) in [
            ("range", "RangeAssignor"),
            ("roundrobin", "RoundRobinAssignor"),
            ("sticky", "StickyAssignor"),
            ("cooperative-sticky", "CooperativeStickyAssignor"),
        ] {
            for alias in [name, class, &format!("org.apache.kafka.clients.consumer.{class}")] {
                assert_eq!(found(alias).as_deref(), Some(name), "{alias}");
            }
        }
        assert_eq!(found("uniform"), None);
        assert_eq!(found("Range"), None);
    }

    #[test]
    fn server_assignors_are_uniform_and_range() {
        let found = |name: &str| server_assignor(name).map(|assignor| assignor.name().to_owned());
        assert_eq!(found("uniform").as_deref(), Some("uniform"));
        assert_eq!(found("range").as_deref(), Some("range"));
        assert_eq!(found("org.apache.kafka.coordinator.group.assignor.UniformAssignor").as_deref(), Some("uniform"));
        assert_eq!(found("sticky"), None);
    }
}
