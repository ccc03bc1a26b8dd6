//! Unit tests that exercise a whole log, with one file per subject.

mod append_and_recover;
mod idempotence;
mod killed_process;
mod preallocate;
mod races;
mod read_errors;
mod swap_files;
mod transactions;
