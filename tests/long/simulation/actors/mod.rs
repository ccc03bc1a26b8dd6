//! The threads of the simulated application. They use only the public API.

mod auditor;
pub(crate) mod batches;
mod buffers;
mod consumers;
pub(crate) mod faults;
mod inspector;
pub(crate) mod jobs;
mod offset_expiry;
mod operator;
mod patterns;
mod pipeline;
mod polls;
mod producers;
mod prompt_syncs;
mod races;
pub(crate) mod readers;
pub(crate) mod replica;
mod schedule;
mod shares;
mod store_limit;
mod transactions;
mod workers;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::queue::Queue;
use thalweg::scheduler::thread::{self, Builder, Scope, ScopedJoinHandle};
use thalweg::{Broker, Producer};

use crate::models::Span;
use crate::models::faults::Need;
use crate::models::topics::{CHANGING, TOPICS};
use crate::plan::Feature;
use crate::process::{Phase, Process};
use crate::random::{self, below, one_in};

/// The virtual time in which all work must finish after the faults have stopped.
const SETTLING_TIME: Duration = Duration::from_secs(400);

/// The handles that the actors of one process share. A fault can keep any of them from opening.
pub(crate) struct Actors<'a> {
    process: &'a Arc<Process>,
    broker: &'a Broker,
    producer: Option<Producer>,
    queue: Option<Queue>,
    /// The number of partitions that the first topic is known to have.
    stable_partitions: Mutex<i32>,
    /// When another machine has taken over the replica. Its end is `NEVER` until that has succeeded.
    takeover: Mutex<Option<Span>>,
    /// Whether another process follows, so that this one may be damaged for good.
    has_successor: bool,
    /// The size of the store when this process has opened it.
    bytes_at_open: u64,
}

impl<'a> Actors<'a> {
    /// Creates what is missing, and audits what earlier processes have left.
    pub(crate) fn prepare(process: &'a Arc<Process>, broker: &'a Broker, has_successor: bool) -> Self {
        let (stable_partitions, takeover) = (Mutex::new(process.plan.partitions), Mutex::default());
        let (producer, queue, bytes_at_open) = (None, None, broker.stats().bytes);
        let mut actors =
            Actors { process, broker, producer, queue, stable_partitions, takeover, has_successor, bytes_at_open };
        if actors.has_store_limit() {
            actors.note_store_usage(bytes_at_open); // the previous process may have had no limit
        }
        if process.plan.has_logs {
            let are_readable = actors.audit_topics().is_some();
            if are_readable {
                actors.create_topics();
            }
            if !are_readable || actors.missing_topics().any(|topic| topic != CHANGING) {
                process.crash(); // the other actors need them
                return actors;
            }
            actors.audit_logs();
            actors.audit_copies();
            actors.audit_buffers();
            actors.repeat_batch_of_earlier_process();
            actors.producer = actors.open_producer(process.plan.producer_config(&[]));
        }
        if process.plan.has_jobs {
            actors.queue = actors.open_queue();
        }
        actors
    }

    /// Audits what [`prepare`](Self::prepare) leaves to the actors.
    pub(crate) fn audit_all(&self) {
        self.queue.as_ref().and_then(|queue| self.audit_queue(queue));
        if self.process.plan.has(Feature::ShareConsumers) {
            self.audit_shares();
        }
        if self.process.plan.has(Feature::ScheduledRecords) {
            self.read_delivered();
        }
    }

