//! Fetching into per-partition buffers, and draining records from them.

use std::time::Instant;

use super::context::ConsumerContext;
use super::positions::{AssignedPartitions, FetchResults, PartitionState, Positions};
use crate::config::ConsumerConfig;
use crate::consumer::records::ConsumerRecords;
use crate::error::{Error, ErrorKind};
use crate::sync::Arc;
use crate::topic::{FetchAttempt, FetchOptions};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// Fills and empties the buffers of a consumer's partitions.
///
/// It stores the first partition error, and returns it from the current poll if that has no records, or else from the
/// next one. The partition's position does not move, so the error repeats until the application handles it.
#[derive(Debug, Default)]
pub(super) struct FetchCollector {
    /// When `fetch.max.wait.ms` expires, after which a fetch returns less than `fetch.min.bytes`.
    fetch_wait_deadline: Option<Instant>,
    deferred_error: Option<Error>,
}

/// The result of a fetch that found too little data to return.
pub(super) struct FetchBelowMinBytes {
    /// The data that the fetch found in each partition. Idle partitions that later fetches skip are not listed, because
    /// each of them is already registered to wake the consumer when it gets data.
    pub(super) fetch_results: FetchResults,
    /// The number of additional bytes to wait for.
    pub(super) missing_bytes: usize,
}

/// Fetching and draining.
impl FetchCollector {
    /// Returns whether a fetch is needed because no records are buffered. Buffers are drained first, which bounds
    /// memory to one fetch.
    pub(super) fn needs_fetch(partitions: &mut AssignedPartitions) -> bool {
        partitions.unpark_woken_partitions();
        !partitions.active().any(PartitionState::has_returnable_records)
    }

    /// Fetches from every fetchable partition in fetch order, and moves those that fail to the end of the order.
    /// Returns the number of bytes buffered, or `Err` if there are too few. With `is_wait_over`, any non-zero amount is
    /// enough.
    ///
    /// The first partition with data returns at least one whole batch, regardless of the size limits.
    pub(super) fn fetch(
        &mut self,
        config: &ConsumerConfig,
        partitions: &mut AssignedPartitions,
        waiter: &Arc<Waiter>,
        is_group_assignment: bool,
        is_wait_over: bool,
    ) -> Result<usize, FetchBelowMinBytes> {
        let options = fetch_options(config, partitions.active().map(PartitionState::fetched_bytes).sum());
        let Some(front) = partitions.active().next() else {
            return Err(FetchBelowMinBytes { fetch_results: Vec::new(), missing_bytes: 1 });
        };
        let mut pass = FetchAttempt::new(&options, front.partition().fetch_limits());
        let mut fetch_results = FetchResults::new();
        // Set if reading a partition failed or its position was reset. The poll should then continue without waiting.
        let mut has_moved = false;
        let mut failed = Vec::new();
        partitions.visit_active(|number, state| {
            let Some(offset) = state.position().offset().filter(|_| state.is_fetchable()) else { return };
            match pass.read(state.partition(), offset, &options) {
                Ok(fetched) => {
                    if fetched.is_empty() {
                        state.skip_empty_fetch(&fetched);
                    }
                    fetch_results.push((number, Arc::clone(state.partition()), fetched));
                }
                Err(_) if is_group_assignment && state.is_deleted() => {}
                Err(error) => {
                    has_moved = true;
                    if let Err(error) = state.reset_if_out_of_range(error, config.get_auto_offset_reset()) {
                        self.defer_error(error);
                        failed.push(number);
                    }
                }
            }
        });
        // If no partition has any data, report one missing byte so that the poll waits for data, even if it no longer
        // has to wait for `fetch.min.bytes`.
        let is_nothing = !has_moved && fetch_results.iter().all(|(.., fetched)| fetched.is_empty());
        let missing = pass.bytes_short_of_min().filter(|_| !is_wait_over).or(is_nothing.then_some(1));
        if config.get_fetch_min_bytes() <= 1 {
            partitions.park_partitions_without_data(&mut fetch_results, waiter); // a larger minimum must sum the bytes of all partitions
        }
        if let Some(missing) = missing {
            return Err(FetchBelowMinBytes { fetch_results, missing_bytes: missing });
        }
        let bytes = buffer_fetched_data(partitions, fetch_results, config.get_check_crcs());
        for number in failed {
            partitions.move_to_end_of_fetch_order(number);
        }
        Ok(bytes)
    }

