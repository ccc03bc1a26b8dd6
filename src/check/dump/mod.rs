//! Text dumps of the files in a data directory, in the format of Kafka's `DumpLogSegments`.
//!
//! [`file`](mod@file) selects the printer by file name: [`segment`] for record batches, and [`auxiliary`] for indexes,
//! snapshots and text files. Scripts parse these lines, so their wording is stable. A dump takes no lock and modifies
//! nothing.

mod auxiliary;
pub(super) mod file;
mod segment;
