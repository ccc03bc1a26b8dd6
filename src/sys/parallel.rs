//! Work that one call spreads over several threads: the files of many partitions, or a replica's requests.
//!
//! Each partition has its own files, so syncing or closing hundreds of them is mostly system calls that do not
//! depend on each other. The threads exist only for the duration of a call, which suits work of at least half a millisecond.

use std::num::NonZero;

use tracing::subscriber::NoSubscriber;
use tracing::{Span, dispatcher};

use crate::error::Result;
use crate::sync::native::{Mutex, OnceLock};
use crate::sync::{AtomicUsize, Ordering, thread};

/// More threads would take too many processors from the application, and contend for the file system's locks.
const THREADS_MAX: usize = 4;

const REQUEST_THREAD: &str = "thalweg-download";

/// Returns the number of threads among which work on real files is divided.
pub(super) fn threads_for_real_files() -> usize {
    static THREADS: OnceLock<usize> = OnceLock::new();
    *THREADS.get_or_init(|| thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX))
}

/// A division of a list into consecutive parts, one for each thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParallelParts<'a, T> {
    items: &'a [T],
    count: usize,
}

impl<'a, T: Sync> ParallelParts<'a, T> {
    /// Divides `items` among at most `threads_max` threads. The caller decides how many items are worth a thread.
    pub(crate) fn new(items: &'a [T], threads_max: usize) -> Self {
        ParallelParts { items, count: items.len().min(threads_max).max(1) }
    }

    /// Returns the number of parts, which is at least 1.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Calls `work` for all parts concurrently, and returns the results in order.
    ///
    /// The calling thread takes the first part, and any part whose thread cannot start. A panic in `work` continues on the
    /// calling thread after all threads have ended.
    pub(crate) fn map<R: Send>(&self, work: impl Fn(&'a [T]) -> R + Sync) -> Vec<R> {
        if self.count == 1 {
            return vec![work(self.items)];
        }
        let parts: Vec<_> = self.items.chunks(self.items.len().div_ceil(self.count)).collect();
        let results = ResultSlots::new(parts.len());
        run_concurrently("thalweg-files", parts.len(), &|index| results.set(index, work(parts[index])));
        results.into_ordered().collect()
    }
}

/// Calls `work` for all items on up to `threads` threads, and returns the results in order.
///
/// Each thread takes the next item when it is free, which suits requests of uneven duration. After an error, no further item is
/// started. The call returns only when all started items have ended, so none of them changes anything afterwards.
pub(crate) fn map_in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let results = ResultSlots::new(items.len());
    try_each_index(items.len(), threads, &|index| work(&items[index]).map(|result| results.set(index, result)))?;
    Ok(results.into_ordered().collect())
}

/// Calls both functions, at the same time if there may be several threads. The error of `first` takes precedence.
pub(crate) fn join<A: Send, B: Send>(
    threads: usize,
    first: impl Fn() -> Result<A> + Sync,
    second: impl Fn() -> Result<B> + Sync,
) -> Result<(A, B)> {
    let (a, b) = (Mutex::new(None), Mutex::new(None));
    if 1 < threads {
        run_concurrently(REQUEST_THREAD, 2, &|index| match index {
            0 => *a.lock() = Some(first()),
            _ => *b.lock() = Some(second()),
        });
    }
    Ok((a.into_inner().unwrap_or_else(first)?, b.into_inner().unwrap_or_else(second)?))
}

fn try_each_index(len: usize, threads: usize, work: &(dyn Fn(usize) -> Result<()> + Sync)) -> Result<()> {
    let (next, errors) = (AtomicUsize::new(0), ResultSlots::new(len));
    run_concurrently(REQUEST_THREAD, threads.min(len), &|_| {
        while let Some(index) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < len) {
            if let Err(error) = work(index) {
                next.store(len, Ordering::Relaxed);
                errors.set(index, error);
            }
        }
    });
    errors.into_ordered().next().map_or(Ok(()), Err)
}

/// Calls `work(0)` on this thread, and `work(1)` to `work(count - 1)` on a new thread each, or here if that cannot start.
fn run_concurrently(name: &str, count: usize, work: &(dyn Fn(usize) + Sync)) {
    let (subscriber, span) = (&dispatcher::get_default(Clone::clone), &Span::current());
    let work_in_span = move |index| {
        // Setting any subscriber would switch off `tracing`'s fallback to the `log` crate for good.
        let _subscriber = (!subscriber.is::<NoSubscriber>()).then(|| dispatcher::set_default(subscriber));
        span.in_scope(|| work(index))
    };
    thread::scope(|scope| {
        let start =
            |index| thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, move || work_in_span(index));
        let others: Vec<_> = (1..count).map(start).collect();
        work(0);
        for (index, started) in (1..).zip(others) {
            match started {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(_) => work(index),
            }
        }
    });
}

/// Results by index. The lock is held only to store one, so a simulation need not see it.
struct ResultSlots<R>(Mutex<Vec<Option<R>>>);

impl<R> ResultSlots<R> {
    fn new(len: usize) -> Self {
        ResultSlots(Mutex::new((0..len).map(|_| None).collect()))
    }

    fn set(&self, index: usize, result: R) {
        self.0.lock()[index] = Some(result);
    }

    fn into_ordered(self) -> impl Iterator<Item = R> {
        self.0.into_inner().into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn map_keeps_the_order_and_returns_the_earliest_error() {
        let items: Vec<_> = (0..50).collect();
        for threads in [0, 1, 4] {
            assert_eq!(map_in_parallel(&items, threads, |item| Ok(*item)).unwrap(), items);
            let calls = AtomicUsize::new(0);
            let failed = map_in_parallel(&items, threads, |item| {
                calls.fetch_add(1, Ordering::Relaxed);
                if *item < 7 { Ok(()) } else { Err(crate::error::Error::storage(format!("item {item}"))) }
            });
            assert!(failed.unwrap_err().to_string().contains("item 7") && calls.load(Ordering::Relaxed) <= 11);
            assert_eq!(join(threads, || Ok(1), || Ok("b")).unwrap(), (1, "b"));
        }
    }

    #[test]
    fn every_item_is_handled_once_and_results_keep_their_order() {
        for (len, threads_max, expected) in [(0, 4, 1), (1, 4, 1), (2, 4, 2), (1001, 4, 4), (1001, 1, 1), (1001, 0, 1)]
        {
            let items: Vec<usize> = (0..len).collect();
            let parts = ParallelParts::new(&items, threads_max);
            let (threads, seen): (HashSet<_>, Vec<_>) =
                parts.map(|part| (thread::current().id(), part.to_vec())).into_iter().unzip();
            assert_eq!((parts.count(), threads.len(), seen.concat()), (expected, expected, items.clone()));
            assert!(threads.contains(&thread::current().id()));
        }
    }

    #[test]
    #[should_panic(expected = "the last part")]
    fn panic_on_another_thread_reaches_the_caller() {
        let items: Vec<usize> = (0..200).collect();
        ParallelParts::new(&items, 2).map(|part| assert!(!part.contains(&199), "the last part"));
    }
}
