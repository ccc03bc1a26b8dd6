//! The fuzz target for immediate and waiting fetches, checked against the model in `tests/long/model/runner/fetches`.

use crate::runner::fetches::{run, script::decode};

const OPS_MAX: usize = 64;

/// Decodes the topic's settings, its initial content and a fetch script from `bytes`, and runs it.
pub fn fetch(bytes: &[u8]) {
    let (setup, ops) = decode(bytes, OPS_MAX);
    run(&setup, &ops);
}