    /// Takes up to `max.poll.records` records out of the buffers, emptying one before starting the next. A partition whose
    /// buffer was emptied goes to the end of the fetch order.
    ///
    /// Follows Kafka's `FetchCollector.collectFetch`.
    pub(super) fn drain(&mut self, config: &ConsumerConfig, partitions: &mut AssignedPartitions) -> ConsumerRecords {
        let (mut taken, mut left) = (ConsumerRecords::default(), config.get_max_poll_records());
        while 0 < left
            && let Some((number, state)) = partitions.next_with_returnable_records()
        {
            match state.take_buffered_records(left) {
                Ok(Some((records, origin))) => {
                    left -= records.len();
                    taken.push(records, origin);
                    if state.has_returnable_records() {
                        break; // the record limit or the memory limit was reached
                    }
                }
                Ok(None) => {}
                Err(error) => self.defer_error(error),
            }
            partitions.move_to_end_of_fetch_order(number);
        }
        taken
    }
}

/// Methods for the `fetch.max.wait.ms` timer, which limits how long a poll waits for `fetch.min.bytes` of data.
impl FetchCollector {
    /// Returns when the wait for `fetch.min.bytes` ends, if one is in progress.
    pub(super) fn fetch_wait_deadline(&self) -> Option<Instant> {
        self.fetch_wait_deadline
    }

    /// Returns whether `fetch.max.wait.ms` has expired at `now`.
    pub(super) fn is_fetch_wait_over(&self, now: Instant) -> bool {
        self.fetch_wait_deadline.is_some_and(|wait_deadline| wait_deadline <= now)
    }

    /// Stops the `fetch.max.wait.ms` timer. It restarts with the next fetch that finds too little.
    pub(super) fn stop_fetch_wait_timer(&mut self) {
        self.fetch_wait_deadline = None;
    }

    /// Updates the `fetch.max.wait.ms` timer after a fetch that found too little data. Stops the timer if it has
    /// expired (`is_over`). Otherwise starts it, unless it is already running or `fetch.min.bytes` is at most 1.
    pub(super) fn update_fetch_wait_timer(&mut self, context: &ConsumerContext, is_over: bool) {
        if is_over {
            self.stop_fetch_wait_timer();
        } else if context.config.get_fetch_min_bytes() > 1 && self.fetch_wait_deadline.is_none() {
            self.fetch_wait_deadline = context.now().checked_add(context.config.get_fetch_max_wait());
        }
    }
}

/// Methods for the fetch error that is stored for a later poll to return.
impl FetchCollector {
    /// Stores an error for the next poll to return. A seek in the affected partition discards the error. If an error is
    /// already stored, the new one is dropped, because a later fetch will run into it again.
    pub(super) fn defer_error(&mut self, error: Error) {
        self.deferred_error.get_or_insert(error);
    }

    /// Takes the deferred error, if there is one.
    pub(super) fn take_error(&mut self) -> Option<Error> {
        self.deferred_error.take()
    }

    /// Takes the deferred error, but discards it if all the partitions that it affects have been unassigned.
    pub(super) fn take_error_if_assigned(&mut self, positions: &Positions) -> Option<Error> {
        self.deferred_error.take().filter(|error| {
            let affected = affected_partitions(error);
            affected.is_empty() || affected.iter().any(|partition| positions.get(partition).is_ok())
        })
    }

    /// Discards the stored fetch error if it concerns `partitions`, whose positions a seek has just changed. If the
    /// error also applies to the new position, the next fetch raises it again.
    pub(super) fn on_seek(&mut self, partitions: &[TopicPartition]) {
        self.deferred_error
            .take_if(|error| affected_partitions(error).iter().any(|partition| partitions.contains(partition)));
    }
}

/// Moves fetched data into the partitions' buffers. Returns the number of bytes.
fn buffer_fetched_data(partitions: &mut AssignedPartitions, fetch_results: FetchResults, checks_crcs: bool) -> usize {
    let bytes = fetch_results.iter().map(|(.., fetched)| fetched.len()).sum();
    for (number, _, fetched) in fetch_results.into_iter().filter(|(.., fetched)| !fetched.is_empty()) {
        if let Some(state) = partitions.get_by_key(number) {
            state.set_buffer(fetched, checks_crcs);
        }
    }
    bytes
}

/// Returns the partitions that an error affects, or none if it is not specific to partitions.
fn affected_partitions(error: &Error) -> Vec<TopicPartition> {
    match error.kind() {
        ErrorKind::NoOffsetForPartition { partitions } => partitions.clone(),
        ErrorKind::UnknownTopicOrPartition { topic, partition: Some(number) } => {
            vec![TopicPartition::new(topic.as_str(), *number)]
        }
        _ => error.partition().into_iter().cloned().collect(),
    }
}

/// Returns the fetch options, with `fetch.max.bytes` reduced by the `buffered_bytes` bytes that paused partitions still buffer.
fn fetch_options(config: &ConsumerConfig, buffered_bytes: usize) -> FetchOptions {
    FetchOptions::new()
        .min_bytes(config.get_fetch_min_bytes())
        .max_bytes(config.get_fetch_max_bytes().saturating_sub(buffered_bytes))
        .max_partition_bytes(config.get_max_partition_fetch_bytes())
        .isolation_level(config.get_isolation_level())
}
