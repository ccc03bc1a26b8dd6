//! Compression, with the codecs' state reused from batch to batch.

#[cfg(feature = "gzip")]
use super::gzip;
#[cfg(feature = "lz4")]
use super::lz4;
#[cfg(feature = "snappy")]
use super::xerial;
#[cfg(feature = "zstd")]
use super::zstandard;
use super::{Compression, Malformed};
use crate::sync::native::Mutex;

/// The state of each compression codec, created on first use. Creating one allocates up to a megabyte, which costs more
/// than compressing a small batch.
#[derive(Default)]
pub(super) struct Compressor {
    #[cfg(feature = "gzip")]
    gzip: Option<gzip::GzipCompressor>,
    #[cfg(feature = "snappy")]
    snappy: Option<Box<snap::raw::Encoder>>,
    #[cfg(feature = "lz4")]
    lz4: Option<lz4::FrameWriter>,
    #[cfg(feature = "zstd")]
    zstd: Option<zstd::zstd_safe::CCtx<'static>>,
}

impl Compressor {
    /// Compresses `input` and appends it to `out`. `level` is clamped to the codec's range, and `None` selects its
    /// default. Snappy has no levels, and lz4 always uses its fast compressor.
    ///
    /// # Errors
    ///
    /// `UnsupportedCompression` if this build lacks the codec, and `BadCompression` if the codec fails unexpectedly.
    /// The content of `out` is then unspecified.
    #[cfg_attr(
        not(any(feature = "gzip", feature = "zstd")),
        expect(unused_variables, reason = "the codecs in this build have no levels")
    )]
    pub(super) fn compress(
        &mut self,
        compression: Compression,
        level: Option<i32>,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        match compression {
            Compression::None => {
                out.extend_from_slice(input);
                Ok(())
            }
            #[cfg(feature = "gzip")]
            Compression::Gzip => gzip::compress(&mut self.gzip, level, input, out),
            #[cfg(feature = "snappy")]
            Compression::Snappy => {
                xerial::compress(self.snappy.get_or_insert_with(|| Box::new(snap::raw::Encoder::new())), input, out)
            }
            #[cfg(feature = "lz4")]
            Compression::Lz4 => lz4::compress(&mut self.lz4, input, out),
            #[cfg(feature = "zstd")]
            Compression::Zstd => zstandard::compress(&mut self.zstd, level, input, out),
            #[cfg(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")))]
            other => Err(Malformed::UnsupportedCompression(other.id())),
        }
    }
}

/// Maximum number of pooled compressors: roughly the number of threads that compress concurrently.
const POOL_LEN_MAX: usize = 8;

static POOL: Mutex<Vec<Compressor>> = Mutex::new(Vec::new());

/// Like [`Compressor::compress`], but uses a compressor from a global pool. Once the pool has one per concurrent thread,
/// only `out` is allocated.
pub(in super::super) fn compress(
    compression: Compression,
    level: Option<i32>,
    input: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let spare = POOL.lock().pop();
    let mut compressor = spare.unwrap_or_default();
    let result = compressor.compress(compression, level, input, out);
    let mut spare = POOL.lock();
    if spare.len() < POOL_LEN_MAX {
        spare.push(compressor);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::super::decompress;
    use super::*;

    const CODECS: [Compression; 4] = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    fn supported() -> impl Iterator<Item = Compression> {
        CODECS.into_iter().filter(|codec| codec.is_supported())
    }

    /// Returns compressible text that differs for each `seed`.
    fn text(seed: usize, len: usize) -> Vec<u8> {
        (0..len).map(|at| b"abcdefghijklmnop"[(at * seed / 7 + at / 100) % 16]).collect()
    }

    #[test]
    fn reused_compressor_produces_same_output_as_a_new_one() {
        let mut used = Compressor::default();
        for (seed, len) in [(1, 100_000), (2, 10), (3, 0), (4, 70_000), (5, 0), (6, 65_536), (7, 1)] {
            for (compression, level) in
                supported().flat_map(|codec| [None, Some(1), Some(9)].map(|level| (codec, level)))
            {
                let input = text(seed, len);
                let (mut out, mut expected) = (b"before".to_vec(), b"before".to_vec());
                used.compress(compression, level, &input, &mut out).unwrap();
                Compressor::default().compress(compression, level, &input, &mut expected).unwrap();
                assert_eq!(out, expected, "{compression} {level:?} {len}");
                let mut back = Vec::new();
                decompress(compression, &out[6..], &mut back, len).unwrap();
                assert_eq!(back, input);
            }
        }
    }

    #[test]
    fn higher_level_compresses_better() {
        // Use words in a pseudo-random order, so that matches are far apart.
        let mut state = 1_u32;
        let words: Vec<u8> = (0..20_000)
            .flat_map(|_| {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                format!("word{} ", state >> 23).into_bytes()
            })
            .collect();
        for (compression, low, high) in [(Compression::Gzip, 1, 9), (Compression::Zstd, -50, 19)] {
            if !compression.is_supported() {
                continue;
            }
            let len = |level| {
                let mut out = Vec::new();
                compress(compression, Some(level), &words, &mut out).unwrap();
                out.len()
            };
            assert!(len(high) < len(low), "{compression}: {} and {}", len(low), len(high));
        }
    }
}
