//! Work on many partitions, spread over the processors.
//!
//! Each partition has its own files, so creating, writing or closing hundreds of them is mostly system calls that do not
//! depend on each other. The threads exist only for the duration of a call, which suits work of at least half a millisecond.

use std::num::NonZero;

use tracing::subscriber::NoSubscriber;
use tracing::{Span, dispatcher};

use crate::sync::native::OnceLock;
use crate::sync::thread;

/// A thread starts only for this many items. Starting it costs about as much as writing to ten files.
const ITEMS_PER_THREAD_MIN: usize = 48;

/// More threads would take too many processors from the application, and contend for the file system's locks.
const THREADS_MAX: usize = 4;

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
    /// Divides `items` among at most `threads_max` threads. A short list stays in one part.
    pub(crate) fn new(items: &'a [T], threads_max: usize) -> Self {
        ParallelParts { items, count: (items.len() / ITEMS_PER_THREAD_MIN).min(threads_max).max(1) }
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
        let mut parts = self.items.chunks(self.items.len().div_ceil(self.count));
        let (first, work) = (parts.next().unwrap_or_default(), &work);
        let (subscriber, span) = (&dispatcher::get_default(Clone::clone), &Span::current());
        let work_in_span = move |part| {
            // Setting any subscriber would switch off `tracing`'s fallback to the `log` crate for good.
            let _subscriber = (!subscriber.is::<NoSubscriber>()).then(|| dispatcher::set_default(subscriber));
            span.in_scope(|| work(part))
        };
        thread::scope(|scope| {
            let start = |part| {
                let builder = thread::Builder::new().name("thalweg-files".to_owned());
                builder.spawn_scoped(scope, move || work_in_span(part)).map_err(|_| part)
            };
            let others: Vec<_> = parts.map(start).collect();
            let mut results = vec![work(first)];
            results.extend(others.into_iter().map(|started| match started {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(part) => work(part),
            }));
            results
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn every_item_is_handled_once_and_results_keep_their_order() {
        for (len, threads_max, expected) in
            [(0, 4, 1), (95, 4, 1), (96, 4, 2), (1001, 4, 4), (1001, 1, 1), (1001, 0, 1)]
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
