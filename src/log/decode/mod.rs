//! Decoding of fetched batches into records.
//!
//! | module | content |
//! |---|---|
//! | [`batch_check`] | validation of one batch: framing, offsets, checksum and transaction outcome |
//! | [`decoder`], [`records`] | decoding into [`Records`](records::Records), which shares ownership of its bytes |
//! | [`record_batches`] | iteration batch by batch, with records that borrow from the fetch |
//! | [`completed_fetch`] | a fetch that a consumer drains over several polls |
//! | [`crc_cache`] | byte ranges whose checksums have already been verified |
//! | [`buffer_pool`] | reusable decompression buffers |
//! | [`memory_records`] | records that do not come from a local log |
//!
//! # Invariants
//!
//! - Every way to decode a fetch validates its batches with [`batch_check`], so all of them accept the same batches.
//! - Control batches are never returned as records. At `read_committed`, neither are the batches of aborted transactions.
//!
//! # After a crash
//!
//! This module stores nothing on disk, so a crash leaves nothing to recover.

pub(super) mod batch_check;
pub(super) mod buffer_pool;
pub(super) mod completed_fetch;
pub(super) mod crc_cache;
pub(super) mod decoder;
pub(super) mod memory_records;
pub(super) mod record_batches;
pub(super) mod records;
