//! Records, compactions and power cuts, compared with a model that holds every record: see `tests/long/model/runner/compact`.

use crate::runner::compact::{run, script::decode};

const OPS_MAX: usize = 48;

/// The bytes choose the topic's settings, and then the calls.
pub fn compact(bytes: &[u8]) {
    let (setup, ops) = decode(bytes, OPS_MAX);
    run(&setup, &ops);
}
