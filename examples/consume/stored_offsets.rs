//! Offsets stored with the results, in one transaction of the application's own database. No failure can then lose a
//! record or count it twice. The group only assigns the partitions, and its committed offsets are not used.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thalweg::{
    AutoOffsetReset, ConsumerConfig, ConsumerRecord, ListenerResult, Offset, Rebalance, RebalanceListener, Store,
    TopicPartition,
};

use crate::orders::{self, Backend, COUNT, Result};

/// A stand-in for the application's database. Everything done under its lock counts as one transaction.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Tables>>);

#[derive(Default)]
struct Tables {
    /// Sum of the numbers of all orders that were billed.
    total: u32,
    /// The next offset to read in each partition.
    offsets: BTreeMap<TopicPartition, Offset>,
}

impl Database {
    fn begin(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an order to the total, unless it is already included. A stalled consumer may not know yet that its
    /// partition was reassigned.
    fn store(&self, record: &ConsumerRecord<'_>) -> Result<()> {
        let order = orders::number(record)?;
        let mut tables = self.begin();
        let next = tables.offsets.entry(record.topic_partition().clone()).or_default();
        if *next <= record.offset() {
            *next = record.offset() + 1;
            tables.total += order;
        }
        Ok(())
    }
}

/// Resumes each assigned partition at the offset in the database. `auto.offset.reset` applies to partitions without
/// one.
impl RebalanceListener for Database {
    fn on_partitions_assigned(&mut self, rebalance: &mut Rebalance<'_>, new: &[TopicPartition]) -> ListenerResult {
        let tables = self.begin();
        for partition in new {
            if let Some(offset) = tables.offsets.get(partition) {
                rebalance.seek(partition, *offset)?;
            }
        }
        Ok(())
    }
}

fn consume(
    store: &dyn Store,
    database: &Database,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false))?;
    consumer.subscribe_with(&["orders"], database.clone())?;
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?;
            database.store(&record)?;
        }
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 2)?;
    let database = Database::default();
    let billed = orders::bill_all(7, |stop, bill| consume(&*store, &database, stop, bill))?;
    orders::expect_each_once(billed)?;
    orders::expect(&[database.begin().total], [(0..COUNT).sum()])?;
    store.close()?;
    Ok("order 7 failed: the next consumer resumed at it, and the total is correct")
}
