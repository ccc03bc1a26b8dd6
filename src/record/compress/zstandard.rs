//! Zstandard, as a sequence of RFC 8878 frames that are decoded directly into the output buffer. The streaming decoder
//! would allocate the window that a frame declares, which can be up to 128 MiB.

use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode;
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

use super::{Compression, DecompressBuffer, Malformed};
use crate::types::resize_with_zeros;

const INVALID_ZSTD_ERROR: Malformed = Malformed::BadCompression(Compression::Zstd);
const MAGIC: u32 = 0xfd2f_b528;
const SKIPPABLE_FRAME_MAGIC: u32 = 0x184d_2a50; // and the next 15 values
const BLOCK_BYTES_MAX: usize = 128 << 10;
/// A compression context that uses more bytes than this is not reused. The highest levels need hundreds of megabytes
/// for large batches.
const REUSED_CONTEXT_BYTES_MAX: usize = 16 << 20;

pub(super) fn decompress(
    state: &mut Option<DCtx<'static>>,
    input: &[u8],
    out: &mut DecompressBuffer,
    limit: usize,
) -> Result<(), Malformed> {
    let possible = decompressed_size_bound(input).ok_or(INVALID_ZSTD_ERROR)?;
    let state = match state {
        Some(state) => state,
        None => state.insert(DCtx::try_create().ok_or(INVALID_ZSTD_ERROR)?),
    };
    // The content size in a frame is optional and untrusted, so start with an estimate and grow it.
    let mut wanted = input.len().saturating_mul(4);
    loop {
        let output_len = wanted.max(out.spare_len()).min(possible).min(limit);
        match state.decompress(out.spare_mut(output_len), input) {
            Ok(written) => {
                out.advance(written);
                return Ok(());
            }
            Err(code) if code != output_too_small_error_code() || output_len == possible => {
                return Err(INVALID_ZSTD_ERROR);
            }
            Err(_) if output_len == limit => return Err(Malformed::TooLarge { limit }),
            Err(_) => wanted = output_len.saturating_mul(4),
        }
    }
}

/// Compresses `input` into one frame without a content size, as Kafka's clients do. The codec still knows the size, so
/// the window and the decoder's memory are no larger than the batch.
pub(super) fn compress(
    state: &mut Option<CCtx<'static>>,
    level: Option<i32>,
    input: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let range = zstd::compression_level_range();
    let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).clamp(*range.start(), *range.end());
    let context = match state {
        Some(context) => context,
        None => state.insert(CCtx::try_create().ok_or(INVALID_ZSTD_ERROR)?),
    };
    context.set_parameter(CParameter::CompressionLevel(level)).map_err(|_| INVALID_ZSTD_ERROR)?;
    context.set_parameter(CParameter::ContentSizeFlag(false)).map_err(|_| INVALID_ZSTD_ERROR)?;
    let start = out.len();
    resize_with_zeros(out, start + compress_bound(input.len()));
    let written = context.compress2(out.get_mut(start..).unwrap_or_default(), input);
    if REUSED_CONTEXT_BYTES_MAX < context.sizeof() || written.is_err() {
        *state = None;
    }
    out.truncate(start + written.map_err(|_| INVALID_ZSTD_ERROR)?);
    Ok(())
}

fn output_too_small_error_code() -> usize {
    (ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall as usize).wrapping_neg()
}

/// Returns an upper bound on the decompressed size of `input`, computed from its block headers. Returns `None` unless
/// `input` consists of complete frames.
fn decompressed_size_bound(mut input: &[u8]) -> Option<usize> {
    let mut bound = 0_usize;
    while !input.is_empty() {
        match read_little_endian(&mut input, 4)? {
            MAGIC => bound = bound.saturating_add(frame_decompressed_size_bound(&mut input)?),
            magic if magic & !0x0f == SKIPPABLE_FRAME_MAGIC => {
                let len = read_little_endian(&mut input, 4)?;
                input.split_off(..len as usize)?;
            }
            _ => return None,
        }
    }
    Some(bound)
}

fn frame_decompressed_size_bound(rest: &mut &[u8]) -> Option<usize> {
    let descriptor = read_little_endian(rest, 1)?;
    let is_single_segment = descriptor & 0x20 != 0;
    let window_len = usize::from(!is_single_segment);
    let dictionary_id_len = (1_usize << (descriptor & 3)) >> 1;
    let content_size_len = match descriptor >> 6 {
        0 => usize::from(is_single_segment),
        power => 1 << power,
    };
    rest.split_off(..window_len + dictionary_id_len + content_size_len)?;
    let mut bound = 0_usize;
    loop {
        let block = read_little_endian(rest, 3)?;
        let len = (block >> 3) as usize;
        let (stored, possible) = match block >> 1 & 3 {
            0 => (len, len),
            1 => (1, len), // a run of one repeated byte
            2 => (len, BLOCK_BYTES_MAX),
            _ => return None,
        };
        rest.split_off(..stored)?;
        bound = bound.saturating_add(possible.min(BLOCK_BYTES_MAX));
        if block & 1 != 0 {
            break;
        }
    }
    let has_checksum = descriptor & 0x04 != 0;
    if has_checksum {
        rest.split_off(..4)?;
    }
    Some(bound)
}

/// Reads a little-endian number of up to four bytes.
fn read_little_endian(rest: &mut &[u8], len: usize) -> Option<u32> {
    let bytes = rest.split_off(..len)?;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte)))
}
