//! Immediate and waiting fetches, checked against a model that holds every batch in a vector.
//!
//! A script prepares a log, optionally with offset gaps, and then appends, deletes and fetches. Fetches cover one or
//! several partitions with every kind of limit, and run either immediately or as manually polled futures. The model
//! encodes its own batches and shares no code with the engine. After each step, exactly those futures must be ready
//! that have enough data. The disk and the clock are simulated, so nothing depends on real time.
//!
//! | file | content |
//! |---|---|
//! | `script` | the script as plain data, and its decoding from bytes |
//! | `batch` | the model's batch encoder |
//! | `model` | the partitions, and the expected fetch results |
//! | `run` | the runner |
//! | `prepare` | logs that exist before the broker is opened |
//! | `wait` | fetches that wait |

mod batch;
mod model;
mod prepare;
mod run;
pub mod script;
mod wait;

pub use run::{run, run_with_injected_bug};
