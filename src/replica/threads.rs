//! The threads of a replica.
//!
//! - `thalweg-replica` publishes points. It waits for the store and for syncs, and no append or commit waits for it.
//! - `thalweg-request` makes one of its requests, so that it can repeat one that gets no answer.
//! - `thalweg-pack` uploads one pack of old bytes, and `thalweg-sweep` checks or deletes objects. Points continue meanwhile.
//! - `thalweg-download` threads help one call that makes several requests, and end with it.

use std::io;

use crate::error::Result;
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{AtomicUsize, Ordering};

pub(super) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(run)
}

/// Calls `work` for all items on up to `threads` threads, and returns the results in order. An error stops the others early.
pub(super) fn map_in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let run = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let results = indexes.map_while(|index| Some(work(items.get(index)?).map(|result| (index, result))));
        results.collect::<Result<Vec<_>>>().inspect_err(|_| next.store(items.len(), Ordering::Relaxed))
    };
    let parts = thread::scope(|scope| {
        let start = |_| thread::Builder::new().name("thalweg-download".to_owned()).spawn_scoped(scope, run).ok();
        let others: Vec<_> = (1..threads.min(items.len())).filter_map(start).collect();
        let own = run();
        let others = others.into_iter().map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        others.chain([own]).collect::<Result<Vec<_>>>()
    })?;
    let mut results: Vec<_> = parts.into_iter().flatten().collect();
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Calls both functions, at the same time if there may be several threads.
pub(super) fn join<A: Send, B: Send>(
    threads: usize,
    first: impl Fn() -> Result<A> + Sync,
    second: impl Fn() -> Result<B> + Send + Sync,
) -> Result<(A, B)> {
    thread::scope(|scope| {
        let start = || thread::Builder::new().name("thalweg-download".to_owned()).spawn_scoped(scope, &second).ok();
        let (other, first) = ((1 < threads).then(start).flatten(), first());
        let second = other.map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).ok_or(&second);
        Ok((first?, second.unwrap_or_else(|second| second())?))
    })
}
