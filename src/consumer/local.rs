//! The consumer of a broker in this process.

use std::fmt;
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use super::auto_commit::AutoCommit;
use super::consumer::{Consumer, Side, understand};
use super::failures::Failures;
use super::fetcher::Short;
use super::interceptors::Interceptors;
use super::membership::Membership;
use super::metrics::Counters;
use super::rebalance::RebalanceListener;
use super::records::ConsumerRecords;
use super::sent_commits::SentCommits;
use super::subscription::{Mode, Subscription};
use super::telling::Tells;
use super::waiting::Waiting;
use crate::broker::Engine;
use crate::client::TopicPattern;
use crate::config::{ConsumerConfig, GroupProtocol};
use crate::error::{Error, ErrorKind, Result};
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::types::TopicPartition;

/// Reads from a broker in this process.
pub(super) struct LocalConsumer {
    pub(super) engine: Arc<Engine>,
    pub(super) config: ConsumerConfig,
    /// Tells it from others without a name.
    pub(super) number: u64,
    pub(super) subscription: Subscription,
    /// There while the consumer is subscribed to topics, from the first poll on.
    pub(super) membership: Option<Membership>,
    pub(super) listener: Option<Box<dyn RebalanceListener>>,
    /// Whether a listener or a callback of the application is being told something.
    pub(super) is_telling: bool,
    pub(super) waiting: Waiting,
    pub(super) failures: Failures,
    pub(super) auto_commit: AutoCommit,
    pub(super) commits: SentCommits,
    pub(super) interceptors: Interceptors,
    pub(super) closed: bool,
    /// Whether it is being closed or was: who looks at an old commit by then cannot poll any more.
    pub(super) is_closing: Arc<AtomicBool>,
    pub(super) counters: Counters,
    /// What a test double has prepared.
    #[cfg(feature = "simulation")]
    pub(super) script: Option<Arc<dyn super::script::Script>>,
    /// Has the broker count it, if it commits by itself.
    _committer: Option<Arc<()>>,
}

/// What a look at the partitions has brought.
enum Look {
    /// Records, or at least another position.
    Records(ConsumerRecords),
    /// Too little: more has to come.
    Short(Short),
    /// Nothing, and another look may find more at once.
    Again,
}

impl fmt::Debug for LocalConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topics, assignment) = (self.subscription.topics(), self.assignment()); // partitions have the whole engine to show
        let mut debug = f.debug_struct("Consumer");
        debug.field("config", &self.config).field("topics", &topics).field("assignment", &assignment);
        debug.finish_non_exhaustive()
    }
}

impl LocalConsumer {
    /// `config` was checked.
    pub(super) fn new(engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        let number = engine.consumers.fetch_add(1, Ordering::Relaxed) + 1;
        LocalConsumer::with_number(number, engine, config)
    }

    fn with_number(number: u64, engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        let interceptors = Interceptors::new(&config);
        let committer = config.get_auto_commit().map(|_| Arc::clone(&engine.committers));
        let group = config.get_group_id().map(Into::into);
        LocalConsumer {
            auto_commit: AutoCommit::new(
                config.get_auto_commit(),
                engine.config.get_offsets_retention(),
                engine.clock.instant(),
            ),
            number,
            engine,
            subscription: Subscription::of(group, config.get_isolation_level()),
            config,
            membership: None,
            listener: None,
            is_telling: false,
            waiting: Waiting::default(),
            failures: Failures::default(),
            commits: SentCommits::default(),
            interceptors,
            closed: false,
            is_closing: Arc::default(),
            counters: Counters::default(),
            #[cfg(feature = "simulation")]
            script: None,
            _committer: committer,
        }
    }

