//! Compaction, checked against a model that holds every record ever sent.
//!
//! A script sends batches with a few keys to one partition. It also compacts, advances time, deletes records, closes or
//! kills the broker, and cuts the power at any disk operation of the previous step, including compactions and
//! recoveries. After each step, the model determines which records must exist, must not exist, or may exist. A reader
//! that started before the step must be able to continue. The disk and the clock are simulated.
//!
//! | file | content |
//! |---|---|
//! | `script` | the script as plain data, and its decoding from bytes |
//! | `model` | the records sent, and which of them must remain |
//! | `run` | the runner |

mod model;
mod run;
pub mod script;

pub use model::InjectedBug;
pub use run::{run, run_with_injected_bug};
