//! Encoding and decoding of record batches. This layer performs no I/O and reads no clock.
//!
//! Log files, produce requests and fetch responses all contain the same thing: consecutive batches with no other
//! framing. The bytes are Kafka's record format version 2, so Kafka can read what this module writes, and vice versa.
//!
//! # Layout
//!
//! A batch is a header of 61 bytes and its records. All integers of the header are big-endian.
//!
//! | at | bytes | type | field | |
//! |---:|------:|------|-------|-|
//! | 0 | 8 | i64 | baseOffset | offset of delta 0; 0 until a log assigns it |
//! | 8 | 4 | i32 | batchLength | bytes after this field, 49 or more |
//! | 12 | 4 | i32 | partitionLeaderEpoch | set by the log; -1 for unknown |
//! | 16 | 1 | i8 | magic | 2 |
//! | 17 | 4 | u32 | crc | CRC-32C of everything from byte 21 to the end |
//! | 21 | 2 | i16 | attributes | bits 0-2 codec, 3 timestamp type, 4 transactional, 5 control, 6 delete horizon |
//! | 23 | 4 | i32 | lastOffsetDelta | last offset - baseOffset |
//! | 27 | 8 | i64 | baseTimestamp | timestamp of delta 0, or the delete horizon |
//! | 35 | 8 | i64 | maxTimestamp | largest timestamp of a record, or the time of the append |
//! | 43 | 8 | i64 | producerId | -1 for none |
//! | 51 | 2 | i16 | producerEpoch | -1 for none |
//! | 53 | 4 | i32 | baseSequence | -1 for none |
//! | 57 | 4 | i32 | recordCount | number of records actually present |
//! | 61 | | | records | consecutive records, or their compressed stream ([`record`], [`compress`]) |
//!
//! # Invariants
//!
//! - Offsets, timestamps and sequence numbers of records are deltas against the header. A log assigns offsets by
//!   writing 8 bytes, without touching the records or the checksum: the first 16 bytes are not covered by it.
//! - Offset deltas increase strictly from one record to the next and lie in `0..=lastOffsetDelta`.
//! - Compaction preserves baseOffset, lastOffsetDelta and baseSequence when it removes records. The next offset
//!   therefore cannot be derived from recordCount, and a batch may have no records at all.
//! - Null and empty keys and values are distinct, and both are preserved.
//!
//! # Reading
//!
//! [`Batches`] iterates over a byte slice, and [`Batch::parse_first`] parses one batch. Both read only headers. Each batch is
//! then checked once, with [`Batch::verify_crc`] and with [`check_records`](Batch::check_records) on its [uncompressed
//! records](Batch::uncompressed_records_bytes). After that, [`RecordIter`] yields borrowed records without a `Result` and without
//! allocating. No input can cause a panic or an out-of-bounds read.
//!
//! # Writing
//!
//! [`BatchBuilder`] encodes records after space for the header, which it fills in last. [`assign_offsets`] and
//! [`stamp_log_append_time`] then modify a finished batch in place.
//!
//! # After a crash
//!
//! A crash can leave a truncated batch ([`Batch::parse_first`] returns `Ok(None)`), zeros (`BadSize(0)`), or bytes that were
//! never written (`BadCrc`). The caller decides how to handle them.
//!
//! # What this layer does not do
//!
//! It does not track where bytes come from, whether a batch follows the previous one, or the state of transactions.
//! Formats older than version 2 are rejected.

#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used))]

mod batch;
mod builder;
mod compress;
mod control;
mod crc;
mod draft;
mod filter;
#[cfg(feature = "kafka")]
mod fingerprint;
mod header;
mod malformed;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod record;
mod scratch;
mod stamp;
mod stream;
mod validate;
#[cfg(test)]
mod validate_tests;
mod varint;

pub(crate) use batch::{Batch, Batches};
#[cfg(feature = "_fuzzing")]
pub(crate) use builder::update_crc;
pub(crate) use builder::{BatchBuilder, BatchFields, assign_offsets, stamp_log_append_time};
pub(crate) use compress::{DecompressBuffer, Decompressor};
pub(crate) use control::{ControlType, EndTransaction, ProducerIdAndEpoch};
pub(crate) use crc::{crc32c, crc32c_append};
pub(crate) use filter::{BatchFilter, FilterOptions, FilteredBatch};
#[cfg(feature = "kafka")]
pub(crate) use fingerprint::RecordFingerprint;
pub(crate) use header::{BatchHeader, Compression, HEADER_LEN, add_to_sequence};
pub(crate) use malformed::Malformed;
pub(crate) use record::RecordIter;
pub use record::{Header, Headers, Record};
pub(crate) use scratch::ScratchBatch;
pub(crate) use stamp::BatchStamp;
pub(crate) use stream::{DECOMPRESS_CHUNK_LEN, RecordStream};
pub(crate) use validate::{BatchRejection, ValidationRules, validate};
pub(crate) use varint::{read_varlong, write_varlong};

#[cfg(test)]
mod golden;
#[cfg(test)]
mod reference_decoder;