    pub(super) fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(&self.engine) as Arc<dyn Schemas>
    }

    pub(super) fn subscribe(&mut self, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        if topics != self.subscription.topics() {
            self.engine.topics.tell_missing(&topics);
        }
        self.subscribe_by(Mode::Topics, topics, listener)
    }

    pub(super) fn subscribe_pattern(
        &mut self,
        pattern: TopicPattern,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        self.subscribe_by(Mode::Pattern(pattern), Vec::new(), listener)
    }

    pub(super) fn subscribe_group_pattern(
        &mut self,
        pattern: &str,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        if self.config.get_group_protocol() == GroupProtocol::Classic {
            let reason = "classic groups compare no patterns: use subscribe_pattern, or group.protocol=consumer";
            return Err(Error::illegal_state(reason));
        }
        understand(pattern)?;
        self.subscribe_by(Mode::GroupPattern(pattern.into()), Vec::new(), listener)
    }

    fn subscribe_by(&mut self, mode: Mode, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        self.engine.check_open()?;
        self.group()?;
        if self.config.get_partition_assignment_strategy().is_empty() {
            return Err(Error::illegal_state(
                "partition.assignment.strategy is empty: nobody could share out partitions",
            ));
        }
        let former = self.subscription.mode();
        if !matches!(former, Mode::None) && discriminant(former) != discriminant(&mode) {
            return Err(exclusive_modes());
        }
        self.waiting.forget();
        self.listener = Some(listener);
        self.subscription.subscribe(mode, topics, self.engine.topics.version());
        Ok(())
    }

    pub(super) fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.engine.check_open()?;
        if self.subscription.is_by_group() {
            return Err(exclusive_modes());
        }
        if partitions.is_empty() {
            return self.unsubscribe();
        }
        let mut names = partitions.to_vec();
        names.sort();
        names.dedup();
        let found = names.iter().map(|name| self.engine.topics.partition(name)).collect::<Result<_>>()?;
        self.commit_before_assign();
        self.waiting.forget();
        self.subscription.assign(found);
        self.notice_topics();
        Ok(())
    }

    pub(super) fn assignment(&self) -> Vec<TopicPartition> {
        self.subscription.names()
    }

    pub(super) fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout)?;
        loop {
            if let Some(polled) = self.go_on(deadline) {
                return polled;
            }
            self.waiting.block();
        }
    }

    /// Returns when the poll has to end; `None`: never.
    pub(super) fn begin_poll(&mut self, timeout: Duration) -> Result<Option<Instant>> {
        #[cfg(feature = "simulation")]
        let timeout = self.begin_scripted_poll(timeout)?;
        self.waiting.begin();
        let now = self.engine.clock.instant();
        self.counters.note_poll_begin(now);
        Ok(now.checked_add(timeout))
    }

    /// Goes on with a poll as far as that goes without waiting: to its end, or to a [`Watch`] that says when to go on.
    pub(super) fn go_on(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        self.waiting.forget();
        let polled = loop {
            let looked = match self.look() {
                Ok(Look::Records(records)) => break Ok(records),
                Ok(looked) => looked,
                Err(error) => break Err(error),
            };
            // However short it is, the first poll takes part in the group: `latest` begins there.
            let deadline = deadline.filter(|_| !self.waiting.is_preparing());
            if deadline.is_some_and(|deadline| deadline <= self.engine.clock.instant()) {
                break Ok(ConsumerRecords::default());
            }
            if let Look::Short(short) = looked {
                let watch = self.watch(&short, deadline);
                #[cfg(feature = "simulation")]
                if deadline.is_some() && self.wait_by_script(watch.until()) {
                    continue;
                }
                self.waiting.wait_for(watch);
                return None;
            }
        };
        self.counters.note_poll_end(self.engine.clock.instant(), polled.as_ref().map_or(0, ConsumerRecords::len));
        Some(polled)
    }

    /// Does everything that a poll does but wait. Once a position has moved nothing may fail any more: what was found wrong by
    /// then is for the next look.
    fn look(&mut self) -> Result<Look> {
        self.engine.check_open()?;
        self.check_reads()?;
        self.check_wakeup()?;
        self.failures.check_fatal()?;
        self.tell_commits();
        self.take_part()?;
        self.check_reads()?; // a callback of a commit may have unsubscribed
        self.auto_commit_if_due();
        if let Some(error) = self.take_failure() {
            return Err(error);
        }
        self.resolve_positions();
        let is_last = self.waiting.is_fetch_over(self.engine.clock.instant());
        let looked = match self.take_records(is_last) {
            Ok(records) => {
                self.waiting.end_fetch();
                if records.has_moved() {
                    self.auto_commit.note_moved();
                    return Ok(Look::Records(self.interceptors.on_consume(records)));
                }
                Look::Again
            }
            Err(short) => Look::Short(short),
        };
        if let Some(error) = self.failures.take() {
            return Err(error);
        }
        if let Look::Short(_) = looked {
            // Here and not where it waits: a poll that has no time to wait counts as well.
            self.time_the_fetch(is_last);
        }
        Ok(looked)
    }

    fn check_reads(&self) -> Result<()> {
        match self.subscription.mode() {
            Mode::None => {
                Err(Error::illegal_state("the consumer is neither subscribed to topics nor assigned partitions"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn group(&self) -> Result<&str> {
        self.config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }
}

impl Tells for LocalConsumer {
    fn lend<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T> {
        let nothing = ConsumerConfig::new().enable_auto_commit(false);
        let mut vacant = LocalConsumer::with_number(self.number, Arc::clone(&self.engine), nothing);
        vacant.closed = true;
        let mut consumer = Consumer { side: Side::Local(std::mem::replace(self, vacant)) };
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&mut consumer)));
        match consumer.side {
            Side::Local(own) => *self = own,
            #[cfg(feature = "kafka")]
            Side::Cluster(_) => {} // the application has put another consumer in its place
        }
        outcome
    }

    fn sent_commits(&mut self) -> &mut SentCommits {
        &mut self.commits
    }

    fn is_telling(&mut self) -> &mut bool {
        &mut self.is_telling
    }

    fn interceptors(&self) -> &Interceptors {
        &self.interceptors
    }
}

pub(super) fn exclusive_modes() -> Error {
    Error::illegal_state("topics, a pattern and assigned partitions exclude each other: unsubscribe first")
}
