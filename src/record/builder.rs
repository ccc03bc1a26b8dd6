//! Encoding of records into batches.

use std::fmt;

use zerocopy::FromBytes;

use super::batch::Batch;
use super::compress;
use super::crc::crc32c;
use super::draft::PreEncodedRecord;
use super::header::{
    ATTRIBUTES_OFFSET, Attributes, BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, MAGIC, NO_LEADER_EPOCH,
};
use super::malformed::Malformed;
use super::record::Record;
use super::stamp::BatchStamp;
use super::varint::{varint_size, varlong_size, write_varint, write_varlong};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TimestampType};

/// The batch header fields that cannot be computed from the batch's records. The default values are those that a
/// producer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchFields {
    /// The offset that corresponds to offset delta 0.
    pub(crate) base_offset: Offset,
    /// The leader epoch, -1 for unknown.
    pub(crate) leader_epoch: i32,
    /// Whether timestamps are create times or the log append time.
    pub(crate) timestamp_type: TimestampType,
    /// Whether the records belong to a transaction.
    pub(crate) transactional: bool,
    /// Whether the records are control records.
    pub(crate) control: bool,
    /// The time after which compaction may remove the batch's tombstones (Kafka's delete horizon). It is stored in the
    /// header's base timestamp field.
    pub(crate) delete_horizon: Option<Timestamp>,
    /// Last offset minus base offset. `None` uses the last record's delta.
    pub(crate) last_offset_delta: Option<i32>,
    /// The maximum timestamp. `None` uses the largest record timestamp.
    pub(crate) max_timestamp: Option<Timestamp>,
    /// The id of the idempotent producer, -1 for none.
    pub(crate) producer_id: i64,
    /// The producer's epoch, -1 for none.
    pub(crate) producer_epoch: i16,
    /// The sequence number that corresponds to offset delta 0, -1 for none.
    pub(crate) base_sequence: i32,
}

impl Default for BatchFields {
    fn default() -> Self {
        BatchFields::OF_PRODUCER
    }
}

impl BatchFields {
    const OF_PRODUCER: Self = BatchFields {
        base_offset: 0,
        leader_epoch: NO_LEADER_EPOCH,
        timestamp_type: TimestampType::CreateTime,
        transactional: false,
        control: false,
        delete_horizon: None,
        last_offset_delta: None,
        max_timestamp: None,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
    };

    /// Returns the header fields that compaction preserves when it removes records from `batch`.
    pub(crate) fn preserved_by_compaction(batch: Batch<'_>) -> Self {
        let timestamp_type = batch.timestamp_type();
        BatchFields {
            base_offset: batch.base_offset(),
            leader_epoch: batch.leader_epoch(),
            timestamp_type,
            transactional: batch.is_transactional(),
            control: batch.is_control(),
            delete_horizon: batch.delete_horizon(),
            last_offset_delta: Some(batch.last_offset_delta()),
            max_timestamp: (timestamp_type == TimestampType::LogAppendTime).then(|| batch.max_timestamp()),
            producer_id: batch.producer_id().unwrap_or(-1),
            producer_epoch: batch.producer_epoch(),
            base_sequence: batch.base_sequence(),
        }
    }

    #[inline]
    fn attributes(&self) -> Attributes {
        Attributes::default()
            .with_timestamp_type(self.timestamp_type)
            .with_transactional(self.transactional)
            .with_control(self.control)
    }
}

/// Encodes records into a batch. Space is left for the header, which [`finish`](BatchBuilder::finish) fills in.
///
/// The builder is meant to be reused. [`clear`](BatchBuilder::clear) keeps its buffers, so once they have grown to the
/// batch size, pushing does not allocate.
pub(crate) struct BatchBuilder {
    /// Space for the header, followed by the uncompressed records up to `len`. The bytes after that are initialized, so
    /// that records can be written without a capacity check for each field.
    uncompressed: Vec<u8>,
    len: usize,
    /// Space for the header, followed by the compressed records. Filled by `finish`.
    compressed: Vec<u8>,
    fields: BatchFields,
    count: i32,
    /// The base of the timestamp deltas, set by the first record.
    base_timestamp: Timestamp,
    /// The largest timestamp so far.
    max_timestamp: Timestamp,
    /// The offset delta of the last record, -1 before the first.
    last_offset_delta: i32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        BatchBuilder::new()
    }
}

