//! A consumer in the storm, with the model's view of it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::{
    AssignmentStrategy, AutoOffsetReset, Broker, Consumer, ConsumerConfig, GroupProtocol, ListenerResult, Rebalance,
    RebalanceListener, TopicPartition,
};

use super::model::{DiskFault, GROUPS, MODERN, Positions, TOPICS};
use super::step::ConsumerSpec;

const SECOND: Duration = Duration::from_secs(1);
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// A rebalance listener that collects the partitions assigned to a consumer.
#[derive(Clone, Default)]
pub(crate) struct AssignmentRecorder(Arc<Mutex<Vec<TopicPartition>>>);

impl AssignmentRecorder {
    /// Returns the partitions that were assigned since the last call.
    pub(crate) fn take(&self) -> Vec<TopicPartition> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl RebalanceListener for AssignmentRecorder {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.0.lock().unwrap().extend_from_slice(partitions);
        Ok(())
    }
}

pub(crate) struct StormConsumer {
    pub(crate) consumer: Consumer,
    /// A number that is unique among all consumers of the storm.
    pub(crate) number: usize,
    pub(crate) group: usize,
    /// Whether the consumer uses manual assignment, and so is not a member of its group.
    pub(crate) is_manually_assigned: bool,
    pub(crate) auto_commits: bool,
    /// The indexes of the topics that the consumer subscribes to.
    pub(crate) topics: Vec<usize>,
    pub(crate) assigned: AssignmentRecorder,
    /// The consumer's position in each partition, where the model knows it.
    pub(crate) positions: Positions,
    /// Whether topics or partitions were created or deleted since the consumer's last poll.
    pub(crate) is_outdated: bool,
    /// A disk fault that occurred since the consumer's last poll. A response may report it late.
    pub(crate) disk_fault: Option<DiskFault>,
}

impl StormConsumer {
    /// Creates a consumer and subscribes it.
    pub(crate) fn new(broker: &Broker, number: usize, spec: ConsumerSpec) -> Self {
        let mut config = ConsumerConfig::new()
            .group_id(GROUPS[spec.group])
            .client_id(client_id(number))
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .enable_auto_commit(spec.auto_commits)
            .auto_commit_interval(2 * SECOND)
            .max_poll_interval(30 * SECOND)
            .max_poll_records(if spec.is_slow { 2 } else { 500 });
        config = match (spec.group, spec.strategy) {
            (MODERN, 0) => config.group_protocol(GroupProtocol::Consumer).group_remote_assignor("range"),
            (MODERN, _) => config.group_protocol(GroupProtocol::Consumer),
            _ => config
                .partition_assignment_strategy(strategies(spec))
                .session_timeout(SESSION_TIMEOUT)
                .heartbeat_interval(HEARTBEAT_INTERVAL),
        };
        if let Some(instance) = spec.instance {
            config = config.group_instance_id(format!("static{instance}"));
        }
        let mut member = StormConsumer {
            consumer: broker.consumer(config).unwrap(),
            number,
            group: spec.group,
            is_manually_assigned: false,
            auto_commits: spec.auto_commits,
            topics: Vec::new(),
            assigned: AssignmentRecorder::default(),
            positions: Positions::new(),
            is_outdated: false,
            disk_fault: None,
        };
        member.subscribe(spec.topics);
        member
    }

    /// Returns whether the broker lists this consumer as a member of its group.
    pub(crate) fn is_in_group(&self, broker: &Broker) -> bool {
        let client_id = client_id(self.number);
        broker
            .group(GROUPS[self.group])
            .is_ok_and(|group| group.members.iter().any(|member| member.client_id == client_id))
    }

    /// Returns whether the group must accept this consumer's commits. With manual assignment, that holds only while the
    /// group is empty.
    pub(crate) fn may_commit(&self, broker: &Broker) -> bool {
        if self.is_manually_assigned {
            broker.group(GROUPS[self.group]).map_or(true, |group| group.members.is_empty())
        } else {
            self.is_in_group(broker)
        }
    }

    /// Subscribes to the topics that `topics` selects, as in [`Step::Subscribe`](super::step::Step::Subscribe).
    pub(crate) fn subscribe(&mut self, topics: usize) {
        self.is_manually_assigned = false;
        self.topics = selected_topics(topics);
        let names: Vec<_> = self.topics.iter().map(|topic| TOPICS[*topic]).collect();
        let subscribe = |consumer: &mut Consumer, assigned: AssignmentRecorder| match topics {
            3 => consumer.subscribe_pattern("t.", assigned),
            _ => consumer.subscribe_with(&names, assigned),
        };
        if subscribe(&mut self.consumer, self.assigned.clone()).is_err() {
            // Switching between topic names and a pattern requires unsubscribing first.
            self.consumer.unsubscribe().unwrap();
            self.positions.clear();
            subscribe(&mut self.consumer, self.assigned.clone()).unwrap();
        }
    }
}

fn strategies(spec: ConsumerSpec) -> Vec<AssignmentStrategy> {
    match (spec.group, spec.strategy) {
        (0, 0) => vec![AssignmentStrategy::RoundRobin, AssignmentStrategy::Range],
        (0, 1) => vec![AssignmentStrategy::Sticky, AssignmentStrategy::Range],
        (0, _) => vec![AssignmentStrategy::Range],
        (_, 0) => vec![AssignmentStrategy::CooperativeSticky, AssignmentStrategy::Range],
        _ => vec![AssignmentStrategy::CooperativeSticky],
    }
}

/// Returns the topic indexes for a selector of [`Step::Subscribe`](super::step::Step::Subscribe).
pub(crate) fn selected_topics(topics: usize) -> Vec<usize> {
    if topics < 2 { vec![topics] } else { vec![0, 1] }
}

/// Returns a zero-padded client id, so that member ids sort in the order of the consumers' numbers.
fn client_id(number: usize) -> String {
    format!("{number:04}")
}
