//! The engine model and script runner shared by the property tests, the fuzzer and the soak test.
//!
//! A script is a [`Setup`](op::Setup) and a list of [`Op`](op::Op)s. [`run`] executes each operation on the real engine
//! and on a model made of plain vectors, and compares the results. After a crash, the log must contain at least the
//! records guaranteed to be durable and at most those sent, without gaps or corruption. Within that range, the complete
//! batches in the files determine the expected log.
//!
//! | file | content |
//! |---|---|
//! | `op` | the script as plain data |
//! | `batches` | the records of a fetch, batch by batch |
//! | `decode` | decoding of a script from bytes |
//! | `record`, `log`, `retention`, `loss` | the model: records and batches, appends, deletions, crash damage |
//! | `run` | the runner, and the checks after every operation |
//! | `produce`, `fetch`, `consume`, `remove`, `reopen` | the operations |
//! | `input`, `directory` | decisions from bytes; temporary data directories |
//!
//! Fetch results and waiting have their own model and scripts in `fetches`, and compaction has its own in `compact`.
//!
//! To add an operation, add a variant in `op`, its decoding in `decode`, its execution in `run::step`, and its
//! generator in the property test.

pub mod batches;
pub mod compact;
mod consume;
pub mod decode;
pub mod directory;
mod fetch;
pub mod fetches;
pub mod input;
mod log;
mod loss;
pub mod op;
mod produce;
mod record;
mod remove;
mod reopen;
mod retention;
mod run;

pub use run::{run, run_with_injected_bug};
