//! Fetching into buffers, and taking records out of them.

use std::time::Instant;

use super::context::Setup;
use super::positions::{Found, PartitionState, Partitions, Positions};
use crate::config::ConsumerConfig;
use crate::consumer::records::ConsumerRecords;
use crate::error::{Error, ErrorKind};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Look};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// Fills and empties the buffers of a consumer's partitions.
///
/// It keeps the first error of a partition, for the poll that finds nothing else or for the next one. The partition's position
/// stays, so that the error comes again until the application does something about it.
#[derive(Debug, Default)]
pub(super) struct Fetcher {
    /// When a fetch that has found too little returns what there is.
    until: Option<Instant>,
    failure: Option<Error>,
}

/// What a look found that is not enough.
pub(super) struct Short {
    /// Without the partitions that rest by now, and tell the consumer themselves.
    pub(super) found: Found,
    /// Bytes that are missing.
    pub(super) missing: usize,
}

/// Records.
impl Fetcher {
    /// Whether nothing is buffered. What was fetched goes first, so that memory stays bounded by one fetch.
    pub(super) fn is_due(partitions: &mut Partitions) -> bool {
        partitions.wake_up();
        !partitions.awake().any(PartitionState::is_ready)
    }

    /// Fetches for every partition that may return records, in order. Partitions with an error go to the end of the order.
    /// Returns the number of bytes, or what was found if that is not enough. With `is_last` anything is enough, but not nothing.
    ///
    /// The first partition with data gives a whole batch whatever the limits say.
    pub(super) fn fetch(
        &mut self,
        config: &ConsumerConfig,
        partitions: &mut Partitions,
        waiter: &Arc<Waiter>,
        is_by_group: bool,
        is_last: bool,
    ) -> Result<usize, Short> {
        let options = options(config, partitions.awake().map(PartitionState::fetched_bytes).sum());
        let Some(front) = partitions.awake().next() else { return Err(Short { found: Vec::new(), missing: 1 }) };
        let mut look = Look::new(&options, front.partition().fetch_limits());
        let mut found = Found::new();
        // Whether looking again finds something else, without a wait.
        let mut has_moved = false;
        let mut failed = Vec::new();
        partitions.visit_awake(|number, state| {
            let Some(offset) = state.position().offset().filter(|_| state.is_fetchable()) else { return };
            match look.read(state.partition(), offset, &options) {
                Ok(fetched) => {
                    if fetched.is_empty() {
                        state.pass_over(&fetched);
                    }
                    found.push((number, Arc::clone(state.partition()), fetched));
                }
                Err(_) if is_by_group && state.is_gone() => {}
                Err(error) => {
                    has_moved = true;
                    if let Err(error) = state.reset_after(error, config.get_auto_offset_reset()) {
                        self.hold_back(error);
                        failed.push(number);
                    }
                }
            }
        });
        // Where nothing is held back, and nothing is there, the first byte is waited for.
        let is_nothing = !has_moved && found.iter().all(|(.., fetched)| fetched.is_empty());
        let missing = look.missing().filter(|_| !is_last).or(is_nothing.then_some(1));
        if config.get_fetch_min_bytes() <= 1 {
            partitions.let_rest(&mut found, waiter); // who waits for more counts what comes to all of them
        }
        if let Some(missing) = missing {
            return Err(Short { found, missing });
        }
        let bytes = fill(partitions, found, config.get_check_crcs());
        failed.into_iter().for_each(|number| partitions.move_to_end(number));
        Ok(bytes)
    }

    /// Takes up to `max.poll.records` records out of the buffers, emptying one before going on to the next. A partition whose
    /// buffer was emptied goes to the end of the fetch order.
    ///
    /// Rule: Kafka's `FetchCollector.collectFetch`.
    pub(super) fn drain(&mut self, config: &ConsumerConfig, partitions: &mut Partitions) -> ConsumerRecords {
        let (mut taken, mut left) = (ConsumerRecords::default(), config.get_max_poll_records());
        while 0 < left
            && let Some((number, state)) = partitions.next_ready()
        {
            match state.take(left) {
                Ok(Some((records, origin))) => {
                    left -= records.len();
                    taken.push(records, origin);
                    if state.is_ready() {
                        break; // these are enough, or as many as there is memory for
                    }
                }
                Ok(None) => {}
                Err(error) => self.hold_back(error),
            }
            partitions.move_to_end(number);
        }
        taken
    }
}

/// The wait for `fetch.min.bytes`.
impl Fetcher {
    /// When records are returned that are held back because there are too few.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether the time is over for which they are held back.
    pub(super) fn is_wait_over(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Nothing is held back now; the time begins anew with the next fetch that finds too little.
    pub(super) fn end_wait(&mut self) {
        self.until = None;
    }

    /// Begins the time for which records are held back, if it has not begun; with `is_over` there are none, and it begins
    /// with the next one.
    pub(super) fn time_wait(&mut self, setup: &Setup, is_over: bool) {
        if is_over {
            self.end_wait();
        } else if setup.config().get_fetch_min_bytes() > 1 && self.until.is_none() {
            self.until = setup.now().checked_add(setup.config().get_fetch_max_wait());
        }
    }
}

/// The error for the next poll.
impl Fetcher {
    /// Keeps an error for the next poll, unless the partition that it concerns is sought first. The first one counts: others
    /// come again.
    pub(super) fn hold_back(&mut self, error: Error) {
        self.failure.get_or_insert(error);
    }

    /// The error that was kept.
    pub(super) fn take_failure(&mut self) -> Option<Error> {
        self.failure.take()
    }

    /// The same, if it does not concern only partitions that are not assigned any more.
    pub(super) fn take_failure_of(&mut self, positions: &Positions) -> Option<Error> {
        self.failure.take().filter(|error| {
            let concerned = concerned(error);
            concerned.is_empty() || concerned.iter().any(|partition| positions.get(partition).is_ok())
        })
    }

    /// Drops an error of these partitions, which were sought: it is that of the place that was left. Where it is not, it comes
    /// again.
    pub(super) fn note_sought(&mut self, partitions: &[TopicPartition]) {
        self.failure.take_if(|error| concerned(error).iter().any(|partition| partitions.contains(partition)));
    }
}

/// Puts what was fetched into the buffers of its partitions. Returns the number of bytes.
fn fill(partitions: &mut Partitions, found: Found, checks_crcs: bool) -> usize {
    let bytes = found.iter().map(|(.., fetched)| fetched.len()).sum();
    for (number, _, fetched) in found.into_iter().filter(|(.., fetched)| !fetched.is_empty()) {
        if let Some(state) = partitions.at(number) {
            state.keep(fetched, checks_crcs);
        }
    }
    bytes
}

/// The partitions that an error concerns; none if it concerns everything.
fn concerned(error: &Error) -> Vec<TopicPartition> {
    match error.kind() {
        ErrorKind::NoOffsetForPartition { partitions } => partitions.clone(),
        ErrorKind::UnknownTopicOrPartition { topic, partition: Some(number) } => {
            vec![TopicPartition::new(topic.as_str(), *number)]
        }
        _ => error.partition().into_iter().cloned().collect(),
    }
}

/// What a fetch may take while `held` bytes of paused partitions are buffered.
fn options(config: &ConsumerConfig, held: usize) -> FetchOptions {
    FetchOptions::new()
        .min_bytes(config.get_fetch_min_bytes())
        .max_bytes(config.get_fetch_max_bytes().saturating_sub(held))
        .max_partition_bytes(config.get_max_partition_fetch_bytes())
        .isolation_level(config.get_isolation_level())
}
