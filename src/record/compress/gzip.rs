//! Gzip, as a sequence of RFC 1952 members.

use flate2::{Compress, Decompress, FlushCompress, FlushDecompress, Status};

use super::{Compression, DecompressBuffer, Malformed};

const INVALID_GZIP_ERROR: Malformed = Malformed::BadCompression(Compression::Gzip);
const MAGIC: [u8; 3] = [0x1f, 0x8b, 8]; // the last byte selects the deflate method
const HEADER_LEN: usize = 10;
const HAS_HEADER_CRC: u8 = 0x02;
const HAS_EXTRA: u8 = 0x04;
const HAS_NAME: u8 = 0x08;
const HAS_COMMENT: u8 = 0x10;
const RESERVED_FLAG_BITS: u8 = 0xe0;
/// Minimum number of bytes by which the output buffer grows.
const OUTPUT_GROWTH_BYTES_MIN: usize = 4096;

pub(super) fn decompress(
    state: &mut Option<Box<Decompress>>,
    mut input: &[u8],
    out: &mut DecompressBuffer,
    limit: usize,
) -> Result<(), Malformed> {
    let start = out.len();
    let state = state.get_or_insert_with(|| Box::new(Decompress::new(false)));
    while !input.is_empty() {
        let stream = skip_header(input).ok_or(INVALID_GZIP_ERROR)?;
        let member = out.len();
        let consumed = decompress_member(state, stream, out, start, limit)?;
        let (trailer, rest) =
            stream.get(consumed..).and_then(<[u8]>::split_first_chunk::<8>).ok_or(INVALID_GZIP_ERROR)?;
        let decompressed = out.as_slice().get(member..).unwrap_or_default();
        let computed = u64::from(crc32fast::hash(decompressed)) | (decompressed.len() as u64) << 32;
        if u64::from_le_bytes(*trailer) != computed {
            return Err(INVALID_GZIP_ERROR);
        }
        input = rest;
    }
    Ok(())
}

/// Decompresses one deflate stream, and returns how many bytes of `input` it consumed. `start` is where the batch's
/// output starts in `out`.
fn decompress_member(
    state: &mut Decompress,
    input: &[u8],
    out: &mut DecompressBuffer,
    start: usize,
    limit: usize,
) -> Result<usize, Malformed> {
    state.reset(false);
    let mut wanted = input.len().saturating_mul(2).max(OUTPUT_GROWTH_BYTES_MIN);
    loop {
        // Allow one byte more than the limit, to distinguish a stream that ends at the limit from one that exceeds it.
        let len_max = (start + 1).saturating_add(limit).saturating_sub(out.len());
        let (consumed, written) = (state.total_in(), state.total_out());
        let rest = input.get(consumed as usize..).unwrap_or_default();
        let spare = out.spare_mut(wanted.max(out.spare_len()).min(len_max));
        let status = state.decompress(rest, spare, FlushDecompress::None).map_err(|_| INVALID_GZIP_ERROR)?;
        let progress = (state.total_in() - consumed, state.total_out() - written);
        out.advance(progress.1 as usize);
        if limit < out.len() - start {
            return Err(Malformed::TooLarge { limit });
        }
        match status {
            Status::StreamEnd => return Ok(state.total_in() as usize),
            _ if progress == (0, 0) => return Err(INVALID_GZIP_ERROR), // the input is truncated
            _ => wanted = wanted.saturating_mul(2),
        }
    }
}

fn skip_header(member: &[u8]) -> Option<&[u8]> {
    let (header, mut rest) = member.split_first_chunk::<HEADER_LEN>()?;
    let flags = header[3];
    if !header.starts_with(&MAGIC) || flags & RESERVED_FLAG_BITS != 0 {
        return None;
    }
    if flags & HAS_EXTRA != 0 {
        let (len, tail) = rest.split_first_chunk::<2>()?;
        rest = tail.get(usize::from(u16::from_le_bytes(*len))..)?;
    }
    for text in [HAS_NAME, HAS_COMMENT] {
        if flags & text != 0 {
            rest = rest.get(rest.iter().position(|byte| *byte == 0)? + 1..)?;
        }
    }
    if flags & HAS_HEADER_CRC != 0 {
        let computed = crc32fast::hash(member.get(..member.len() - rest.len())?) as u16;
        let (stored, tail) = rest.split_first_chunk::<2>()?;
        if u16::from_le_bytes(*stored) != computed {
            return None;
        }
        rest = tail;
    }
    Some(rest)
}

/// A compressor, and the level that it was created with.
pub(super) struct GzipCompressor {
    level: u32,
    state: Box<Compress>,
}

/// A minimal gzip header: the deflate method, no file name, no timestamp, and an unknown operating system.
const HEADER: [u8; HEADER_LEN] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

pub(super) fn compress(
    state: &mut Option<GzipCompressor>,
    level: Option<i32>,
    input: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let level = match level {
        // In Kafka, level -1 selects the library's default.
        None | Some(-1) => flate2::Compression::default(),
        Some(level) => flate2::Compression::new(level.clamp(1, 9) as u32),
    };
    if state.as_ref().is_some_and(|state| state.level != level.level()) {
        *state = None;
    }
    let new = || GzipCompressor { level: level.level(), state: Box::new(Compress::new(level, false)) };
    let state = &mut state.get_or_insert_with(new).state;
    state.reset();
    out.extend_from_slice(&HEADER);
    let mut additional = (input.len() / 2).max(OUTPUT_GROWTH_BYTES_MIN);
    loop {
        out.reserve(additional);
        let consumed = state.total_in();
        let rest = input.get(consumed as usize..).unwrap_or_default();
        let before = out.len();
        let status = state.compress_vec(rest, out, FlushCompress::Finish).map_err(|_| INVALID_GZIP_ERROR)?;
        match status {
            Status::StreamEnd => break,
            _ if out.len() == before && state.total_in() == consumed => return Err(INVALID_GZIP_ERROR),
            _ => additional = (additional / 2).max(OUTPUT_GROWTH_BYTES_MIN),
        }
    }
    out.extend_from_slice(&crc32fast::hash(input).to_le_bytes());
    out.extend_from_slice(&(input.len() as u32).to_le_bytes()); // modulo 2^32: RFC 1952
    Ok(())
}