    /// Starts all actors. Returns those that make the load, and end when the process begins to settle.
    pub(crate) fn start<'s>(&'s self, scope: &Scope<'s, '_>) -> Vec<ScopedJoinHandle<'s, ()>> {
        let plan = &self.process.plan;
        let spawn = |name: &str, count_max: usize, is_used: bool, act: fn(&Self, usize)| -> Vec<_> {
            let spawn =
                |number| Builder::new().name(format!("{name}-{number}")).spawn_scoped(scope, move || act(self, number));
            (0..if is_used { 1 + below(count_max) } else { 0 }).map(|number| spawn(number).unwrap()).collect()
        };
        let (can_send, has_queue) = (self.producer.is_some(), self.queue.is_some());
        let has_buffers = plan.has_any(&[Feature::Releases, Feature::RetentionGroups]);
        if has_queue && (self.lacks_room_for_job(self.bytes_at_open) || self.may_lack_room_for_job()) {
            // The calls since the open can have taken seconds, in which no inspector has watched the store.
            self.process.models().jobs.on_full_store(self.process.now());
        }
        spawn("consumer", 3, plan.has(Feature::Groups), Self::consume);
        spawn("matcher", 2, plan.has(Feature::PatternConsumers), Self::consume_by_pattern);
        spawn("copier", 2, plan.has(Feature::Pipeline), Self::copy_records);
        spawn("sharer", 2, plan.has(Feature::ShareConsumers), Self::share);
        spawn("worker", 2, has_queue, Self::work);
        spawn("inspector", 1, true, Self::inspect);
        let load = [
            spawn("producer", 4, can_send, Self::produce),
            spawn("appender", 1, plan.has(Feature::RepeatedBatches), Self::append_batches),
            spawn("flooder", 1, can_send && plan.has(Feature::Floods), Self::flood),
            spawn("txn", 2, plan.has(Feature::Transactions), Self::transact),
            spawn("fetcher", 3, plan.has(Feature::Fetches), Self::fetch),
            spawn("poller", 2, plan.has(Feature::Polls), Self::poll_and_seek),
            spawn("follower", 1, plan.has(Feature::Followers), Self::follow),
            spawn("buffer-writer", 1, has_buffers, Self::append_to_buffers),
            spawn("syncer", 2, has_buffers, Self::sync_buffers),
            spawn("releaser", 1, plan.has(Feature::Releases), Self::release_buffer),
            spawn("named-group", 2, plan.has(Feature::RetentionGroups), Self::consume_buffer),
            spawn("scheduler", 2, can_send && plan.has(Feature::ScheduledRecords), Self::schedule),
            spawn("watcher", 1, plan.has(Feature::ScheduledRecords), Self::watch_deliveries),
            spawn("pusher", 3, has_queue, Self::push_and_ask),
            spawn("flusher", 1, plan.has(Feature::Replica), Self::flush_replica),
            spawn("store", 1, plan.has(Feature::Replica) && plan.has(Feature::StoreFaults), Self::inject_store_faults),
            spawn(
                "auditor",
                1,
                plan.has_any(&[Feature::Retention, Feature::StoreLimit, Feature::Compaction]),
                Self::audit_misses,
            ),
            spawn("operator", 1, true, Self::operate),
            spawn("faults", 1, true, Self::inject_faults),
        ];
        load.into_iter().flatten().collect()
    }

    /// Takes `step` again and again while the load lasts. A step returns `None` to give up after a failed call.
    fn repeat(&self, mut step: impl FnMut() -> Option<()>) {
        while self.process.phase() == Phase::Running {
            if step().is_none() {
                thread::sleep(Duration::from_millis(100));
            }
            self.pause();
        }
    }

    fn pause(&self) {
        if self.process.plan.has(Feature::Contention) && !one_in(50) {
            thread::sleep(Duration::from_micros(below(3) as u64 * 100))
        } else if self.process.phase() == Phase::Running {
            random::pause(self.process.plan.pace)
        }
    }

    /// Waits until `remaining` finds no more work. A long backlog may take longer than usual while it shrinks.
    fn wait_until_none(&self, mut remaining: impl FnMut() -> Option<String>) {
        let (mut waited, mut previous) = (Duration::ZERO, String::new());
        while let Some(work) = remaining().filter(|_| self.process.phase() != Phase::Dead) {
            assert!(waited < SETTLING_TIME || work != previous, "{work} after {waited:.0?}");
            previous = work;
            let time = Duration::from_millis(100) + waited;
            thread::sleep(time);
            waited += time;
        }
    }

    /// Checks that all work finishes.
    pub(crate) fn settle(&self) {
        if let Some(producer) = &self.producer {
            producer.flush().unwrap();
            self.check_buffer_is_freed(producer);
            if self.process.plan.has(Feature::Expiry)
                && self.process.plan.has_any(&[Feature::Compaction, Feature::Retention])
            {
                thread::sleep(inspector::QUIET_TIME); // the inspector sees whether an idle log is maintained
            }
            if self.broker.topic(TOPICS[CHANGING]).is_err() {
                let _ = self.broker.delete_topic(TOPICS[CHANGING]); // a deletion that has failed blocks the name until it is repeated
            }
            self.create_topics();
            self.check_appends_resume(producer);
            self.check_records_leave_with_next_sync();
            self.append_during_retention();
            self.check_transaction_timeout();
            self.audit_logs();
            self.settle_group();
            self.settle_pattern();
            self.settle_shares();
            self.settle_copies();
            self.settle_buffers();
            self.settle_schedule();
            self.check_deletion_makes_room();
        }
        if self.queue.is_some() {
            self.settle_queue();
        }
        self.check_offset_expiry();
        if self.producer.is_some() {
            self.check_races();
        }
        self.settle_replica();
    }

    /// Closes the broker while the actors use it. Returns whether that has succeeded.
    pub(crate) fn close(&self) -> bool {
        self.process.enter(Phase::Closing);
        self.process.models().jobs.begin_close();
        if let Some(queue) = self.queue.as_ref().filter(|_| one_in(2)) {
            self.close_queue(queue);
        }
        self.process.call(Need::Everything, "* close the broker", || self.shut_down()).is_some()
    }
}
