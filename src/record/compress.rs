//! The compression codecs, in the framing that Kafka uses. Each is enabled by the cargo feature of the same name.
//!
//! All records of a batch form one compressed stream. Decompression is bounded: a length declared in the input is
//! allocated only if it fits the caller's limit and is possible for an input of that size.

use std::io::Read;

use super::header::Compression;
use super::malformed::Malformed;
use crate::types::resize_with_zeros;

mod deflater;
#[cfg(feature = "gzip")]
mod gzip;
#[cfg(feature = "lz4")]
mod lz4;
#[cfg(feature = "snappy")]
mod xerial;
#[cfg(feature = "zstd")]
mod zstandard;

pub(super) use deflater::compress;

/// A reusable buffer for decompressed bytes.
#[derive(Default)]
pub(crate) struct DecompressBuffer {
    /// Bytes after `len` are stale and will be overwritten. They are kept, because zeroing the buffer for every batch
    /// would cost as much as some codecs do.
    bytes: Vec<u8>,
    len: usize,
}

impl DecompressBuffer {
    /// Returns the decompressed bytes.
    pub(crate) fn as_slice(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }

    /// Returns the number of decompressed bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the allocated memory in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Discards the content but keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }

    /// Appends `bytes`.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes.truncate(self.len);
        self.bytes.extend_from_slice(bytes);
        self.len = self.bytes.len();
    }

    /// Discards everything after the first `len` bytes.
    pub(super) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Returns `wanted` bytes of writable space after the content, or `None` if the allocation fails.
    pub(super) fn try_spare_mut(&mut self, wanted: usize) -> Option<&mut [u8]> {
        let end = self.len.checked_add(wanted)?;
        self.bytes.try_reserve(end.saturating_sub(self.bytes.len())).ok()?;
        if self.bytes.len() < end {
            resize_with_zeros(&mut self.bytes, end);
        }
        self.bytes.get_mut(self.len..end)
    }

    /// Returns `wanted` bytes of writable space after the content, growing the buffer if necessary.
    #[cfg(any(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd"))]
    fn spare_mut(&mut self, wanted: usize) -> &mut [u8] {
        let end = self.len.saturating_add(wanted);
        if self.bytes.len() < end {
            resize_with_zeros(&mut self.bytes, end);
        }
        self.bytes.get_mut(self.len..end).unwrap_or_default()
    }

    /// Returns how much writable space is available without growing the buffer.
    #[cfg(any(feature = "gzip", feature = "zstd"))]
    fn spare_len(&self) -> usize {
        self.bytes.len() - self.len
    }

    /// Extends the content by `written` bytes that were written into the spare space.
    pub(super) fn advance(&mut self, written: usize) {
        self.len = self.len.saturating_add(written).min(self.bytes.len());
    }
}

/// Decompresses batches, reusing its output buffer and the codecs' state from batch to batch.
#[derive(Default)]
pub(crate) struct Decompressor {
    /// The decompressed bytes.
    pub(crate) out: DecompressBuffer,
    #[cfg(feature = "gzip")]
    gzip: Option<Box<flate2::Decompress>>,
    #[cfg(feature = "zstd")]
    zstd: Option<zstd::zstd_safe::DCtx<'static>>,
}

