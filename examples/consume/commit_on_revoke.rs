//! A commit when partitions are revoked, which is the last chance before another consumer takes them over.
//!
//! Use this in loops that rarely commit otherwise. The example tracks processed offsets itself, because
//! `Rebalance::commit_sync` would commit all returned records. When the consumer closes after an error, that is more
//! than it has processed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord, ListenerResult, Offset, OffsetAndMetadata, Rebalance,
    RebalanceListener, Store, TopicPartition,
};

use crate::orders::{self, Backend, Result};

/// The offsets to commit for each partition, covering the records processed since the last commit.
#[derive(Clone, Default)]
struct ProcessedOffsets(Arc<Mutex<BTreeMap<TopicPartition, OffsetAndMetadata>>>);

impl ProcessedOffsets {
    fn mark_processed(&self, record: &ConsumerRecord<'_>) {
        let mut offsets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        offsets.insert(record.topic_partition().clone(), (record.offset() + 1).into());
    }

    fn take(&self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        let mut offsets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *offsets).into_iter().collect()
    }
}

impl RebalanceListener for ProcessedOffsets {
    fn on_partitions_revoked(&mut self, rebalance: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Ok(rebalance.commit_sync_offsets(&self.take())?)
    }

    /// Discards the offsets. Other consumers may already own the partitions, so a commit would be rejected.
    fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.take();
        Ok(())
    }
}

fn subscribe(store: &dyn Store) -> Result<(Consumer, ProcessedOffsets)> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false).max_poll_records(5))?;
    let processed = ProcessedOffsets::default();
    consumer.subscribe_with(&["orders"], processed.clone())?;
    Ok((consumer, processed))
}

/// Runs one iteration of a consumer's poll loop.
fn consume(
    consumer: &mut Consumer,
    processed: &ProcessedOffsets,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    for record in consumer.poll(Duration::from_millis(10))?.iter() {
        bill(&record)?;
        processed.mark_processed(&record);
    }
    Ok(())
}

/// A generous limit on iterations, which also suffices on a Kafka cluster.
const ROUNDS_MAX: u32 = 2000;

/// Alternates between two consumers on one thread, so that the run is deterministic.
pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 2)?;
    let billed = RefCell::new(Vec::new());
    let bill = |record: &ConsumerRecord<'_>| {
        billed.borrow_mut().push(orders::number(record)?);
        Ok(())
    };
    let (mut first, first_processed) = subscribe(&*store)?;
    consume(&mut first, &first_processed, bill)?;
    let (mut second, second_processed) = subscribe(&*store)?;
    let mut shares = [2, 0];
    for _ in 0..ROUNDS_MAX {
        consume(&mut second, &second_processed, bill)?;
        consume(&mut first, &first_processed, bill)?;
        shares = [first.assignment().len(), second.assignment().len()];
        if shares == [1, 1] && orders::COUNT as usize <= billed.borrow().len() {
            break;
        }
    }
    first.close()?;
    second.close()?;
    orders::expect_each_once(billed.into_inner())?;
    if shares != [1, 1] {
        return Err(format!("the consumers have {shares:?} partitions instead of one each").into());
    }
    let last = store.consumer(ConsumerConfig::new().group_id("billing"))?;
    let partitions = last.partitions_for("orders")?;
    let (committed, ends) = (last.committed(&partitions)?, last.end_offsets(&partitions)?);
    let is_committed = |((_, committed), (_, end)): (&(_, Option<OffsetAndMetadata>), &(_, Offset))| {
        committed.as_ref().is_some_and(|committed| committed.offset() == *end)
    };
    if !committed.iter().zip(&ends).all(is_committed) {
        return Err(
            format!("some billed orders were not committed: the offsets are {committed:?}, the ends {ends:?}").into()
        );
    }
    last.close()?;
    store.close()?;
    Ok("a second consumer took over a partition: it resumed after the orders that the first had billed")
}
