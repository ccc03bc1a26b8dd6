//! The fuzz target for general operations, checked against the model in `tests/long/model`.

use crate::runner::{decode::decode, run};

const OPS_MAX: usize = 48;

/// Decodes the topic's settings and a script from `bytes`, and runs it.
pub fn ops(bytes: &[u8]) {
    let (setup, ops) = decode(bytes, OPS_MAX);
    run(&setup, &ops);
}
