//! Snappy in the framing of xerial's snappy-java: a 16-byte header followed by length-prefixed blocks. This is not
//! snappy's own framing format, and it has no checksums.

use super::{Compression, DecompressBuffer, Malformed};
use crate::types::resize_with_zeros;

/// The header of a snappy-java stream: the magic bytes, format version 1, and lowest compatible version 1.
const HEADER: [u8; 16] = *b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The first four bytes of the magic. In place of a block length, they mark the start of a concatenated stream.
const CONCATENATED_STREAM_MAGIC: [u8; 4] = [0x82, b'S', b'N', b'A'];
/// Uncompressed bytes per block, as in snappy-java.
const BLOCK_LEN: usize = 32 * 1024;
const BLOCK_LEN_MAX: i32 = 512 * 1024 * 1024;
/// Upper bound on a raw block's expansion ratio: the densest element encodes 64 bytes in 3.
const EXPANSION_RATIO_MAX: usize = 22;

const INVALID_SNAPPY_ERROR: Malformed = Malformed::BadCompression(Compression::Snappy);

pub(super) fn decompress(input: &[u8], out: &mut DecompressBuffer, limit: usize) -> Result<(), Malformed> {
    let limit_len = out.len().saturating_add(limit);
    let mut rest = match input.split_at_checked(HEADER.len()) {
        Some((header, blocks)) if header.starts_with(MAGIC) => blocks,
        _ => return decompress_block(input, out, limit_len, limit),
    };
    while !rest.is_empty() {
        let (len, tail) = rest.split_first_chunk::<4>().ok_or(INVALID_SNAPPY_ERROR)?;
        if *len == CONCATENATED_STREAM_MAGIC {
            rest = tail.get(HEADER.len() - len.len()..).ok_or(INVALID_SNAPPY_ERROR)?;
            continue;
        }
        let len = i32::from_be_bytes(*len);
        if !(0..=BLOCK_LEN_MAX).contains(&len) {
            return Err(INVALID_SNAPPY_ERROR);
        }
        let (block, tail) = tail.split_at_checked(len as usize).ok_or(INVALID_SNAPPY_ERROR)?;
        decompress_block(block, out, limit_len, limit)?;
        rest = tail;
    }
    Ok(())
}

fn decompress_block(block: &[u8], out: &mut DecompressBuffer, limit_len: usize, limit: usize) -> Result<(), Malformed> {
    let len = snap::raw::decompress_len(block).map_err(|_| INVALID_SNAPPY_ERROR)?;
    if block.len().saturating_mul(EXPANSION_RATIO_MAX) < len {
        return Err(INVALID_SNAPPY_ERROR);
    }
    if limit_len < out.len().saturating_add(len) {
        return Err(Malformed::TooLarge { limit });
    }
    match snap::raw::Decoder::new().decompress(block, out.spare_mut(len)) {
        Ok(written) if written == len => {
            out.advance(written);
            Ok(())
        }
        _ => Err(INVALID_SNAPPY_ERROR),
    }
}

pub(super) fn compress(encoder: &mut snap::raw::Encoder, input: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    out.extend_from_slice(&HEADER);
    for block in input.chunks(BLOCK_LEN) {
        let start = out.len() + 4;
        let mut len = [0; 4];
        out.extend_from_slice(&len);
        resize_with_zeros(out, start + snap::raw::max_compress_len(block.len()));
        let written =
            encoder.compress(block, out.get_mut(start..).unwrap_or_default()).map_err(|_| INVALID_SNAPPY_ERROR)?;
        out.truncate(start + written);
        // A 32 KiB block compresses to less than 64 KiB, so the length fits.
        len = (written as u32).to_be_bytes();
        if let Some(prefix) = out.get_mut(start - 4..start) {
            prefix.copy_from_slice(&len);
        }
    }
    Ok(())
}
