//! The source of the stamps by which the owner recognizes repeated appends.

use crate::collections::HashMap;
use crate::error::Result;
use crate::record::BatchStamp;
use crate::sync::{Arc, Condvar, Mutex};
use crate::types::TopicPartition;
use crate::wait::check_may_wait_for_replies;

/// The largest number of job pushes and scheduled records that wait for a response.
const SINGLE_RECORDS_IN_FLIGHT_MAX: usize = 1024;

/// The producer ids of a client, each with its next sequence number.
///
/// A log remembers only a producer id's last batch across a restart, so each id has at most one request in flight. It
/// remembers that batch for a day, so all producers of a client reuse the same ids, and an id stays with its partition.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    /// The pool `None` serves the requests whose partition the owner chooses.
    pools: Mutex<HashMap<Option<TopicPartition>, Pool>>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct Pool {
    free: Vec<BatchStamp>,
    in_flight: usize,
}

/// The stamp of a request. Drop it once the request has been answered or will not be repeated.
#[derive(Debug)]
pub(crate) struct StampLease {
    stamp: BatchStamp,
    record_count: i32,
    partition: Option<TopicPartition>,
    stamps: Arc<Stamps>,
}

impl Stamps {
    pub(crate) fn lease_for_batch(self: &Arc<Self>, partition: &TopicPartition, record_count: i32) -> StampLease {
        let stamp = self.pools.lock().entry(Some(partition.clone())).or_default().acquire();
        StampLease { stamp, record_count, partition: Some(partition.clone()), stamps: Arc::clone(self) }
    }

    /// Returns a stamp for one record in any partition. It blocks while too many of these are in flight.
    pub(super) fn lease_for_record(self: &Arc<Self>) -> Result<StampLease> {
        let mut pools = self.pools.lock();
        while SINGLE_RECORDS_IN_FLIGHT_MAX <= pools.entry(None).or_default().in_flight {
            check_may_wait_for_replies()?;
            self.released.wait(&mut pools);
        }
        let stamp = pools.entry(None).or_default().acquire();
        Ok(StampLease { stamp, record_count: 1, partition: None, stamps: Arc::clone(self) })
    }
}

impl Pool {
    fn acquire(&mut self) -> BatchStamp {
        self.in_flight += 1;
        self.free.pop().unwrap_or_else(BatchStamp::with_random_id)
    }
}

impl StampLease {
    pub(crate) fn stamp(&self) -> BatchStamp {
        self.stamp
    }
}

impl Drop for StampLease {
    fn drop(&mut self) {
        // An id is retired long before its sequence numbers would wrap, because a batch has fewer than 2^30 records.
        let sequence = self.stamp.sequence.checked_add(self.record_count).filter(|sequence| *sequence < 1 << 30);
        if let Some(pool) = self.stamps.pools.lock().get_mut(&self.partition) {
            pool.in_flight -= 1;
            pool.free.extend(sequence.map(|sequence| BatchStamp { sequence, ..self.stamp }));
        }
        self.stamps.released.notify_all();
    }
}
