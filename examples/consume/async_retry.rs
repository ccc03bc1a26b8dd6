//! Asynchronous commits with safe retries, for loops that commit rarely, where losing a commit is expensive.
//!
//! `AsyncCommitter` avoids two mistakes that are common in custom retry code:
//!
//! - Retrying an old commit can undo a newer one. Comparing with the last *successful* commit does not help, because a
//!   newer one may be in flight. What matters is the last commit that was *sent*.
//! - Calling `commit_async()` from the callback commits the current position, which includes records that were returned
//!   since and are not processed yet. The retry must use the offsets that failed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AsyncCommitter, AutoOffsetReset, ConsumerConfig, ConsumerRecord, Store};

use crate::orders::{self, Backend, Result};

fn consume(
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false).max_poll_records(5))?;
    consumer.subscribe(&["orders"])?;
    let mut committer = AsyncCommitter::new();
    let mut batches = 0_u32;
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?;
        }
        match batches % 10 {
            0 => committer.commit(&mut consumer)?,
            _ => committer.check(&mut consumer)?, // retries if necessary
        }
        batches += 1;
    }
    committer.finish(&mut consumer)?; // waits, because no later commit would cover a failure
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let (store, disk) = orders::open_failing(backend, 1)?;
    let billed = orders::bill_all(12, |stop, bill| {
        consume(&*store, stop, |record| {
            if orders::number(record)? == 0 {
                disk.fail(orders::short_of_memory()); // fails the commit of the first batch
            }
            bill(record)
        })
    })?;
    orders::expect(&billed, (0..12).chain(5..20))?;
    store.close()?;
    Ok("the commit of orders 0 to 4 failed and was retried: the next consumer resumed at 5")
}
