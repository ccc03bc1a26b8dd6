//! The fuzz target for compaction and power cuts, checked against the model in `tests/long/model/runner/compact`.

use crate::runner::compact::{run, script::decode};

const OPS_MAX: usize = 48;

/// Decodes the topic's settings and a compaction script from `bytes`, and runs it.
pub fn compact(bytes: &[u8]) {
    let (setup, ops) = decode(bytes, OPS_MAX);
    run(&setup, &ops);
}
