//! Measurement of wake-up latency between a waiting thread and an appending thread.

use std::future::Future;
use std::hint::{black_box, spin_loop};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::{Sample, percentiles};

/// The time after which a thread that has announced its wait is assumed to be parked.
const PARKS_WITHIN: Duration = Duration::from_micros(40);

/// The behaviour of the appending thread before and after each append.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Appender {
    /// It is busy before the append, and sleeps until the waiting thread has returned.
    Sleeps,
    /// It never sleeps.
    Works,
    /// Both threads sleep for [`CORE_SLEEP_DELAY`] before the append.
    Idles,
}

/// The idle time after which a core is assumed to be in a sleep state.
const CORE_SLEEP_DELAY: Duration = Duration::from_millis(1);

/// Runs `count` rounds in which another thread blocks in `wait` and this thread calls `append`.
///
/// The latency runs from before the append until `wait` returns. Returns the total latency, its p50 and p99 in µs, and
/// p50 of the append's own duration, which includes the wake-up.
pub(crate) fn wake_ups(
    count: usize,
    appender: Appender,
    append: &mut dyn FnMut(),
    wait: &(dyn Fn(usize) + Sync),
) -> Sample<3> {
    let (appends, waiting, returned) = (thread::current(), &AtomicUsize::new(0), &AtomicUsize::new(0));
    thread::scope(|scope| {
        let waits = scope.spawn(move || {
            let wait_once = |round| {
                waiting.store(round + 1, Ordering::Release);
                wait(round);
                let returned_at = Instant::now();
                returned.store(round + 1, Ordering::Release);
                if appender != Appender::Works {
                    appends.unpark();
                }
                returned_at
            };
            (0..count).map(wait_once).collect::<Vec<_>>()
        });
        let memory = vec![1_u64; 1 << 10];
        let (mut started, mut took) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for round in 0..count {
            while waiting.load(Ordering::Acquire) <= round {
                spin_loop();
            }
            let waits_since = Instant::now();
            while waits_since.elapsed() < PARKS_WITHIN {
                spin_loop();
            }
            if appender == Appender::Idles {
                thread::sleep(CORE_SLEEP_DELAY);
            }
            let before = Instant::now();
            append();
            took.push(before.elapsed());
            started.push(before);
            while returned.load(Ordering::Acquire) <= round {
                if appender == Appender::Works {
                    black_box(memory.iter().sum::<u64>());
                } else {
                    thread::park();
                }
            }
        }
        let return_times = waits.join().unwrap();
        let latencies: Vec<Duration> =
            started.into_iter().zip(return_times).map(|(started, returned_at)| returned_at - started).collect();
        let time = latencies.iter().sum();
        let [p50, p99] = percentiles(latencies);
        (time, [p50, p99, percentiles(took)[0]])
    })
}

/// Runs a future on this thread.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (mut future, waker) = (pin!(future), Waker::from(Arc::new(Unpark(thread::current()))));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
