//! A commit of explicit offsets every N records, regardless of batch size. Fewer than N records are redelivered after a
//! crash.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AutoOffsetReset, ConsumerConfig, ConsumerRecord, OffsetAndMetadata, Store};

use crate::orders::{self, Backend, COUNT, Result};

const COMMIT_EVERY: usize = 10;

fn consume(
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false))?;
    consumer.subscribe(&["orders"])?;
    while !stop.load(Ordering::Relaxed) {
        // The next offset of each partition. Start afresh for each batch, because the next poll may move a partition to
        // another consumer, whose progress a stale entry would undo.
        let mut offsets = BTreeMap::new();
        for (number, record) in (1..).zip(consumer.poll(Duration::from_secs(1))?.iter()) {
            bill(&record)?;
            let next = OffsetAndMetadata::new(record.offset() + 1).with_metadata("no metadata");
            offsets.insert(record.topic_partition().clone(), next);
            if number % COMMIT_EVERY == 0 {
                consumer.commit_async_offsets(&Vec::from_iter(offsets.clone()));
            }
        }
        consumer.commit_async_offsets(&Vec::from_iter(offsets));
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 2)?;
    let mut billed = orders::bill_all(17, |stop, bill| consume(&*store, stop, bill))?;
    let twice = billed.len() - COUNT as usize;
    billed.sort_unstable();
    billed.dedup();
    orders::expect(&billed, 0..COUNT)?;
    store.close()?;
    if twice != 8 {
        return Err(format!("{twice} orders were billed twice instead of 8").into());
    }
    Ok("order 17 failed: the 8 that were billed since the last commit were billed twice")
}
