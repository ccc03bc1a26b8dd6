//! Waiting fetches as manually polled futures, with wakers that count their wake-ups.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::{FetchOptions, Fetched, Fetcher, Offset, Partition};

use super::script::Limits;

type FetchResults = Vec<thalweg::Result<Fetched>>;

/// A fetch that is waiting for data.
pub struct PendingFetch {
    pub fetch_positions: Vec<(usize, Offset)>,
    pub limits: Limits,
    /// The deadline in milliseconds of script time.
    pub until: Option<u64>,
    future: Pin<Box<dyn Future<Output = FetchResults>>>,
    wakes: Arc<WakeCounter>,
    /// The number of wake-ups at the time of the last poll.
    seen: usize,
}

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}

pub fn options(limits: &Limits) -> FetchOptions {
    use thalweg::IsolationLevel::{ReadCommitted, ReadUncommitted};
    FetchOptions::new()
        .min_bytes(limits.min)
        .max_bytes(limits.max)
        .max_partition_bytes(limits.partition_max)
        .isolation_level(if limits.committed { ReadCommitted } else { ReadUncommitted })
}

impl PendingFetch {
    /// Starts a fetch with a timeout of `time` milliseconds. `until` is the resulting deadline in script time.
    pub fn new(
        fetch_positions: Vec<(usize, Offset)>,
        partitions: Vec<Arc<Partition>>,
        limits: &Limits,
        time: Option<u64>,
        until: Option<u64>,
    ) -> Self {
        let options = options(limits).max_wait(time.map_or(Duration::MAX, Duration::from_millis));
        let offsets: Vec<_> = fetch_positions.iter().map(|(_, offset)| *offset).collect();
        let future: Pin<Box<dyn Future<Output = FetchResults>>> = match &partitions[..] {
            [partition] => {
                let fetch = partition.fetch_async(offsets[0], &options);
                Box::pin(async move { vec![fetch.await] })
            }
            _ => {
                let mut fetcher = Fetcher::new(options);
                for (partition, offset) in partitions.into_iter().zip(offsets) {
                    fetcher.add(partition, offset).unwrap();
                }
                Box::pin(async move { fetcher.fetch_async().await })
            }
        };
        PendingFetch { fetch_positions, limits: *limits, until, future, wakes: Arc::default(), seen: 0 }
    }

    pub fn is_woken(&self) -> bool {
        self.seen < self.wakes.0.load(Ordering::Acquire)
    }

    pub fn poll(&mut self) -> Poll<FetchResults> {
        self.seen = self.wakes.0.load(Ordering::Acquire);
        self.future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&self.wakes))))
    }
}
