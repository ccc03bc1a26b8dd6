//! One record at a time, each with its own commit. At most one record is redelivered, at the cost of one sync per
//! record.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AutoOffsetReset, ConsumerConfig, ConsumerRecord, Store};

use crate::orders::{self, Backend, COUNT, Result};

fn consume(
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false).max_poll_records(1))?; // fetches stay as large
    consumer.subscribe(&["orders"])?;
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?;
            consumer.commit_sync()?; // a crash just before this line redelivers the record
        }
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 1)?;
    let billed = orders::bill_all(7, |stop, bill| consume(&*store, stop, bill))?;
    orders::expect(&billed, 0..COUNT)?;
    store.close()?;
    Ok("order 7 failed: the next consumer resumed at it")
}