impl fmt::Debug for BatchBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchBuilder").field("count", &self.count).field("len", &self.len()).finish_non_exhaustive()
    }
}

impl BatchBuilder {
    /// Creates an empty builder with a producer's default header fields. It does not allocate until the first record.
    pub(crate) const fn new() -> Self {
        BatchBuilder {
            uncompressed: Vec::new(),
            len: HEADER_LEN,
            compressed: Vec::new(),
            fields: BatchFields::OF_PRODUCER,
            count: 0,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            last_offset_delta: -1,
        }
    }

    /// Reserves memory so that a batch can grow to `capacity` bytes without reallocating.
    pub(crate) fn reserve(&mut self, capacity: usize) {
        self.uncompressed
            .reserve_exact(BatchBuilder::allocation_size_for(capacity).saturating_sub(self.uncompressed.len()));
    }

    /// Returns the number of bytes that [`reserve`](BatchBuilder::reserve) allocates for `capacity`.
    pub(crate) fn allocation_size_for(capacity: usize) -> usize {
        capacity.saturating_add(PreEncodedRecord::SPARE_CAPACITY_BYTES)
    }

    /// Returns the `len` bytes that the next records will be written to, or none if the buffer must grow first.
    #[inline]
    pub(crate) fn spare_capacity(&self, len: usize) -> &[u8] {
        self.uncompressed.get(self.len..self.len + len).unwrap_or_default()
    }

    /// Zeroes up to `len` of the bytes that the next records will be written to.
    pub(crate) fn zero_spare_capacity(&mut self, len: usize) {
        let spare = self.uncompressed.get_mut(self.len..).unwrap_or_default();
        let len = len.min(spare.len());
        spare.split_at_mut(len).0.fill(0);
    }

