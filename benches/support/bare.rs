//! Baselines: loops that do only the unavoidable part of an operation, without the engine.

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crc_fast::CrcAlgorithm;
use rustix::fs::{FallocateFlags, fallocate};
use tempfile::{NamedTempFile, TempDir};

/// The size of a batch header in bytes.
const HEADER_LEN: usize = 61;

pub(crate) fn crc(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes)
}

/// Returns the sum of all little-endian 64-bit words and of the remaining bytes.
#[inline]
pub(crate) fn sum(bytes: &[u8]) -> u64 {
    let (words, tail) = bytes.as_chunks::<8>();
    let words = words.iter().fold(0, |sum: u64, word| sum.wrapping_add(u64::from_le_bytes(*word)));
    tail.iter().fold(words, |sum, byte| sum.wrapping_add(u64::from(*byte)))
}

/// Computes checksums and the sum of `bytes`, in batch-sized chunks.
pub(crate) fn crc_and_sum(bytes: &[u8], batch_size: usize) -> u64 {
    bytes.chunks(batch_size).fold(0, |total, batch| {
        black_box(crc(batch));
        total.wrapping_add(sum(batch))
    })
}

/// Reads a file with `pread` in chunks of 1 MiB, and passes each to `on_chunk` until that returns false.
pub(crate) fn read(path: &Path, mut on_chunk: impl FnMut(&[u8]) -> bool) {
    let (file, mut buffer, mut pos) = (File::open(path).unwrap(), vec![0; 1 << 20], 0);
    loop {
        let len = file.read_at(&mut buffer, pos).unwrap();
        if len == 0 || !on_chunk(&buffer[..len]) {
            return;
        }
        pos += len as u64;
    }
}

/// Splits consecutive stored batches into single batches.
pub(crate) fn batches(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let size = 12 + u32::from_be_bytes(bytes.get(8..12)?.try_into().unwrap()) as usize;
        let (batch, rest) = bytes.split_at(size);
        bytes = rest;
        Some(batch)
    })
}

/// Computes the checksums of consecutive batches and skips from record to record. Returns the total size of the values,
/// which must all have the same size of at least 64 bytes, and no keys.
pub(crate) fn walk(bytes: &[u8], value_len: usize) -> usize {
    let mut sum = 0;
    for batch in batches(bytes) {
        black_box(crc(&batch[21..]));
        let mut records = &batch[HEADER_LEN..];
        while let [first, second, ..] = records {
            let length = (usize::from(first & 0x7f) | usize::from(*second) << 7) >> 1; // a varint of two bytes
            sum += black_box(value_len);
            records = &records[2 + length..];
        }
    }
    sum
}

/// A batch in Kafka's encoding, in a preallocated buffer. All records share one timestamp and have no headers.
pub(crate) struct Batch {
    bytes: Vec<u8>,
    count: u32,
    limit: usize,
}

impl Batch {
    pub(crate) fn new(limit: usize) -> Self {
        let mut bytes = Vec::with_capacity(limit.max(2048) + 16);
        bytes.resize(HEADER_LEN, 0);
        Batch { bytes, count: 0, limit }
    }

    /// Returns whether a record of `size` bytes would exceed the batch's limit.
    pub(crate) fn is_too_full_for(&self, size: usize) -> bool {
        self.count > 0 && self.limit < self.bytes.len() + size
    }

    /// Returns the size of a record without and with its length prefix.
    #[inline]
    pub(crate) fn sizes(&self, key: Option<&[u8]>, value: &[u8]) -> (usize, usize) {
        let key = key.map_or(1, |key| varint_size(key.len() as u32 * 2) + key.len());
        let body = 3 + varint_size(self.count * 2) + key + varint_size(value.len() as u32 * 2) + value.len();
        (body, varint_size(body as u32 * 2) + body)
    }

    #[inline]
    pub(crate) fn push(&mut self, key: Option<&[u8]>, value: &[u8], body: usize) {
        // The varints before the key take fewer than 16 bytes, so one store writes them regardless of their lengths.
        let mut head = SmallBuffer::default();
        head.put(body as u32 * 2);
        head.put(0); // attributes
        head.put(0); // timestamp
        head.put(self.count * 2);
        match key {
            None => head.put(1), // -1
            Some(key) => {
                head.put(key.len() as u32 * 2);
                head.append_to(&mut self.bytes);
                self.bytes.extend_from_slice(key);
                head = SmallBuffer::default();
            }
        }
        head.put(value.len() as u32 * 2);
        head.append_to(&mut self.bytes);
        self.bytes.extend_from_slice(value);
        self.bytes.push(0); // no headers
        self.count += 1;
    }

    /// Fills in the batch header, including the checksum, and returns the whole batch.
    pub(crate) fn finish(&mut self, base_offset: u64) -> &[u8] {
        let size = self.bytes.len() as u32 - 12;
        self.bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        self.bytes[8..12].copy_from_slice(&size.to_be_bytes());
        self.bytes[16] = 2; // magic
        self.bytes[23..27].copy_from_slice(&(self.count - 1).to_be_bytes());
        self.bytes[43..57].fill(0xff); // no producer id, epoch and sequence
        self.bytes[57..61].copy_from_slice(&self.count.to_be_bytes());
        let crc = crc(&self.bytes[21..]) as u32;
        self.bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        &self.bytes
    }

