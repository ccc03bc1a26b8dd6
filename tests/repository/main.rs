//! Consistency checks of the repository: module layering, links in the manual, and the tests that the manual names.

mod availability;
#[cfg(target_os = "linux")]
mod gate;
mod layering;
mod manual;
mod names;
mod promises;
mod releases;
mod suites;
mod variables;
