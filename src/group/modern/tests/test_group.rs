//! A test harness for a KIP-848 group, with a fake log, fake topics and a fake clock.

use std::time::{Duration, Instant};

use super::test_assignor::ModuloAssignor;
use super::test_topics::TestTopics;
use crate::clock::{Clock, SystemClock};
use crate::collections::SortedSet;
use crate::group::event::{ConsumerHeartbeat, ConsumerHeartbeatResponse, EventTime, GroupError, LeavingMember};
use crate::group::modern::config::ConsumerProtocolConfig;
use crate::group::modern::group::ConsumerProtocolGroup;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord, TopicIdPartition};
use crate::sync::{Arc, OnceLock};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The rebalance timeout of test members: how long they may take to revoke partitions.
pub(super) const REBALANCE: Duration = Duration::from_secs(20);

/// A KIP-848 group whose records are written synchronously to a fake log.
#[derive(Debug)]
pub(super) struct TestGroup {
    pub(super) config: Arc<ConsumerProtocolConfig>,
    pub(super) group: ConsumerProtocolGroup,
    pub(super) topics: TestTopics,
    pub(super) now: EventTime,
    /// All records written so far.
    pub(super) log: Vec<ConsumerGroupRecord>,
}

impl TestGroup {
    /// Creates an empty group. `topics` has the name and partition count of each topic.
    pub(super) fn new(topics: &[(&str, i32)]) -> Self {
        TestGroup::with_config(topics, ConsumerProtocolConfig::new(vec![Arc::new(ModuloAssignor)]))
    }

    pub(super) fn with_config(topics: &[(&str, i32)], config: ConsumerProtocolConfig) -> Self {
        static START: OnceLock<Instant> = OnceLock::new();
        let config = Arc::new(config);
        TestGroup {
            group: ConsumerProtocolGroup::new("g", Arc::clone(&config)),
            config,
            topics: TestTopics::new(topics),
            now: EventTime { instant: *START.get_or_init(|| SystemClock.instant()), timestamp: 1_700_000_000_000 },
            log: Vec::new(),
        }
    }

    /// Advances the clock by `time`, and runs the timers that are then due.
    pub(super) fn advance_time(&mut self, time: Duration) {
        self.now.instant += time;
        self.now.timestamp += i64::try_from(time.as_millis()).unwrap();
        self.run_due_changes();
    }

    /// Runs the due timers and applies topic changes, until nothing is left to do.
    pub(super) fn run_due_changes(&mut self) {
        while self.group.next_deadline().is_some_and(|deadline| deadline <= self.now.instant) {
            let records = self.group.records_for_timeouts_and_topic_changes(&self.topics, self.now);
            self.write(records);
        }
        let records = self.group.records_for_timeouts_and_topic_changes(&self.topics, self.now);
        self.write(records);
    }

    pub(super) fn heartbeat(&mut self, request: &ConsumerHeartbeat) -> Result<ConsumerHeartbeatResponse, GroupError> {
        let (records, response) = self.group.heartbeat(request, &self.topics, self.now)?;
        self.write(records);
        Ok(response)
    }

    pub(super) fn leave(
        &mut self,
        member_id: &str,
        instance_id: Option<&str>,
        will_return: bool,
    ) -> Result<(), GroupError> {
        let leaving =
            LeavingMember { member_id: Some(member_id.to_owned()), instance_id: instance_id.map(str::to_owned) };
        let records = self.group.leave(&leaving, will_return, &self.topics, self.now)?;
        self.write(records);
        Ok(())
    }

    pub(super) fn write(&mut self, records: Vec<CoordinatorRecord>) {
        for record in records {
            let CoordinatorRecord::ConsumerGroup { group, record } = record else { panic!("{record:?}") };
            assert_eq!(group, "g");
            self.log.push(record.clone());
            self.group.apply(record, self.now);
        }
    }

    /// Simulates a restart by rebuilding the group from the log.
    pub(super) fn restart(&mut self) {
        self.group = ConsumerProtocolGroup::new("g", Arc::clone(&self.config));
        self.log.iter().for_each(|record| self.group.apply(record.clone(), self.now));
    }

    /// Returns the member's current epoch.
    pub(super) fn epoch(&self, member_id: &str) -> i32 {
        let members = self.group.describe().members;
        members.into_iter().find(|member| member.member_id == member_id).unwrap().epoch.unwrap()
    }

    /// Formats each partition as `t-0`, or as `gone` if its topic was deleted.
    pub(super) fn names(&self, partitions: &SortedSet<TopicIdPartition>) -> Vec<String> {
        partitions.iter().map(|partition| self.topics.name_of(partition).unwrap_or("gone".to_owned())).collect()
    }
}

/// Builds the heartbeat by which a new member joins and subscribes to `topics`.
pub(super) fn join_request(member_id: &str, topics: &[&str]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        rebalance_timeout: Some(REBALANCE),
        topics: Some(topics.iter().map(|topic| (*topic).to_owned()).collect()),
        owned_partitions: Some(SortedSet::new()),
        ..plain_heartbeat(member_id, 0)
    }
}

/// Builds the heartbeat by which a new static member joins.
pub(super) fn static_join_request(instance_id: &str, member_id: &str, topics: &[&str]) -> ConsumerHeartbeat {
    ConsumerHeartbeat { instance_id: Some(instance_id.to_owned()), ..join_request(member_id, topics) }
}

/// Builds a minimal heartbeat that changes nothing.
pub(super) fn plain_heartbeat(member_id: &str, member_epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: member_id.to_owned(),
        member_epoch,
        client_id: "c".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        ..ConsumerHeartbeat::default()
    }
}

/// Builds a heartbeat that reports the member's owned partitions.
pub(super) fn heartbeat_owning(
    member_id: &str,
    member_epoch: i32,
    owned: &SortedSet<TopicIdPartition>,
) -> ConsumerHeartbeat {
    ConsumerHeartbeat { owned_partitions: Some(owned.clone()), ..plain_heartbeat(member_id, member_epoch) }
}