    /// Returns the capacity of the uncompressed buffer in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.uncompressed.capacity()
    }

    /// Swaps the compression output buffer with the given one, so that many builders can share one buffer.
    pub(crate) fn swap_compression_buffer(&mut self, compressed: &mut Vec<u8>) {
        std::mem::swap(&mut self.compressed, compressed);
    }

    /// Resets the builder to its initial state, but keeps its buffers.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.begin(BatchFields::default());
    }

    /// Starts a new batch with the given header fields. Discards the current records, but keeps the buffers.
    #[inline]
    pub(crate) fn begin(&mut self, fields: BatchFields) {
        self.len = HEADER_LEN;
        self.compressed.clear();
        self.fields = fields;
        self.count = 0;
        self.base_timestamp = NO_TIMESTAMP;
        self.max_timestamp = NO_TIMESTAMP;
        self.last_offset_delta = -1;
    }

    /// Returns whether the batch has no records.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the uncompressed size of the batch so far in bytes, including the header.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of records.
    #[inline]
    pub(crate) fn count(&self) -> i32 {
        self.count
    }

    /// Returns the offset delta of the last record, or -1 if there is none.
    #[inline]
    pub(crate) fn last_offset_delta(&self) -> i32 {
        self.last_offset_delta
    }

    /// Sets the idempotent producer's id, epoch and base sequence. All are non-negative, except that control batches
    /// have sequence -1.
    #[inline]
    pub(crate) fn set_producer(&mut self, id: i64, epoch: i16, base_sequence: i32) {
        self.fields.producer_id = id;
        self.fields.producer_epoch = epoch;
        self.fields.base_sequence = base_sequence;
    }

    /// Sets the stamp of the request that the batch stores, if it has one.
    pub(crate) fn set_stamp(&mut self, stamp: Option<BatchStamp>) {
        if let Some(stamp) = stamp {
            self.set_producer(stamp.producer_id, 0, stamp.sequence);
        }
    }

    /// Sets whether the records belong to a transaction.
    pub(crate) fn set_transactional(&mut self, transactional: bool) {
        self.fields.transactional = transactional;
    }

    /// Sets whether the records are control records.
    pub(crate) fn set_control(&mut self, control: bool) {
        self.fields.control = control;
    }

    /// Returns the number of uncompressed bytes that [`push`](BatchBuilder::push) would add for this record.
    #[cfg(test)]
    pub(super) fn record_size<'h>(
        &self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)>,
    ) -> usize {
        self.measure_record(timestamp, key, value, measure_headers(headers).1).size()
    }

    /// Returns the size of a batch that contains only this record.
    pub(crate) fn single_record_batch_size<'h>(
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)>,
    ) -> usize {
        HEADER_LEN + BatchBuilder::new().measure_record(timestamp, key, value, measure_headers(headers).1).size()
    }

    /// Returns an upper bound on the size of a batch that contains only this record, for any timestamp.
    #[inline]
    pub(crate) fn single_record_batch_size_max<'h>(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)>,
    ) -> usize {
        // The maximum encoded sizes of a record's fields, in order: length, attributes, timestamp delta, offset delta
        // (always 0), key length, value length, and the first byte of the header count.
        const RECORD_OVERHEAD_BYTES_MAX: usize = 5 + 1 + 10 + 1 + 5 + 5 + 1;
        // The lengths of a header's name and value, and its share of the header count.
        const HEADER_OVERHEAD_BYTES_MAX: usize = 5 + 5 + 1;
        let header_size = |(name, value): (&str, Option<&[u8]>)| {
            HEADER_OVERHEAD_BYTES_MAX + name.len() + value.map_or(0, <[u8]>::len)
        };
        HEADER_LEN
            + RECORD_OVERHEAD_BYTES_MAX
            + key.map_or(0, <[u8]>::len)
            + value.map_or(0, <[u8]>::len)
            + headers.map(header_size).sum::<usize>()
    }

    /// Appends a record if the batch then has at most `len_max` bytes. Returns the number of uncompressed bytes added,
    /// or `None` if the record does not fit.
    #[inline(always)]
    pub(crate) fn push_if_fits(
        &mut self,
        len_max: usize,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) -> Option<usize> {
        match self.push_short_record(len_max, timestamp, key, value, headers) {
            None => self.push_if_fits_slow(len_max, timestamp, key, value, headers),
            pushed => pushed,
        }
    }

    /// Like [`push_if_fits`](BatchBuilder::push_if_fits), but also returns `None` for a record with long varints, such as
    /// one of 8 KiB or more.
    #[inline(always)]
    pub(crate) fn push_short_record(
        &mut self,
        len_max: usize,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) -> Option<usize> {
        // A separate inlined copy for a bare value keeps everything in registers, because its only call comes last.
        if key.is_none() && headers.is_empty() {
            return self.encode_short_record(len_max, timestamp, None, value, &[]);
        }
        self.encode_short_record(len_max, timestamp, key, value, headers)
    }

    #[inline(always)]
    fn encode_short_record(
        &mut self,
        len_max: usize,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) -> Option<usize> {
        let (timestamp_delta, offset_delta) = (self.timestamp_delta(timestamp), self.last_offset_delta.wrapping_add(1));
        let encoded = PreEncodedRecord::new(timestamp_delta, offset_delta.cast_unsigned(), key, value, headers)?;
        let (start, size) = (self.len, encoded.size());
        let end = start + size;
        if len_max < end {
            return None;
        }
        if self.uncompressed.len() < end + PreEncodedRecord::SPARE_CAPACITY_BYTES {
            self.initialize_up_to(end + PreEncodedRecord::SPARE_CAPACITY_BYTES);
        }
        self.base_timestamp = timestamp.wrapping_sub(timestamp_delta); // changed only by the first record
        self.len = end;
        self.count += 1;
        self.last_offset_delta = offset_delta;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        let written = encoded.write(self.uncompressed.get_mut(start..).unwrap_or_default());
        debug_assert!(written.is_some(), "the buffer was extended for the record");
        Some(size)
    }

    /// Extends the buffer with zeros to at least `len` bytes. It stays within its capacity if that suffices.
    #[cold]
    fn initialize_up_to(&mut self, len: usize) {
        const STEP_BYTES: usize = 4096;
        self.uncompressed.resize((len + STEP_BYTES).min(self.uncompressed.capacity()).max(len), 0);
    }

    /// The slow path of [`push_if_fits`](BatchBuilder::push_if_fits), which handles any record.
    #[inline(never)]
    fn push_if_fits_slow(
        &mut self,
        len_max: usize,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) -> Option<usize> {
        let headers = headers.iter().copied();
        let counted = measure_headers(headers.clone());
        let measured = self.measure_record(timestamp, key, value, counted.1);
        if self.len() + measured.size() > len_max {
            return None;
        }
        self.write_record(&measured, timestamp, key, value, |out| write_headers(counted.0, headers, out));
        Some(measured.size())
    }

    /// Appends a record and returns its offset delta.
    ///
    /// The caller must limit the batch size. [`finish`](BatchBuilder::finish) rejects a batch that exceeds the format's
    /// limit.
    pub(crate) fn push<'h>(
        &mut self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)> + Clone,
    ) -> i32 {
        let offset_delta = self.next_offset_delta();
        self.push_at(offset_delta, timestamp, key, value, headers);
        offset_delta
    }

    /// Appends a record with the given `offset_delta`, which must be larger than that of the last record.
    pub(crate) fn push_at<'h>(
        &mut self,
        offset_delta: i32,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)> + Clone,
    ) {
        let counted = measure_headers(headers.clone());
        let measured = self.measure_record_at(offset_delta, timestamp, key, value, counted.1);
        self.write_record(&measured, timestamp, key, value, |out| write_headers(counted.0, headers, out));
    }

    /// Appends a copy of `record` with its timestamp and raw headers unchanged. `offset_delta` must be larger than that
    /// of the last record.
    pub(crate) fn push_record(&mut self, offset_delta: i32, record: &Record<'_>) {
        let headers = record.headers_bytes();
        let (timestamp, key, value) = (record.timestamp(), record.key(), record.value());
        let measured = self.measure_record_at(offset_delta, timestamp, key, value, headers.len());
        self.write_record(&measured, timestamp, key, value, |out| out.extend_from_slice(headers));
    }

    /// Compresses the records if requested, fills in the header, and returns the batch.
    ///
    /// `level` is specific to the codec, and `None` selects its default. Control batches and empty batches are never
    /// compressed. An empty batch is just a header: compaction writes these to keep producer state, but producers may
    /// not send them. More records can be pushed afterward, and the batch finished again.
    ///
    /// # Errors
    ///
    /// `TooLarge` if the batch does not fit its size field, `UnsupportedCompression` if this build has no such codec.
    pub(crate) fn finish(&mut self, compression: Compression, level: Option<i32>) -> Result<&mut [u8], Malformed> {
        if compression == Compression::None || self.is_empty() || self.fields.control {
            return self.finish_uncompressed();
        }
        // Check the size before compressing. Record lengths above `i32::MAX` were clamped when they were encoded, so
        // such a batch is invalid even if it compresses to a small size.
        size_field(self.len)?;
        compress_records(
            self.uncompressed.get(..self.len).unwrap_or_default(),
            compression,
            level,
            &mut self.compressed,
        )?;
        write_header_and_crc(self.header(compression), &mut self.compressed)
    }

    /// Like [`finish`](BatchBuilder::finish), without compression.
    #[inline(always)]
    pub(crate) fn finish_uncompressed(&mut self) -> Result<&mut [u8], Malformed> {
        if self.uncompressed.is_empty() {
            self.uncompressed.resize(HEADER_LEN, 0);
        }
        write_header_and_crc(self.header(Compression::None), self.uncompressed.get_mut(..self.len).unwrap_or_default())
    }

    /// Builds the header, with the size and CRC left at zero.
    #[inline(always)]
    fn header(&self, compression: Compression) -> BatchHeader {
        let fields = &self.fields;
        // An empty batch has no base timestamp, so it cannot store a delete horizon.
        let has_horizon = fields.delete_horizon.is_some() && !self.is_empty();
        BatchHeader {
            base_offset: fields.base_offset.into(),
            size: 0.into(),
            leader_epoch: fields.leader_epoch.into(),
            magic: MAGIC,
            crc: 0.into(),
            attributes: fields
                .attributes()
                .with_compression(compression)
                .with_delete_horizon(has_horizon)
                .bits()
                .into(),
            last_offset_delta: fields.last_offset_delta.unwrap_or(self.last_offset_delta.max(0)).into(),
            base_timestamp: self.base_timestamp.into(),
            max_timestamp: fields.max_timestamp.unwrap_or(self.max_timestamp).into(),
            producer_id: fields.producer_id.into(),
            producer_epoch: fields.producer_epoch.into(),
            base_sequence: fields.base_sequence.into(),
            record_count: self.count.into(),
        }
    }

    #[inline]
    fn measure_record(
        &self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers_len: usize,
    ) -> MeasuredRecord {
        self.measure_record_at(self.next_offset_delta(), timestamp, key, value, headers_len)
    }

    #[inline]
    fn measure_record_at(
        &self,
        offset_delta: i32,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers_len: usize,
    ) -> MeasuredRecord {
        let timestamp_delta = self.timestamp_delta(timestamp);
        let body = 1
            + varlong_size(timestamp_delta)
            + varint_size(offset_delta)
            + length_prefixed_size(key)
            + length_prefixed_size(value)
            + headers_len;
        MeasuredRecord { timestamp_delta, offset_delta, body_len: body }
    }

    #[inline]
    fn write_record(
        &mut self,
        measured: &MeasuredRecord,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        write_headers: impl FnOnce(&mut Vec<u8>),
    ) {
        let MeasuredRecord { timestamp_delta, offset_delta, body_len: body } = *measured;
        debug_assert!(self.last_offset_delta < offset_delta, "offsets increase within a batch");
        if self.is_empty() {
            self.base_timestamp = timestamp.wrapping_sub(timestamp_delta);
        }
        let out = &mut self.uncompressed;
        out.reserve((self.len + measured.size()).saturating_sub(out.len())); // one allocation for a new batch
        out.resize(self.len, 0);
        write_varint(to_i32(body), out);
        out.push(0);
        write_varlong(timestamp_delta, out);
        write_varint(offset_delta, out);
        write_bytes(key, out);
        write_bytes(value, out);
        write_headers(out);
        self.len = out.len();
        self.count += 1;
        self.last_offset_delta = offset_delta;
        self.max_timestamp = self.max_timestamp.max(timestamp);
    }

    #[inline]
    fn timestamp_delta(&self, timestamp: Timestamp) -> i64 {
        timestamp.wrapping_sub(if self.is_empty() {
            self.fields.delete_horizon.unwrap_or(timestamp)
        } else {
            self.base_timestamp
        })
    }

    #[inline]
    fn next_offset_delta(&self) -> i32 {
        self.last_offset_delta.saturating_add(1)
    }
}

