//! The subset of the LZ4 frame format that Kafka reads: version 1, independent blocks, and no dictionary. Like Kafka,
//! the decoder reads one frame and ignores what follows.

use std::io::Write;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use twox_hash::XxHash32;

use super::{Compression, DecompressBuffer, Malformed};

const INVALID_LZ4_ERROR: Malformed = Malformed::BadCompression(Compression::Lz4);
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// The required frame flags: version 01, independent blocks, and the reserved and dictionary bits clear.
const REQUIRED_FRAME_FLAGS: u8 = 0b0110_0000;
const REQUIRED_FRAME_FLAGS_MASK: u8 = 0b1110_0011;
const HAS_BLOCK_CHECKSUMS: u8 = 0x10;
const HAS_CONTENT_SIZE: u8 = 0x08;
const HAS_CONTENT_CHECKSUM: u8 = 0x04;
const UNCOMPRESSED_BLOCK_FLAG: u32 = 1 << 31;
/// Upper bound on a block's expansion ratio: each length byte encodes at most 255 bytes.
const EXPANSION_RATIO_MAX: usize = 255;

pub(super) fn decompress(input: &[u8], out: &mut DecompressBuffer, limit: usize) -> Result<(), Malformed> {
    let start = out.len();
    let (flags, block_max, mut rest) = parse_frame_header(input).ok_or(INVALID_LZ4_ERROR)?;
    loop {
        let word = u32::from_le_bytes(*take_four_bytes(&mut rest)?);
        if word == 0 {
            break;
        }
        let len = (word & !UNCOMPRESSED_BLOCK_FLAG) as usize;
        let (block, tail) = rest.split_at_checked(len).filter(|_| len <= block_max).ok_or(INVALID_LZ4_ERROR)?;
        rest = tail;
        if flags & HAS_BLOCK_CHECKSUMS != 0 && *take_four_bytes(&mut rest)? != XxHash32::oneshot(0, block).to_le_bytes()
        {
            return Err(INVALID_LZ4_ERROR);
        }
        decompress_block(block, word & UNCOMPRESSED_BLOCK_FLAG != 0, block_max, out, start, limit)?;
    }
    if flags & HAS_CONTENT_CHECKSUM != 0 {
        let content = out.as_slice().get(start..).unwrap_or_default();
        if *take_four_bytes(&mut rest)? != XxHash32::oneshot(0, content).to_le_bytes() {
            return Err(INVALID_LZ4_ERROR);
        }
    }
    Ok(())
}

fn take_four_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8; 4], Malformed> {
    let (word, tail) = rest.split_first_chunk().ok_or(INVALID_LZ4_ERROR)?;
    *rest = tail;
    Ok(word)
}

/// Parses the frame header. Returns the flags, the maximum block size, and the bytes after the header.
fn parse_frame_header(input: &[u8]) -> Option<(u8, usize, &[u8])> {
    let (&[flags, descriptor], _) = input.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let block_max = match descriptor {
        0x40 => 64 << 10,
        0x50 => 256 << 10,
        0x60 => 1 << 20,
        0x70 => 4 << 20,
        _ => return None,
    };
    // Skip the content size, which Kafka does not trust either.
    let content_size_len = if flags & HAS_CONTENT_SIZE == 0 { 0 } else { 8 };
    let (header, rest) = input.split_at_checked(6 + content_size_len)?;
    let (checksum, rest) = rest.split_first()?;
    let computed = XxHash32::oneshot(0, header.get(MAGIC.len()..)?).to_le_bytes()[1];
    (flags & REQUIRED_FRAME_FLAGS_MASK == REQUIRED_FRAME_FLAGS && *checksum == computed)
        .then_some((flags, block_max, rest))
}

/// Decompresses one block into `out`. `start` is where the batch's output starts in `out`.
fn decompress_block(
    block: &[u8],
    is_uncompressed: bool,
    block_max: usize,
    out: &mut DecompressBuffer,
    start: usize,
    limit: usize,
) -> Result<(), Malformed> {
    let len_max = limit - (out.len() - start); // the output so far never exceeds the limit
    if is_uncompressed {
        if len_max < block.len() {
            return Err(Malformed::TooLarge { limit });
        }
        out.spare_mut(block.len()).copy_from_slice(block);
        out.advance(block.len());
        return Ok(());
    }
    let possible = block.len().saturating_mul(EXPANSION_RATIO_MAX).min(block_max);
    match lz4_flex::block::decompress_into(block, out.spare_mut(possible.min(len_max))) {
        Ok(written) => {
            out.advance(written);
            Ok(())
        }
        Err(lz4_flex::block::DecompressError::OutputTooSmall { .. }) if len_max < possible => {
            Err(Malformed::TooLarge { limit })
        }
        Err(_) => Err(INVALID_LZ4_ERROR),
    }
}

/// A reusable LZ4 frame encoder.
pub(super) type FrameWriter = FrameEncoder<Vec<u8>>;

/// The bytes of an empty LZ4 frame, as Kafka's clients write it. They are hard-coded because a reused encoder cannot
/// produce an empty frame after its first frame.
const EMPTY_FRAME: [u8; 11] = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82, 0, 0, 0, 0];

pub(super) fn compress(state: &mut Option<FrameWriter>, input: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    if input.is_empty() {
        out.extend_from_slice(&EMPTY_FRAME);
        return Ok(());
    }
    let encoder = state.get_or_insert_with(|| {
        // Kafka cannot read linked blocks. The other settings match Kafka's own clients.
        let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
        FrameEncoder::with_frame_info(info, Vec::new())
    });
    std::mem::swap(encoder.get_mut(), out);
    // Without the flush, the encoder would add the content size to a frame of one block, which Kafka's clients do not.
    let written = encoder.write_all(input).and_then(|()| encoder.flush()).is_ok() && encoder.try_finish().is_ok();
    std::mem::swap(encoder.get_mut(), out);
    if !written {
        *state = None; // the encoder is stuck in the middle of a frame
        return Err(INVALID_LZ4_ERROR);
    }
    Ok(())
}
