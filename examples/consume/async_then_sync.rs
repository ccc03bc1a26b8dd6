//! Asynchronous commits in the loop, and a synchronous one at the end. Each failed commit is covered by the next,
//! except for the last one.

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
    let mut consumer = store.consumer(config.enable_auto_commit(false).max_poll_records(5))?;
    consumer.subscribe(&["orders"])?;
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?; // an error must skip the commits below, which cover the whole batch
        }
        consumer.commit_async();
    }
    consumer.commit_sync()?;
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let (store, disk) = orders::open_failing(backend, 1)?;
    let mut billed = Vec::new();
    for last in [7, COUNT - 1] {
        let stop = AtomicBool::new(false);
        consume(&*store, &stop, |record| {
            let order = orders::number(record)?;
            billed.push(order);
            if order == last {
                stop.store(true, Ordering::Relaxed);
                disk.fail(orders::short_of_memory()); // fails the last commit in the loop
            }
            Ok(())
        })?;
    }
    orders::expect(&billed, 0..COUNT)?;
    store.close()?;
    Ok("stopped at order 7, and the last asynchronous commit failed: the next consumer resumed at 10")
}