/// Completes `header` with the size and the CRC of `batch`, and writes it to the start of `batch`.
#[inline(always)]
fn write_header_and_crc(mut header: BatchHeader, batch: &mut [u8]) -> Result<&mut [u8], Malformed> {
    header.size = size_field(batch.len())?.into();
    if let Some(header_bytes) = batch.first_chunk_mut() {
        header.write(header_bytes);
    }
    update_crc(batch);
    Ok(batch)
}

/// Sets the base offset and leader epoch of a finished batch. The CRC does not cover them, so it stays valid.
#[inline]
pub(crate) fn assign_offsets(batch: &mut [u8], base_offset: Offset, leader_epoch: i32) {
    if let Some(header) = header_mut(batch) {
        header.base_offset = base_offset.into();
        header.leader_epoch = leader_epoch.into();
    }
}

/// Marks a finished batch as `LogAppendTime`, so that all its records have the timestamp `now`.
pub(crate) fn stamp_log_append_time(batch: &mut [u8], now: Timestamp) {
    set_max_timestamp(batch, TimestampType::LogAppendTime, now);
}

/// Sets the timestamp type and the maximum timestamp of a finished batch. Recomputes the CRC only if one of them
/// changed.
pub(crate) fn set_max_timestamp(batch: &mut [u8], timestamp_type: TimestampType, max_timestamp: Timestamp) {
    let Some(header) = header_mut(batch) else { return };
    let attributes = Attributes::from_bits(header.attributes.get());
    if attributes.timestamp_type() != timestamp_type || header.max_timestamp.get() != max_timestamp {
        header.attributes = attributes.with_timestamp_type(timestamp_type).bits().into();
        header.max_timestamp = max_timestamp.into();
        update_crc(batch);
    }
}

