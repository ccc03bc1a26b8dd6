//! Automatic commits: every `auto.commit.interval.ms`, `poll` commits the records that earlier polls returned, and
//! `close` commits the rest.
//!
//! This needs the least code, and is enough if a few duplicates after a crash are acceptable. It commits what was
//! *returned*, not what was processed. So do not pass records to other threads, and after an error, seek back before
//! closing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord, Store};

use crate::orders::{self, Backend, Result};

fn consume(
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.auto_commit_interval(Duration::from_secs(5)))?;
    consumer.subscribe(&["orders"])?;
    while !stop.load(Ordering::Relaxed) {
        let records = consumer.poll(Duration::from_secs(1))?;
        for (done, record) in records.iter().enumerate() {
            if let Err(error) = bill(&record) {
                rewind(&mut consumer, records.iter().skip(done))?;
                consumer.close()?;
                return Err(error);
            }
        }
    }
    Ok(consumer.close()?)
}

/// Seeks each partition back to its first unprocessed record. Otherwise closing would commit those records.
fn rewind<'a>(consumer: &mut Consumer, unprocessed: impl Iterator<Item = ConsumerRecord<'a>>) -> thalweg::Result<()> {
    let mut first = BTreeMap::new();
    for record in unprocessed {
        first.entry(record.topic_partition()).or_insert(record.offset());
    }
    first.into_iter().try_for_each(|(partition, offset)| consumer.seek(partition, offset))
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 2)?;
    let billed = orders::bill_all(7, |stop, bill| consume(&*store, stop, bill))?;
    orders::expect_each_once(billed)?;
    store.close()?;
    Ok("order 7 failed in the middle of a batch: the next consumer resumed at it")
}
