//! Checks that cost follows the live data, at any size and age.
//!
//! Each row runs healthy, during an outage and in a full store, on the simulated clock and disk. The check compares counts between a
//! run, one with ten times the load, and one that lasts ten times as long. It also searches the files for finished data.

#![cfg(all(target_os = "linux", feature = "cron", feature = "_scheduler", not(thalweg_portable)))]

/// Defines a test for each row.
macro_rules! rows {
    ($($name:ident: $row:expr;)*) => {$(
        #[test]
        fn $name() {
            check($row);
        }
    )*};
}

mod check;
mod jobs;
mod meter;
mod run;
#[path = "../../src/search_size.rs"]
mod search_size;
mod single_costs;
mod topics;
mod workload;
