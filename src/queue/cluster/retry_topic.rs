//! The size and the retention of a queue's retry topic, and the choice of a partition in it.
//!
//! The topic has one or more *lanes*, each with a partition for every [delay class](super::delay). Jobs take the lanes in turn. The
//! range assignor gives each member neighbouring partitions, so the lanes divide delayed jobs as the queue's partitions divide new ones.

use std::time::{Duration, Instant};

use super::delay::{DELAY_CLASSES, class_for};
use super::job::PortableJob;
use super::topics::ClusterQueue;
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::share::attempts::DeliveryCount;
use crate::sync::{Arc, Mutex};
use crate::types::{Timestamp, duration_from_millis};

/// The most lanes that a queue creates by itself.
const LANES_MAX: i32 = 32;

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The age at which waiting jobs are renewed while the retention is unknown, and the least such age.
const UNKNOWN_RENEWAL_AGE: Duration = Duration::from_secs(12 * 3600);
const RENEWAL_AGE_MIN: Duration = Duration::from_secs(1);

/// Returns the partition count of the retry topic for a queue with this number of `partitions`.
pub(crate) fn retry_partitions_for(partitions: i32) -> i32 {
    DELAY_CLASSES * partitions.clamp(1, LANES_MAX)
}

#[derive(Debug)]
pub(crate) struct RetryTopic {
    queue: ClusterQueue,
    state: Mutex<RetryState>,
}

#[derive(Debug)]
struct RetryState {
    /// `None` until the cluster has described the topic.
    layout: Option<Layout>,
    /// `None` during a refresh.
    next_refresh: Option<Instant>,
    turn: u32,
}

#[derive(Clone, Copy, Debug)]
struct Layout {
    lanes: u32,
    retention: Option<Duration>,
}

impl RetryTopic {
    /// Creates the handle without a request. Call [`refresh`](Self::refresh) before the first use.
    pub(crate) fn new(queue: &ClusterQueue) -> Arc<Self> {
        // Processes that push one job each must not all begin with the same lane.
        let (turn, next_refresh) = (uuid::Uuid::new_v4().as_fields().0, Some(SystemClock.instant()));
        Arc::new(RetryTopic {
            queue: queue.clone(),
            state: Mutex::new(RetryState { layout: None, next_refresh, turn }),
        })
    }

    pub(crate) fn queue(&self) -> &ClusterQueue {
        &self.queue
    }

    /// Asks the cluster for the topic's size and retention.
    pub(crate) fn refresh(&self) -> Result<()> {
        let ClusterQueue { topics, transport } = &self.queue;
        let layout = transport.describe(&topics.retry).and_then(|topic| {
            let lanes = (topic.partitions / DELAY_CLASSES).max(1).unsigned_abs();
            Ok(Layout { lanes, retention: transport.topic_config(&topics.retry)?.get_retention() })
        });
        let mut state = self.state.lock();
        state.next_refresh = Some(SystemClock.instant() + REFRESH_INTERVAL);
        layout.map(|layout| state.layout = Some(layout))
    }

    /// Returns what is known, and refreshes that in the background if it is old.
    fn layout(self: &Arc<Self>) -> Option<Layout> {
        let (mut state, now) = (self.state.lock(), SystemClock.instant());
        if state.next_refresh.take_if(|time| *time <= now).is_some() {
            let own = Arc::clone(self);
            // The requests that use the topic report an outage or a missing permission.
            if self.queue.transport.spawn(Box::new(move || _ = own.refresh())).is_err() {
                state.next_refresh = Some(now + REFRESH_INTERVAL);
            }
        }
        state.layout
    }

    /// Fails if the retention could delete a job before `due_at`. Workers renew waiting jobs, but none may be running by then.
    pub(super) fn check_delay(self: &Arc<Self>, due_at: Timestamp) -> Result<()> {
        let delay = duration_from_millis(due_at.saturating_sub(SystemClock.now()));
        match self.layout().and_then(|layout| layout.retention).filter(|retention| *retention <= delay) {
            None => Ok(()),
            Some(retention) => Err(Error::illegal_argument(format!(
                "cannot delay a job by {} s, because topic {} deletes records after {} s: raise its retention.ms, or set it to -1",
                delay.as_secs(),
                self.queue.topics.retry,
                retention.as_secs()
            ))),
        }
    }

    /// Returns the age in milliseconds at which a waiting job must be copied, so that the retention does not delete it.
    pub(super) fn renewal_age(self: &Arc<Self>) -> Option<Timestamp> {
        let age = self.layout().map_or(Some(UNKNOWN_RENEWAL_AGE), |layout| layout.retention.map(|time| time / 2))?;
        age.max(RENEWAL_AGE_MIN).as_millis().try_into().ok()
    }

    /// Returns the record that continues `job` at `due_at`.
    pub(super) fn copy(
        self: &Arc<Self>,
        job: &PortableJob,
        count: Option<DeliveryCount>,
        due_at: Timestamp,
    ) -> OwnedRecord {
        let (lanes, now) = (self.layout().map_or(1, |layout| layout.lanes), SystemClock.now());
        let lane = {
            let mut state = self.state.lock();
            state.turn = state.turn.wrapping_add(1);
            (state.turn % lanes).cast_signed()
        };
        let partition = Some(lane * DELAY_CLASSES + class_for(due_at.saturating_sub(now)));
        OwnedRecord { partition, timestamp: Some(now), ..job.copy(&self.queue.topics, count, due_at) }
    }
}
