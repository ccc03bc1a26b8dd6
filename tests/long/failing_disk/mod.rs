//! Disk failure tests. Each disk operation of a workload fails in turn, either once with various errors or permanently.
//! Acknowledged data must remain, in the running broker, after a kill, and after a power cut.
//!
//! The defaults are those of the full search (`THALWEG_FULL`). Otherwise a smaller sample runs.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `THALWEG_LONG` | | if set, runs one case per operation instead of a fifth of those |
//! | `THALWEG_FAILING_DISK` | | `all` runs every operation with every error and every ending, instead of one of each |
//! | `THALWEG_FAILING_DISK_ONLY` | | runs only the cases whose description contains this text |
//!
//! Every case checks the following:
//!
//! - There is no panic and no hang. Every error has a fitting kind and message. A call that failed once succeeds on
//!   retry, except for appends to a failed partition.
//! - A failed partition acknowledges nothing until it is reopened, and its visible records stay readable. A full disk
//!   or a shortage of file handles fails no partition.
//! - All acknowledged records survive a kill, and all durable records survive a power cut.

#![expect(clippy::print_stdout, reason = "the search prints its statistics")]

mod append;
mod campaign;
mod case;
mod known_defects;
mod model;
mod records;
mod regressions;
mod scripts;
mod session;
mod topics;
mod watchdog;

/// The environment variable that requests the long search.
const LONG: &str = "THALWEG_LONG";

/// The environment variable that selects all cases instead of a sample.
const CAMPAIGN: &str = "THALWEG_FAILING_DISK";

/// The environment variable that filters cases by their description.
const ONLY: &str = "THALWEG_FAILING_DISK_ONLY";
