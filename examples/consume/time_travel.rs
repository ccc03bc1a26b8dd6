//! Rereading from a point in time, because the records since then were processed wrongly or are needed elsewhere.
//!
//! This consumer has no group, so it affects no other consumer. To rewind a whole group, stop its consumers and call
//! `Broker::reset_group_offsets` with `OffsetReset::ToTime`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{ConsumerConfig, ConsumerRecord, Store, Timestamp, TopicPartition};

use crate::orders::{self, Backend, COUNT, Result};

fn consume_since(
    time: Timestamp,
    store: &dyn Store,
    stop: &AtomicBool,
    mut bill: impl FnMut(&ConsumerRecord<'_>) -> Result<()>,
) -> Result<()> {
    let mut consumer = store.consumer(ConsumerConfig::new())?;
    let partitions = 0..store.topic("orders")?.partitions();
    let partitions: Vec<_> = partitions.map(|number| TopicPartition::new("orders", number)).collect();
    consumer.assign(&partitions)?;
    let ends = consumer.end_offsets(&partitions)?; // first, so that records sent meanwhile are not skipped
    let times: Vec<_> = partitions.into_iter().map(|partition| (partition, time)).collect();
    for ((partition, found), (_, end)) in consumer.offsets_for_times(&times)?.into_iter().zip(ends) {
        consumer.seek(&partition, found.map_or(end, |found| found.offset()))?;
    }
    while !stop.load(Ordering::Relaxed) {
        for record in consumer.poll(Duration::from_secs(1))?.iter() {
            bill(&record)?;
        }
    }
    Ok(consumer.close()?)
}

pub(crate) fn run(backend: &Backend) -> Result<&'static str> {
    let store = orders::open(backend, 2)?;
    // In the second case, only one partition has an order that recent. The other is read from its end.
    for since in [12, COUNT - 1] {
        let (stop, mut billed) = (AtomicBool::new(false), Vec::new());
        consume_since(orders::placed_at(since), &*store, &stop, |record| {
            billed.push(orders::number(record)?);
            stop.store(billed.len() as u32 == COUNT - since, Ordering::Relaxed);
            Ok(())
        })?;
        billed.sort_unstable();
        orders::expect(&billed, since..COUNT)?;
    }
    store.close()?;
    Ok("the orders since minute 12 were billed again, and then only the last one")
}
