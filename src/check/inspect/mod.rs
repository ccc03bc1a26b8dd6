//! Parsers and checks for the files of one partition, shared by `verify`, `repair` and `dump`.
//!
//! Nothing here writes to disk. File contents are untrusted: malformed input becomes a finding or an error value, never a
//! panic.

pub(super) mod classify;
pub(super) mod index_check;
pub(super) mod missing_data;
pub(super) mod segment_check;
pub(super) mod txn_index;
