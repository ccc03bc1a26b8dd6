//! A consumer's metrics for commits, heartbeats and rebalances.

use std::time::{Duration, Instant};

use super::rebalance::ListenerEvent;

/// The count and duration of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timing {
    /// The number of times that it ran.
    pub count: u64,
    /// The total duration.
    pub total: Duration,
    /// The longest duration.
    pub max: Duration,
}

impl Timing {
    pub(super) fn record(&mut self, time: Duration) {
        self.count += 1;
        self.total += time;
        self.max = self.max.max(time);
    }

    /// Returns the average duration.
    pub fn avg(&self) -> Duration {
        self.total.div_f64(self.count.max(1) as f64)
    }
}

/// The group-related part of [`ConsumerMetrics`](crate::ConsumerMetrics). [`metrics`](crate::ConsumerMetrics::metrics)
/// reports it under the names of Kafka's `consumer-coordinator-metrics`. `heartbeat-response-time-max` and
/// `committed-time-ns-total` are omitted, because those calls only access memory here.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct GroupMetrics {
    /// `assigned-partitions`: number of partitions assigned to the consumer.
    pub assigned_partitions: usize,
    /// `commit-*`: commits of any kind, timed until the coordinator accepts them. This excludes waiting for the disk.
    pub commits: Timing,
    /// `commit-sync-time-ns-total`: time spent in `commit_sync`, including waiting for the disk.
    pub commit_sync_time: Duration,
    /// `heartbeat-total`: heartbeats, which the broker sends on behalf of consumers that keep polling.
    pub heartbeat_total: u64,
    /// `last-heartbeat-seconds-ago`: time since the last heartbeat; `None` if the consumer is not in a group.
    pub last_heartbeat_ago: Option<Duration>,
    /// `join-*`: JoinGroup requests of the classic protocol, including the wait for the other members.
    pub joins: Timing,
    /// `sync-*`: SyncGroup requests, including the wait for the leader's assignment.
    pub syncs: Timing,
    /// `rebalance-*`: rebalances, from when the consumer starts to take part until it has its new assignment, including
    /// listeners.
    pub rebalances: Timing,
    /// `last-rebalance-seconds-ago`: time since the last rebalance ended; `None` if there was none.
    pub last_rebalance_ago: Option<Duration>,
    /// `failed-rebalance-total`: rebalances that had to be restarted, or during which the consumer was removed from the
    /// group.
    pub failed_rebalance_total: u64,
    /// `partition-revoked-latency-*`: calls of the listener's `on_partitions_revoked`.
    pub revoked: Timing,
    /// `partition-assigned-latency-*`: calls of the listener's `on_partitions_assigned`.
    pub assigned: Timing,
    /// `partition-lost-latency-*`: calls of the listener's `on_partitions_lost`.
    pub lost: Timing,
}

/// The group metrics so far, and the start times of the operations in progress.
#[derive(Debug, Default)]
pub(super) struct GroupCounters {
    pub(super) metrics: GroupMetrics,
    join_started: Option<Instant>,
    sync_started: Option<Instant>,
    rebalance_started: Option<Instant>,
    rebalance_ended: Option<Instant>,
}

impl GroupCounters {
    /// Starts timing a rebalance, unless one is already in progress.
    pub(super) fn begin_rebalance(&mut self, now: Instant) {
        self.rebalance_started.get_or_insert(now);
    }

    pub(super) fn begin_join(&mut self, now: Instant) {
        self.join_started = Some(now);
    }

    pub(super) fn end_join_and_begin_sync(&mut self, now: Instant) {
        record(&mut self.metrics.joins, &mut self.join_started, now);
        self.sync_started = Some(now);
    }

    pub(super) fn end_sync(&mut self, now: Instant) {
        record(&mut self.metrics.syncs, &mut self.sync_started, now);
    }

    pub(super) fn end_rebalance(&mut self, now: Instant) {
        record(&mut self.metrics.rebalances, &mut self.rebalance_started, now);
        self.rebalance_ended = Some(now);
    }

    /// Counts the rebalance in progress, if there is one, as failed.
    pub(super) fn fail_rebalance(&mut self) {
        self.metrics.failed_rebalance_total += u64::from(self.rebalance_started.take().is_some());
    }