impl Decompressor {
    /// Decompresses `input` and appends at most `limit` bytes to the output. On error, the output is unchanged.
    ///
    /// # Errors
    ///
    /// `BadCompression` if the input is invalid, `TooLarge` if it decompresses to more than `limit` bytes, and
    /// `UnsupportedCompression` if this build lacks the codec.
    #[cfg_attr(
        not(any(feature = "gzip", feature = "lz4", feature = "snappy", feature = "zstd")),
        expect(unused_variables, reason = "this build has no codec")
    )]
    pub(crate) fn decompress(&mut self, compression: Compression, input: &[u8], limit: usize) -> Result<(), Malformed> {
        let before = self.out.len;
        let result = match compression {
            Compression::None => return Err(Malformed::BadCompression(compression)), // nothing to decompress
            // Reject empty input. No compressor produces it, but some decoders would accept it as an empty stream.
            _ if compression.is_supported() && input.is_empty() => Err(Malformed::BadCompression(compression)),
            #[cfg(feature = "gzip")]
            Compression::Gzip => gzip::decompress(&mut self.gzip, input, &mut self.out, limit),
            #[cfg(feature = "snappy")]
            Compression::Snappy => xerial::decompress(input, &mut self.out, limit),
            #[cfg(feature = "lz4")]
            Compression::Lz4 => lz4::decompress(input, &mut self.out, limit),
            #[cfg(feature = "zstd")]
            Compression::Zstd => zstandard::decompress(&mut self.zstd, input, &mut self.out, limit),
            #[cfg(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")))]
            other => Err(Malformed::UnsupportedCompression(other.id())),
        };
        if result.is_err() {
            self.out.len = before;
        }
        result
    }
}

/// Returns a streaming decompressor for `input`.
///
/// # Errors
///
/// The same as for [`Decompressor::decompress`]. Corruption later in the stream is reported by the returned reader.
#[cfg_attr(
    not(any(feature = "gzip", feature = "lz4", feature = "snappy", feature = "zstd")),
    expect(unused_variables, reason = "this build has no codec")
)]
pub(super) fn reader<'a>(compression: Compression, input: &'a [u8]) -> Result<Box<dyn Read + Send + 'a>, Malformed> {
    match compression {
        Compression::None => Err(Malformed::BadCompression(compression)), // nothing to decompress
        #[cfg(feature = "gzip")]
        Compression::Gzip => Ok(Box::new(flate2::bufread::MultiGzDecoder::new(input))),
        #[cfg(feature = "snappy")]
        Compression::Snappy => {
            // Snappy expands data at most 22-fold, so the input size bounds the output.
            let mut out = DecompressBuffer::default();
            xerial::decompress(input, &mut out, usize::MAX)?;
            out.bytes.truncate(out.len);
            Ok(Box::new(std::io::Cursor::new(out.bytes)))
        }
        #[cfg(feature = "lz4")]
        Compression::Lz4 => Ok(Box::new(lz4_flex::frame::FrameDecoder::new(input))),
        #[cfg(feature = "zstd")]
        Compression::Zstd => match zstd::stream::read::Decoder::with_buffer(input) {
            Ok(decoder) => Ok(Box::new(decoder)),
            Err(_) => Err(Malformed::BadCompression(compression)),
        },
        #[cfg(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")))]
        other => Err(Malformed::UnsupportedCompression(other.id())),
    }
}

