//! A synchronous commit after each batch. Nothing is lost, and at most one batch is redelivered after a crash.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AutoOffsetReset, ConsumerConfig, ConsumerRecord, ErrorKind, Store};

use crate::orders::{self, Backend, Result};

fn consume(
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false).max_poll_records(5))?;
    consumer.subscribe(&["orders"])?;
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?;
        }
        if let Err(error) = consumer.commit_sync() {
            // The partitions were reassigned or are being rebalanced, so the batch may be redelivered. The next poll
            // rejoins the group.
            let is_rebalance =
                matches!(error.kind(), ErrorKind::CommitFailed { .. } | ErrorKind::RebalanceInProgress { .. });
            if !is_rebalance {
                return Err(error.into());
            }
        }
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 1)?;
    let billed = orders::bill_all(7, |stop, bill| consume(&*store, stop, bill))?;
    orders::expect(&billed, (0..7).chain(5..20))?;
    store.close()?;
    Ok("order 7 failed: 5 and 6, of the same batch, were billed twice")
}
