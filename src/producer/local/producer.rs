//! The local implementation of the public producer's methods.

use std::collections::HashSet;
use std::time::Duration;

use super::callbacks::is_in_callback;
use super::producer_core::Shared;
use crate::broker::Engine;
use crate::client::ProducerRecord;
use crate::clock::{Clock, SystemClock};
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::producer::ack::Ack;
use crate::producer::producer::TrySendError;
use crate::producer::send_all::SentAll;
use crate::producer::send_future::SendFuture;
use crate::producer::stats::ProducerStats;
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::types::TopicPartition;
use crate::wait::Task;

/// A producer that sends to a broker in this process.
#[derive(Debug)]
pub(in crate::producer) struct LocalProducer {
    shared: Arc<Shared>,
}

impl LocalProducer {
    /// Creates a producer and registers it with the broker's timers. `config` must already be validated.
    pub(in crate::producer) fn new(engine: &Arc<Engine>, config: ProducerConfig) -> Self {
        let shared = Shared::new(Arc::clone(engine), config);
        let task: Arc<dyn Task> = Arc::clone(&shared) as Arc<dyn Task>;
        engine.lingering.add(Arc::downgrade(&task));
        let task: Arc<dyn Task> = Arc::clone(&shared.expiry) as Arc<dyn Task>;
        engine.timer.add(Arc::downgrade(&task));
        LocalProducer { shared }
    }

    pub(in crate::producer) fn send(&self, record: ProducerRecord<'_>) -> Result<Ack> {
        let shared = &*self.shared;
        if !shared.interceptors.is_empty() {
            return self.send_intercepted(&record);
        }
        shared.send(&record)
    }

    #[cold]
    fn send_intercepted(&self, record: &ProducerRecord<'_>) -> Result<Ack> {
        let shared = &*self.shared;
        shared.check_open()?;
        let owned = shared.interceptors.on_send(record);
        let sent = shared.send(&owned.as_record());
        shared.intercept(owned, sent)
    }

    pub(in crate::producer) fn try_send<'a>(
        &self,
        record: ProducerRecord<'a>,
    ) -> std::result::Result<Ack, TrySendError<'a>> {
        let shared = &*self.shared;
        let taken = match shared.check_open() {
            Err(error) => Err(error),
            Ok(()) if shared.interceptors.is_empty() => shared.try_send(&record),
            Ok(()) => {
                let owned = shared.interceptors.on_send(&record);
                let taken = shared.try_send(&owned.as_record());
                shared.intercept(owned, taken)
            }
        };
        taken.map_err(|error| TrySendError { record, error })
    }

    pub(in crate::producer) fn send_async<'a>(&'a self, record: ProducerRecord<'a>) -> SendFuture<'a> {
        SendFuture::new(&self.shared, record)
    }

    pub(in crate::producer) fn send_all<'a>(
        &self,
        records: impl IntoIterator<Item = ProducerRecord<'a>>,
    ) -> Result<SentAll> {
        let sent_in = self.shared.check_send()?;
        let mut sent = SentAll::new();
        let refused = |error| {
            let _ = self.shared.note_refusal(sent_in, &error); // not returned, because earlier records were sent
            Ack::refused(error)
        };
        if !self.shared.interceptors.is_empty() {
            let send = |record: ProducerRecord<'_>| {
                self.shared.check_open()?;
                let owned = self.shared.interceptors.on_send(&record);
                let (ack, _) = self.shared.send_run(&owned.as_record(), &[], sent_in, &mut HashSet::new());
                self.shared.intercept(owned, ack)
            };
            for record in records {
                sent.push(send(record).unwrap_or_else(refused), &[]);
            }
            return Ok(sent);
        }
        // Collect the records first, because the iterator is application code and may itself send.
        let records: Vec<_> = records.into_iter().collect();
        let (mut rest, mut missing) = (&*records, HashSet::new());
        while let Some((first, following)) = rest.split_first() {
            let (ack, followers) = self.shared.send_run(first, following, sent_in, &mut missing);
            let (run, behind) = rest.split_at(1 + followers);
            sent.push(ack.unwrap_or_else(refused), run.get(1..).unwrap_or_default());
            rest = behind;
        }
        Ok(sent)
    }

    pub(in crate::producer) fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        let shared = &*self.shared;
        let deadline = shared.deadline();
        loop {
            shared.check_open()?;
            let version = shared.engine.topics.version();
            match shared.engine.topics.get(topic) {
                Ok(topic) => return Ok(topic.partitions().iter().map(|partition| partition.name().clone()).collect()),
                Err(error) => {
                    let missing = shared.is_awaited(error)?;
                    shared.tell_missing(&missing);
                    shared.wait_for_topics(version, missing, deadline)?;
                }
            }
        }
    }

    /// Returns the state that the producer shares with its queues and futures.
    pub(in crate::producer) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(in crate::producer) fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(&self.shared.engine) as Arc<dyn Schemas>
    }

    pub(in crate::producer) fn stats(&self) -> ProducerStats {
        let shared = &*self.shared;
        shared.stats.read(shared.engine.clock.instant(), shared.memory.available(), shared.memory.limit())
    }

    pub(in crate::producer) fn flush(&self) -> Result<()> {
        self.shared.engine.check_process()?;
        if is_in_callback() {
            return Err(Error::illegal_state("cannot flush inside a producer callback, because that would deadlock"));
        }
        self.shared.flush(&self.shared.queues.all(), None).map(drop)
    }

    pub(in crate::producer) fn close(&self) -> Result<()> {
        self.close_until(None)
    }

    pub(in crate::producer) fn close_timeout(&self, timeout: Duration) -> Result<()> {
        self.close_until(Some(timeout))
    }

    fn close_until(&self, timeout: Option<Duration>) -> Result<()> {
        let shared = &*self.shared;
        shared.engine.check_process()?;
        if !shared.close() {
            return Ok(());
        }
        shared.engine.topics.waiters().wake_all(); // senders that wait for a missing topic
        shared.memory.wake_all();
        let timeout = if is_in_callback() { Some(Duration::ZERO) } else { timeout };
        let deadline = timeout.and_then(|timeout| shared.engine.clock.instant().checked_add(timeout));
        // The queues stay registered during the flush, so that the timer and a concurrent broker shutdown still find
        // them.
        let flushed = if is_in_callback() { Ok(true) } else { shared.flush(&shared.queues.all(), deadline) };
        shared.retire_all();
        match flushed {
            Ok(true) => Ok(()),
            Ok(false) => {
                let what =
                    "the producer was closed before all records were written; the remaining records failed".to_owned();
                Err(Error::new(ErrorKind::Timeout { what }))
            }
            Err(error) => Err(error),
        }
    }
}

impl Drop for LocalProducer {
    fn drop(&mut self) {
        let shared = &*self.shared;
        if shared.engine.check_process().is_err() || !shared.close() {
            return;
        }
        shared.engine.topics.waiters().wake_all();
        let max = if is_in_callback() { Duration::ZERO } else { DROP_MAX };
        let queues = shared.queues.all();
        for queue in &queues {
            queue.write_out(shared);
        }
        let deadline = SystemClock.instant().checked_add(max); // real time, even if the broker's clock is simulated
        let left = queues.iter().filter(|queue| !queue.wait_for_writer(shared, deadline)).count();
        if left > 0 {
            let name = shared.name();
            tracing::warn!("{name} was dropped with records for {left} partitions that could not be written yet");
        }
        shared.retire_all();
    }
}

/// How long dropping a producer waits for other threads that are writing its batches.
const DROP_MAX: Duration = Duration::from_millis(500);
