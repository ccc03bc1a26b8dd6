//! Compaction beside a model that holds every record that was ever sent.
//!
//! A script sends batches with a few keys to one partition, compacts it, lets time pass, deletes, closes, kills, and cuts
//! the power at any operation of the call before, compactions and recoveries among them. After every op the model says which
//! records have to be there, which must not be, and which may be either; somebody who had begun to read before the op
//! reads on. The disk and its clock are simulated.
//!
//! | file | content |
//! |---|---|
//! | `script` | the script as plain data, and out of any bytes |
//! | `model` | what was sent, and what has to be left of it |
//! | `run` | the runner |

mod model;
mod run;
pub mod script;

pub use model::Sabotage;
pub use run::{run, run_sabotaged};
