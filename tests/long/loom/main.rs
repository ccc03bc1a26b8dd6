//! Model checks of the small concurrent components, in every interleaving of a few threads: a segment's readable end,
//! the waiters for it, and the producer's buffer pool and writer handoff.
//!
//! The crate's source files are included unchanged. `sync` replaces the crate's module of that name with loom's atomics
//! and locks. Each scenario has negative controls, in which loom must find the bug when a fence, a memory ordering or a
//! recheck is removed.

mod buffer_pool;
#[expect(dead_code, reason = "the scenarios use only part of the included file")]
#[path = "../../../src/segment/end.rs"]
mod end;
mod error;
#[expect(dead_code, reason = "the scenarios use only part of the included file")]
#[path = "../../../src/producer/local/memory.rs"]
mod memory;
mod multi_partition;
mod record;
#[path = "../../../src/search_size.rs"]
mod search_size;
mod sync;
mod types;
mod visible_end;
mod wait;
#[expect(dead_code, reason = "the scenarios use only part of the included file")]
#[path = "../../../src/wait/waiters.rs"]
mod waiters;
mod waiting;
mod writer_handoff;

use search_size::search_size;
use sync::Flaw;

/// Runs `scenario` in every interleaving with at most three preemptions, or two in the sample.
fn explore(scenario: fn()) {
    explore_with(Flaw::Nothing, scenario);
}

/// Like [`explore`], with the synchronization primitives weakened by `flaw`.
fn explore_with(flaw: Flaw, scenario: fn()) {
    sync::set_flaw(flaw);
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(search_size(2, 3));
    builder.check(scenario);
}