/// Decompresses `input` with a fresh decompressor and appends the result to `out`.
#[cfg(test)]
pub(super) fn decompress(
    compression: Compression,
    input: &[u8],
    out: &mut Vec<u8>,
    limit: usize,
) -> Result<(), Malformed> {
    let mut decompressor = Decompressor::default();
    let result = decompressor.decompress(compression, input, limit);
    if result.is_err() {
        assert_eq!(decompressor.out.len(), 0, "a failed decompression should leave no output");
    }
    out.extend_from_slice(decompressor.out.as_slice());
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODECS: [Compression; 4] = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    fn compressed(compression: Compression, input: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        compress(compression, None, input, &mut out).unwrap();
        out
    }

    fn decompressed(compression: Compression, input: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut out = Vec::new();
        decompress(compression, input, &mut out, 1 << 20)?;
        Ok(out)
    }

    fn bad(compression: Compression) -> Result<Vec<u8>, Malformed> {
        Err(Malformed::BadCompression(compression))
    }

    /// Returns pseudo-random bytes that no codec can compress much.
    fn noise(len: usize) -> Vec<u8> {
        let mut state = 1_u32;
        let mut next = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        };
        (0..len).map(|_| next()).collect()
    }

    #[test]
    fn data_near_codec_block_size_round_trips() {
        for compression in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            for len in [0, 1, 100, 32_767, 32_768, 32_769, 65_536, 65_537, 200_000] {
                for text in [vec![b'a'; len], noise(len)] {
                    assert_eq!(decompressed(compression, &compressed(compression, &text)), Ok(text));
                }
            }
        }
    }

    #[test]
    fn out_of_range_levels_are_clamped() {
        for compression in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            for level in [i32::MIN, -1, 0, 1, 9, 22, i32::MAX] {
                let mut out = Vec::new();
                compress(compression, Some(level), b"text text text", &mut out).unwrap();
                assert_eq!(decompressed(compression, &out).unwrap(), b"text text text");
            }
        }
    }

    #[test]
    fn codec_missing_from_build_is_reported_as_unsupported() {
        for compression in CODECS.into_iter().filter(|codec| !codec.is_supported()) {
            let expected = Err(Malformed::UnsupportedCompression(compression.id()));
            assert_eq!(decompress(compression, b"", &mut Vec::new(), 1), expected);
            assert_eq!(compress(compression, None, b"x", &mut Vec::new()), expected);
        }
    }

    #[test]
    fn decompression_bomb_stops_at_the_limit() {
        for compression in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            let bomb = compressed(compression, &vec![0; 4 << 20]);
            let mut decompressor = Decompressor::default();
            decompressor.decompress(compression, &compressed(compression, b"before"), 6).unwrap();
            let result = decompressor.decompress(compression, &bomb, 10_000);
            assert_eq!(result, Err(Malformed::TooLarge { limit: 10_000 }));
            assert_eq!(decompressor.out.as_slice(), b"before");
            assert!(decompressor.out.capacity() < 1 << 20, "{compression} took {} bytes", decompressor.out.capacity());
            let result = decompressor.decompress(compression, &bomb, (4 << 20) - 1);
            assert_eq!(result, Err(Malformed::TooLarge { limit: (4 << 20) - 1 }));
            assert_eq!(decompressor.decompress(compression, &bomb, 4 << 20), Ok(()), "the limit itself is allowed");
            assert_eq!(decompressor.out.len(), 6 + (4 << 20));
        }
    }

    #[test]
    fn reused_decompressor_exposes_no_stale_output() {
        for compression in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            let mut decompressor = Decompressor::default();
            for text in [noise(100_000), vec![b'a'; 50], noise(70_000), Vec::new(), vec![0; 90_000]] {
                decompressor.out.clear();
                assert_eq!(decompressor.decompress(compression, &compressed(compression, &text), 1 << 20), Ok(()));
                assert_eq!(decompressor.out.as_slice(), text);
                assert!(decompressor.decompress(compression, b"not a stream of any of them", 1 << 20).is_err());
                assert_eq!(decompressor.out.as_slice(), text);
            }
        }
    }

    #[test]
    fn empty_or_truncated_streams_are_rejected() {
        for compression in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            assert_eq!(decompressed(compression, b""), bad(compression));
            let whole = compressed(compression, b"some text, some text");
            for len in 0..whole.len() {
                // The 16-byte xerial header alone is a valid stream without blocks.
                if (compression, len) != (Compression::Snappy, 16) {
                    assert_eq!(decompressed(compression, &whole[..len]), bad(compression), "{len} bytes");
                }
            }
        }
    }

    #[test]
    fn gzip_and_zstd_accept_concatenated_streams() {
        for compression in [Compression::Gzip, Compression::Zstd].into_iter().filter(|codec| codec.is_supported()) {
            let both = [compressed(compression, b"one "), compressed(compression, b"two")].concat();
            assert_eq!(decompressed(compression, &both).unwrap(), b"one two");
        }
    }

    #[cfg(feature = "snappy")]
    mod snappy {
        use super::*;

        const HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";

        fn raw(text: &[u8]) -> Vec<u8> {
            snap::raw::Encoder::new().compress_vec(text).unwrap()
        }

        #[test]
        fn snappy_blocks_hold_32_kib() {
            let stream = compressed(Compression::Snappy, &noise(40_000));
            assert_eq!(stream[..16], HEADER[..]);
            let first = i32::from_be_bytes(*stream[16..].first_chunk().unwrap()) as usize;
            assert_eq!(snap::raw::decompress_len(&stream[20..20 + first]).unwrap(), 32_768);
            assert_eq!(snap::raw::decompress_len(&stream[24 + first..]).unwrap(), 40_000 - 32_768);
        }

        #[test]
        fn snappy_without_xerial_header_is_read_as_raw_block() {
            assert_eq!(decompressed(Compression::Snappy, &raw(b"abc")).unwrap(), b"abc");
            assert_eq!(decompressed(Compression::Snappy, &raw(&[b'x'; 5000])).unwrap(), [b'x'; 5000]);
            assert_eq!(decompressed(Compression::Snappy, &HEADER[..15]), bad(Compression::Snappy));
        }

        #[test]
        fn snappy_accepts_concatenated_streams() {
            let both = [compressed(Compression::Snappy, b"one "), compressed(Compression::Snappy, b"two")].concat();
            assert_eq!(decompressed(Compression::Snappy, &both).unwrap(), b"one two");
            let cut = &both[..both.len() - raw(b"two").len() - 4 - 1];
            assert_eq!(decompressed(Compression::Snappy, cut), bad(Compression::Snappy));
        }

        #[test]
        fn invalid_snappy_block_lengths_are_rejected() {
            for len in [-1, i32::MIN, 512 * 1024 * 1024 + 1, 100] {
                let stream = [&HEADER[..], &i32::to_be_bytes(len), &raw(b"abc")].concat();
                assert_eq!(decompressed(Compression::Snappy, &stream), bad(Compression::Snappy), "{len}");
            }
        }

        #[test]
        fn oversized_snappy_length_is_rejected_without_allocating() {
            // This block declares 2^32 - 1 bytes, but contains a one-byte literal.
            let block = [0xff, 0xff, 0xff, 0xff, 0x0f, 0x00, b'a'];
            let mut out = Vec::new();
            let result = decompress(Compression::Snappy, &block, &mut out, usize::MAX);
            assert_eq!((result, out.capacity()), (Err(Malformed::BadCompression(Compression::Snappy)), 0));
        }
    }

    #[cfg(feature = "lz4")]
    mod lz4 {
        use std::io::Write;

        use super::*;
        use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

        fn frame(info: FrameInfo, text: &[u8]) -> Vec<u8> {
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(text).unwrap();
            encoder.finish().unwrap()
        }

        #[test]
        fn lz4_frame_header_matches_kafka_clients() {
            for text in [&b"x"[..], &noise(100_000)] {
                let stream = compressed(Compression::Lz4, text);
                assert_eq!(stream[..7], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82]);
                assert_eq!(stream[stream.len() - 4..], [0; 4]);
            }
        }

        #[test]
        fn lz4_checksums_and_content_size_are_accepted() {
            let text = noise(300_000);
            let info = FrameInfo::new()
                .block_mode(BlockMode::Independent)
                .block_size(BlockSize::Max256KB)
                .block_checksums(true)
                .content_checksum(true)
                .content_size(Some(300_000));
            assert_eq!(decompressed(Compression::Lz4, &frame(info, &text)), Ok(text));
        }

        #[test]
        fn bytes_after_first_lz4_frame_are_ignored() {
            let stream = [compressed(Compression::Lz4, b"one"), compressed(Compression::Lz4, b"two")].concat();
            assert_eq!(decompressed(Compression::Lz4, &stream).unwrap(), b"one");
        }

        #[test]
        fn linked_lz4_blocks_are_rejected() {
            let info = FrameInfo::new().block_mode(BlockMode::Linked).block_size(BlockSize::Max64KB);
            assert_eq!(decompressed(Compression::Lz4, &frame(info, &noise(70_000))), bad(Compression::Lz4));
        }

        #[test]
        fn any_flipped_bit_in_lz4_header_is_rejected() {
            let stream = compressed(Compression::Lz4, b"some text");
            for bit in 0..7 * 8 {
                let mut damaged = stream.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decompressed(Compression::Lz4, &damaged), bad(Compression::Lz4), "bit {bit}");
            }
        }
    }

    #[cfg(feature = "gzip")]
    #[test]
    fn optional_gzip_header_fields_are_parsed_and_checksummed() {
        let plain = compressed(Compression::Gzip, b"text");
        let body = &plain[10..];
        // The flags select a header CRC, an extra field, a file name and a comment.
        let mut header = b"\x1f\x8b\x08\x1e\0\0\0\0\0\x03\x02\0xxname\0comment\0".to_vec();
        header.extend((crc32fast::hash(&header) as u16).to_le_bytes());
        let stream = [&header, body].concat();
        assert_eq!(decompressed(Compression::Gzip, &stream).unwrap(), b"text");
        for position in 0..header.len() {
            let mut damaged = stream.clone();
            damaged[position] ^= 0x80;
            assert_eq!(decompressed(Compression::Gzip, &damaged), bad(Compression::Gzip), "byte {position}");
        }
        for position in plain.len() - 8..plain.len() {
            let mut damaged = plain.clone();
            damaged[position] ^= 1;
            assert_eq!(
                decompressed(Compression::Gzip, &damaged),
                bad(Compression::Gzip),
                "byte {position} of the trailer"
            );
        }
    }

    #[cfg(feature = "zstd")]
    mod zstandard {
        use super::*;

        const MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();

        /// A final raw block that holds one byte.
        const BLOCK: [u8; 4] = [0x09, 0, 0, b'a'];

        fn decompress_zstd(stream: &[u8]) -> (Result<(), Malformed>, usize) {
            let mut decompressor = Decompressor::default();
            (decompressor.decompress(Compression::Zstd, stream, usize::MAX), decompressor.out.capacity())
        }

        #[test]
        fn content_size_declared_by_zstd_frame_is_not_preallocated() {
            for size in [2, 1 << 40, u64::MAX >> 1] {
                let stream = [&MAGIC[..], &[0xe0], &size.to_le_bytes(), &BLOCK].concat();
                let (result, capacity) = decompress_zstd(&stream);
                assert_eq!(result, Err(Malformed::BadCompression(Compression::Zstd)), "{size} bytes");
                assert!(capacity <= 64, "{capacity}");
            }
            assert_eq!(decompress_zstd(&[&MAGIC[..], &[0xe0], &1_u64.to_le_bytes(), &BLOCK].concat()).0, Ok(()));
        }

        #[test]
        fn window_size_declared_by_zstd_frame_is_not_preallocated() {
            for exponent in [0, 17, 21, 31] {
                let stream = [&MAGIC[..], &[0x00, exponent << 3], &BLOCK].concat();
                let (result, capacity) = decompress_zstd(&stream);
                let bad = Err(Malformed::BadCompression(Compression::Zstd));
                assert_eq!(result, if exponent == 31 { bad } else { Ok(()) }, "2^{} bytes", 10 + exponent);
                assert!(capacity <= 64, "{capacity}");
            }
        }

        #[test]
        fn skippable_zstd_frames_are_skipped() {
            let skipped = [&0x184d_2a53_u32.to_le_bytes()[..], &3_u32.to_le_bytes(), b"xyz"].concat();
            let stream = [&skipped[..], &compressed(Compression::Zstd, b"text"), &skipped].concat();
            assert_eq!(decompressed(Compression::Zstd, &stream).unwrap(), b"text");
        }
    }
}