/// Computes the CRC of a batch and stores it in the header.
#[inline(always)]
pub(crate) fn update_crc(batch: &mut [u8]) {
    let crc = crc32c(batch.get(ATTRIBUTES_OFFSET..).unwrap_or_default());
    if let Some(header) = header_mut(batch) {
        header.crc = crc.into();
    }
}

/// Returns the header of a finished batch, or `None` if `batch` is shorter than a header, which is a bug.
#[inline]
fn header_mut(batch: &mut [u8]) -> Option<&mut BatchHeader> {
    debug_assert!(HEADER_LEN <= batch.len(), "a finished batch has a header");
    BatchHeader::mut_from_prefix(batch).ok().map(|(header, _)| header)
}

/// Compresses the records of `batch` into the output buffer, after space for the header. Never inlined, so that the
/// codecs' large stack frames are not set up for uncompressed batches too.
#[inline(never)]
fn compress_records(
    batch: &[u8],
    compression: Compression,
    level: Option<i32>,
    compressed: &mut Vec<u8>,
) -> Result<(), Malformed> {
    compressed.clear();
    compressed.resize(HEADER_LEN, 0);
    compress::compress(compression, level, batch.get(HEADER_LEN..).unwrap_or_default(), compressed)
}

/// Returns the value of the size field for a batch of `len` bytes.
#[inline]
fn size_field(len: usize) -> Result<i32, Malformed> {
    // The whole batch, including the 12 leading bytes, must stay below 2^31, because Kafka computes sizes in 32 bits.
    let limit = i32::MAX as usize;
    if len <= limit { Ok((len - LOG_OVERHEAD) as i32) } else { Err(Malformed::TooLarge { limit }) }
}