    /// Updates the metrics when the consumer leaves its group. `heartbeats` is added to the heartbeat total. The start
    /// time of any rebalance in progress is discarded, so that the time outside the group does not count as rebalance
    /// time.
    pub(super) fn record_membership_end(&mut self, heartbeats: u64) {
        self.metrics.heartbeat_total += heartbeats;
        self.rebalance_started = None;
    }

    /// Records how long the listener took to handle `event`.
    pub(super) fn record_listener_call(&mut self, event: ListenerEvent, took: Duration) {
        match event {
            ListenerEvent::Revoked => self.metrics.revoked.record(took),
            ListenerEvent::Assigned => self.metrics.assigned.record(took),
            ListenerEvent::Lost => self.metrics.lost.record(took),
        }
    }

    /// Returns the metrics, including the heartbeat count and last heartbeat time of the current membership.
    pub(super) fn snapshot(
        &self,
        now: Instant,
        assigned_partitions: usize,
        heartbeat_count: u64,
        last_heartbeat: Option<Instant>,
    ) -> GroupMetrics {
        let ago = |then: Option<Instant>| then.map(|then| now.saturating_duration_since(then));
        GroupMetrics {
            assigned_partitions,
            heartbeat_total: self.metrics.heartbeat_total + heartbeat_count,
            last_heartbeat_ago: ago(last_heartbeat),
            last_rebalance_ago: ago(self.rebalance_ended),
            ..self.metrics.clone()
        }
    }
}

fn record(timing: &mut Timing, started: &mut Option<Instant>, now: Instant) {
    if let Some(started) = started.take() {
        timing.record(now.saturating_duration_since(started));
    }
}

impl GroupMetrics {
    /// Returns the metrics under Kafka's names. Rates are averaged over `elapsed`.
    pub(super) fn metrics(&self, elapsed: Duration) -> impl Iterator<Item = (&'static str, f64)> {
        let millis = |time: Duration| time.as_secs_f64() * 1e3;
        let seconds = elapsed.as_secs_f64().max(1e-9);
        let rate = |count: u64| count as f64 / seconds;
        let ago = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        [
            ("assigned-partitions", Some(self.assigned_partitions as f64)),
            ("commit-total", Some(self.commits.count as f64)),
            ("commit-rate", Some(rate(self.commits.count))),
            ("commit-latency-avg", Some(millis(self.commits.avg()))),
            ("commit-latency-max", Some(millis(self.commits.max))),
            ("commit-sync-time-ns-total", Some(self.commit_sync_time.as_nanos() as f64)),
            ("heartbeat-total", Some(self.heartbeat_total as f64)),
            ("heartbeat-rate", Some(rate(self.heartbeat_total))),
            ("last-heartbeat-seconds-ago", ago(self.last_heartbeat_ago)),
            ("join-total", Some(self.joins.count as f64)),
            ("join-rate", Some(rate(self.joins.count))),
            ("join-time-avg", Some(millis(self.joins.avg()))),
            ("join-time-max", Some(millis(self.joins.max))),
            ("sync-total", Some(self.syncs.count as f64)),
            ("sync-rate", Some(rate(self.syncs.count))),
            ("sync-time-avg", Some(millis(self.syncs.avg()))),
            ("sync-time-max", Some(millis(self.syncs.max))),
            ("rebalance-total", Some(self.rebalances.count as f64)),
            ("rebalance-rate-per-hour", Some(rate(self.rebalances.count) * 3600.0)),
            ("rebalance-latency-total", Some(millis(self.rebalances.total))),
            ("rebalance-latency-avg", Some(millis(self.rebalances.avg()))),
            ("rebalance-latency-max", Some(millis(self.rebalances.max))),
            ("last-rebalance-seconds-ago", ago(self.last_rebalance_ago)),
            ("failed-rebalance-total", Some(self.failed_rebalance_total as f64)),
            ("failed-rebalance-rate-per-hour", Some(rate(self.failed_rebalance_total) * 3600.0)),
            ("partition-revoked-latency-avg", Some(millis(self.revoked.avg()))),
            ("partition-revoked-latency-max", Some(millis(self.revoked.max))),
            ("partition-assigned-latency-avg", Some(millis(self.assigned.avg()))),
            ("partition-assigned-latency-max", Some(millis(self.assigned.max))),
            ("partition-lost-latency-avg", Some(millis(self.lost.avg()))),
            ("partition-lost-latency-max", Some(millis(self.lost.max))),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
    }
}
