//! An asynchronous commit after each batch. This is faster than `commit_sync`, but the last few batches may be
//! redelivered after a crash.
//!
//! A failed commit is not retried, because the next one covers it.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AutoOffsetReset, ConsumerConfig, ConsumerRecord, Store};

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
        // The callback runs inside a later `poll` or `close`. Without a callback, a failure is logged.
        consumer.commit_async().on_complete(|_, offsets, outcome| {
            if let Err(error) = outcome {
                let _ = writeln!(io::stderr(), "{} offsets are not committed: {error}", offsets.len());
            }
        });
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 1)?;
    let billed = orders::bill_all(12, |stop, bill| consume(&*store, stop, bill))?;
    orders::expect(&billed, (0..12).chain(10..20))?;
    store.close()?;
    Ok("order 12 failed: 10 and 11, of the same batch, were billed twice")
}