/// The deltas and encoded size of a record that is about to be written.
struct MeasuredRecord {
    timestamp_delta: i64,
    offset_delta: i32,
    /// Size in bytes, excluding the length prefix.
    body_len: usize,
}

impl MeasuredRecord {
    /// Returns the size in bytes, including the length prefix.
    #[inline]
    fn size(&self) -> usize {
        varint_size(to_i32(self.body_len)) + self.body_len
    }
}

#[inline]
fn write_headers<'h>(count: i32, headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)>, out: &mut Vec<u8>) {
    write_varint(count, out);
    for (key, value) in headers {
        write_bytes(Some(key.as_bytes()), out);
        write_bytes(value, out);
    }
}

/// Returns the number of headers, and their encoded size including the count.
fn measure_headers<'h>(headers: impl Iterator<Item = (&'h str, Option<&'h [u8]>)>) -> (i32, usize) {
    let mut count = 0_usize;
    let mut len = 0;
    for (key, value) in headers {
        count += 1;
        len += length_prefixed_size(Some(key.as_bytes())) + length_prefixed_size(value);
    }
    let count = to_i32(count);
    (count, varint_size(count) + len)
}

#[inline]
fn length_prefixed_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(varint_size(-1), |bytes| varint_size(to_i32(bytes.len())) + bytes.len())
}

#[inline]
fn write_bytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    write_varint(bytes.map_or(-1, |bytes| to_i32(bytes.len())), out);
    out.extend_from_slice(bytes.unwrap_or_default());
}