    /// Returns the encoded records without the batch header. This is the input of compression.
    pub(crate) fn records(&self) -> &[u8] {
        &self.bytes[HEADER_LEN..]
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.truncate(HEADER_LEN);
        self.count = 0;
    }
}

/// Returns the stored form of a batch with one record.
pub(crate) fn batch_of(value: &[u8]) -> Vec<u8> {
    let mut batch = Batch::new(0);
    let body = batch.sizes(None, value).0;
    batch.push(None, value, body);
    batch.finish(0).to_vec()
}

/// A buffer of up to 16 bytes that is assembled in registers.
#[derive(Default)]
struct SmallBuffer {
    bytes: u128,
    len: usize,
}

impl SmallBuffer {
    #[inline(always)]
    fn put(&mut self, number: u32) {
        let mut number = number;
        while 0x80 <= number {
            self.put_byte(number as u8 | 0x80);
            number >>= 7;
        }
        self.put_byte(number as u8);
    }

    #[inline(always)]
    fn put_byte(&mut self, byte: u8) {
        self.bytes |= u128::from(byte) << (8 * self.len);
        self.len += 1;
    }

    #[inline(always)]
    fn append_to(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.len;
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.truncate(end);
    }
}

#[inline]
fn varint_size(number: u32) -> usize {
    (38 - (number | 1).leading_zeros() as usize) / 7
}

/// A sequence of files that are filled one after another, like the segments of a log.
pub(crate) struct Files {
    file: File,
    number: usize,
    pos: usize,
    segment_bytes: usize,
    preallocate: bool,
    directory: TempDir,
}

impl Files {
    pub(crate) fn new(segment_bytes: usize, preallocate: bool) -> Self {
        let directory = super::directory();
        let file = create(directory.path(), 0, segment_bytes, preallocate);
        Files { file, number: 0, pos: 0, segment_bytes, preallocate, directory }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        if self.segment_bytes < self.pos + bytes.len() {
            if self.preallocate {
                self.file.set_len(self.pos as u64).unwrap();
            }
            self.number += 1;
            self.file = create(self.directory.path(), self.number, self.segment_bytes, self.preallocate);
            self.pos = 0;
        }
        self.file.write_all_at(bytes, self.pos as u64).unwrap();
        self.pos += bytes.len();
    }
}

fn create(dir: &Path, number: usize, segment_bytes: usize, preallocate: bool) -> File {
    let file = File::create(dir.join(number.to_string())).unwrap();
    if preallocate {
        fallocate(&file, FallocateFlags::empty(), 0, segment_bytes as u64).unwrap();
    }
    file
}

/// An encoder of records. With `files`, it also computes the checksum of each batch and writes it.
pub(crate) struct Encoder {
    batch: Batch,
    files: Option<Files>,
    next_offset: u64,
}

impl Encoder {
    pub(crate) fn new(batch_size: usize, files: Option<Files>) -> Self {
        Encoder { batch: Batch::new(batch_size), files, next_offset: 0 }
    }

    #[inline]
    pub(crate) fn put(&mut self, key: Option<&[u8]>, value: &[u8]) {
        let (mut body, size) = self.batch.sizes(key, value);
        if self.batch.is_too_full_for(size) {
            self.flush();
            body = self.batch.sizes(key, value).0;
        }
        self.batch.push(key, value, body);
    }

    pub(crate) fn flush(&mut self) {
        match &mut self.files {
            Some(files) => files.write(self.batch.finish(self.next_offset)),
            None => _ = black_box(self.batch.records()),
        }
        self.next_offset += u64::from(self.batch.count);
        self.batch.clear();
    }
}

/// The initial content of the file region that a baseline writes to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FileContent {
    /// Zeros that are already on disk, so a sync has no metadata to write.
    Zeros,
    /// Blocks that are allocated but unwritten, so a sync must mark them as written.
    Fallocated,
    /// Nothing, so a sync must allocate blocks and update the file's length.
    Growing,
}

/// Creates a file with `len` bytes of the given initial content.
pub(crate) fn prepare(directory: &Path, content: FileContent, len: usize) -> File {
    let (file, _) = NamedTempFile::new_in(directory).unwrap().keep().unwrap();
    let piece = vec![0; 1 << 20];
    match content {
        FileContent::Zeros => {
            for pos in (0..len).step_by(piece.len()) {
                file.write_all_at(&piece[..piece.len().min(len - pos)], pos as u64).unwrap();
            }
        }
        FileContent::Fallocated => fallocate(&file, FallocateFlags::empty(), 0, len as u64).unwrap(),
        FileContent::Growing => {}
    }
    if !super::is_test() {
        file.sync_all().unwrap();
    }
    file
}