/// Converts a length to `i32`, clamping it to `i32::MAX`. A clamped length is never stored, because
/// `BatchBuilder::finish` rejects a batch that large.
#[inline]
fn to_i32(len: usize) -> i32 {
    i32::try_from(len).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::RecordIter;
    use super::super::golden;
    use super::*;

    fn no_headers() -> std::iter::Empty<(&'static str, Option<&'static [u8]>)> {
        std::iter::empty()
    }

    #[test]
    fn first_record_sets_base_timestamp() {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, None, no_headers());
        builder.push(900, None, None, no_headers());
        builder.push(NO_TIMESTAMP, None, None, no_headers());
        assert_eq!(builder.max_timestamp, 1000);
        let batch = Batch::parse_first(builder.finish(Compression::None, None).unwrap()).unwrap().unwrap();
        assert_eq!((batch.base_timestamp(), batch.max_timestamp()), (1000, 1000));
        let timestamps: Vec<_> =
            RecordIter::new(batch, batch.records_bytes()).map(|record| record.timestamp()).collect();
        assert_eq!(timestamps, [1000, 900, -1]);
    }

    #[test]
    fn push_if_fits_respects_the_batch_size_limit() {
        let mut builder = BatchBuilder::new();
        assert_eq!(builder.len(), HEADER_LEN);
        let value = [7; 300];
        for (count, timestamp) in (0..200).map(|count| (count, 5000 + i64::from(count) * 37)) {
            let headers = [("name", Some(&value[..usize::from(count as u8) / 3])), ("", None)];
            let headers = headers.into_iter().take(count as usize % 3);
            let before = builder.len();
            let listed: Vec<_> = headers.clone().collect();
            let mut reference = BatchBuilder::new();
            reference.push(timestamp, Some(b"key"), Some(&value), headers.clone());
            let single_size =
                BatchBuilder::single_record_batch_size(timestamp, Some(b"key"), Some(&value), headers.clone());
            assert_eq!(single_size, reference.len());
            let mut push = |len_max| builder.push_if_fits(len_max, timestamp, Some(b"key"), Some(&value), &listed);
            assert_eq!(push(before + single_size - HEADER_LEN - 1), None);
            let size = push(before + single_size).unwrap();
            assert_eq!(builder.last_offset_delta(), count);
            assert_eq!(builder.len(), before + size);
        }
        assert_eq!(builder.count(), 200);
        let len = builder.len();
        let batch = Batch::parse_first(builder.finish(Compression::None, None).unwrap()).unwrap().unwrap();
        assert_eq!((batch.size(), batch.record_count(), batch.last_offset_delta()), (len, 200, 199));
        assert_eq!(batch.check_records(batch.records_bytes()), Ok(()));
        let sizes: usize = RecordIter::new(batch, batch.records_bytes()).map(|record| record.size()).sum();
        assert_eq!(sizes, len - HEADER_LEN);
    }

    #[test]
    fn cleared_batch_builder_reuses_its_buffer() {
        let mut builder = BatchBuilder::new();
        builder.set_producer(1, 2, 3);
        builder.set_transactional(true);
        builder.push(5, None, Some(&[1; 1000]), no_headers());
        let address = builder.finish(Compression::None, None).unwrap().as_ptr();
        builder.clear();
        assert!(builder.is_empty());
        assert_eq!(builder.len(), HEADER_LEN);
        assert_eq!(builder.push(9, None, Some(&[1; 900]), no_headers()), 0);
        let bytes = builder.finish(Compression::None, None).unwrap();
        assert_eq!(bytes.as_ptr(), address);
        let batch = Batch::parse_first(bytes).unwrap().unwrap();
        assert_eq!((batch.producer_id(), batch.base_timestamp(), batch.max_timestamp()), (None, 9, 9));
        assert!(!batch.is_transactional());
    }

    #[test]
    fn records_can_be_added_to_a_finished_batch() {
        let mut builder = BatchBuilder::new();
        builder.push(5, None, None, no_headers());
        builder.finish(Compression::None, None).unwrap();
        assert_eq!(builder.push(6, None, None, no_headers()), 1);
        let batch = Batch::parse_first(builder.finish(Compression::None, None).unwrap()).unwrap().unwrap();
        assert_eq!(batch.record_count(), 2);
        assert_eq!((batch.verify_crc(), batch.check_records(batch.records_bytes())), (Ok(()), Ok(())));
    }

    #[test]
    fn assigning_offsets_keeps_crc_valid() {
        let mut bytes = golden::plain_batch_bytes();
        assign_offsets(&mut bytes, 1 << 40, 9);
        let batch = Batch::parse_first(&bytes).unwrap().unwrap();
        assert_eq!((batch.base_offset(), batch.leader_epoch()), (1 << 40, 9));
        assert_eq!(batch.verify_crc(), Ok(()));
        assert_eq!(bytes[16..], golden::plain_batch_bytes()[16..]);
    }

    #[test]
    fn log_append_time_overrides_all_record_timestamps() {
        let mut bytes = golden::plain_batch_bytes();
        stamp_log_append_time(&mut bytes, 12345);
        let batch = Batch::parse_first(&bytes).unwrap().unwrap();
        assert_eq!(batch.timestamp_type(), TimestampType::LogAppendTime);
        assert_eq!(batch.verify_crc(), Ok(()));
        assert_eq!(batch.base_timestamp(), 1_700_000_000_000, "the producer's base timestamp is kept but ignored");
        assert!(RecordIter::new(batch, batch.records_bytes()).all(|record| record.timestamp() == 12345));
    }

    #[test]
    fn crc_is_recomputed_only_if_max_timestamp_changes() {
        let mut bytes = golden::plain_batch_bytes();
        bytes[20] ^= 1;
        let damaged = bytes.clone();
        set_max_timestamp(&mut bytes, TimestampType::CreateTime, 1_700_000_000_005);
        assert_eq!(bytes, damaged);
        set_max_timestamp(&mut bytes, TimestampType::CreateTime, 1_700_000_000_006);
        let batch = Batch::parse_first(&bytes).unwrap().unwrap();
        assert_eq!((batch.verify_crc(), batch.max_timestamp()), (Ok(()), 1_700_000_000_006));
    }

    #[test]
    fn batch_larger_than_i32_max_is_rejected() {
        assert_eq!(size_field(HEADER_LEN), Ok(49));
        assert_eq!(size_field(i32::MAX as usize), Ok(i32::MAX - 12));
        assert_eq!(size_field(i32::MAX as usize + 1), Err(Malformed::TooLarge { limit: i32::MAX as usize }));
    }
}
