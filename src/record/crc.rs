//! The checksum of record batches.

use crc_fast::{CrcAlgorithm, Digest};

/// Computes CRC-32C (Castagnoli, also called CRC-32/ISCSI). A batch's CRC covers everything from its attributes onward.
#[inline]
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Returns the CRC-32C of some earlier bytes, whose CRC-32C is `crc`, followed by `bytes`.
#[inline(always)]
pub(crate) fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(crc) = streams::append_short(crc, bytes) {
        return crc;
    }
    append_long(crc, bytes, 0)
}

/// Like [`crc32c`], for a reader that streams through memory. `following` holds the bytes that it reads next, which
/// directly follow `bytes`. They are prefetched while the checksum is computed.
#[inline(always)]
pub(crate) fn crc32c_prefetching(bytes: &[u8], following: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(crc) = streams::append_short(0, bytes) {
        return crc;
    }
    // The CPU ignores a prefetch of a page that is not mapped yet, so cause the next page fault early.
    std::hint::black_box(following.get(bytes.len()).copied());
    append_long(0, bytes, bytes.len() + following.len())
}

/// Continues a CRC-32C. The first `prefetchable_len` bytes from the start of `bytes` on may be prefetched.
#[inline(never)]
#[cfg_attr(not(target_arch = "x86_64"), allow(unused_variables, reason = "only x86-64 prefetches"))]
fn append_long(crc: u32, bytes: &[u8], prefetchable_len: usize) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(crc) = streams::append_long(crc, bytes, prefetchable_len) {
        return crc;
    }
    append_with_library(crc, bytes)
}

#[inline(never)] // it has a large stack frame
fn append_with_library(crc: u32, bytes: &[u8]) -> u32 {
    // The `crc_fast` crate returns a `u64` for every CRC width. A CRC-32C occupies the low 32 bits.
    if crc == 0 {
        return crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32; // faster than creating a digest
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

/// CRC-32C computed with the SSE4.2 `crc32` instruction. The input is split into three parts (streams) that are
/// processed in an interleaved loop, because the instruction takes three cycles but a new one can start every cycle.
///
/// The `crc_fast` crate interleaves only inputs of at least 256 bytes, and takes twice as long as this module for
/// inputs of up to a few kilobytes. That crate is faster on CPUs with 512-bit vectors. It is also faster for long
/// inputs, unless they come from main memory and this module prefetches them.
#[cfg(target_arch = "x86_64")]
mod streams {
    use std::arch::x86_64::{
        _MM_HINT_T0, _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64,
        _mm_cvtsi32_si128, _mm_cvtsi64_si128, _mm_cvtsi128_si64, _mm_prefetch, _mm_xor_si128,
    };

    /// Input lengths in bytes at which the `crc_fast` crate becomes faster than this module. Element 0 applies to CPUs
    /// with 512-bit vectors, and element 1 to other CPUs.
    const LIBRARY_CRC_INPUT_BYTES_MIN: [usize; 2] = [257, 32 << 10];

    /// Eight bytes, the input size of one CRC instruction.
    type Word = [u8; 8];

    /// Inputs below this many bytes are processed as one stream. That takes half as many instructions, and the CPU
    /// overlaps the short dependency chain with the work that follows.
    const INTERLEAVED_INPUT_BYTES_MIN: usize = 256;

    /// How many bytes ahead of the checksum to prefetch. The CPU's own prefetcher stops at the end of each page.
    const PREFETCH_DISTANCE: usize = 4096;

    /// Continues a CRC-32C, or returns `None` if the input is not short or the CPU lacks the instruction.
    #[inline(always)]
    pub(super) fn append_short(crc: u32, bytes: &[u8]) -> Option<u32> {
        if INTERLEAVED_INPUT_BYTES_MIN <= bytes.len() || !is_x86_feature_detected!("sse4.2") {
            return None;
        }
        // SAFETY: the function only requires the `sse4.2` CPU feature, which was detected above.
        #[expect(unsafe_code, reason = "twice as fast as the library for a batch of one record")]
        Some(!unsafe { single_stream_crc(!crc, bytes) })
    }

    /// Continues a CRC-32C, or returns `None` if the `crc_fast` crate is faster for this length or the CPU lacks the
    /// instructions.
    #[inline(always)]
    pub(super) fn append_long(crc: u32, bytes: &[u8], prefetchable_len: usize) -> Option<u32> {
        if !is_x86_feature_detected!("sse4.2") || !is_x86_feature_detected!("pclmulqdq") {
            return None;
        }
        let has_long_vectors = || is_x86_feature_detected!("avx512vl") && is_x86_feature_detected!("vpclmulqdq");
        if LIBRARY_CRC_INPUT_BYTES_MIN[0] <= bytes.len() && has_long_vectors()
            || LIBRARY_CRC_INPUT_BYTES_MIN[1] <= bytes.len() && prefetchable_len == 0
        {
            return None;
        }
        // SAFETY: the function only requires the `sse4.2` and `pclmulqdq` CPU features, which were detected above.
        #[expect(unsafe_code, reason = "twice as fast as the library for batches of a few records")]
        Some(!unsafe { interleaved_crc(!crc, bytes, prefetchable_len) })
    }

    /// Updates the CRC register `crc` with fewer than `INTERLEAVED_INPUT_BYTES_MIN` bytes. There is one unrolled step
    /// for each bit of the length.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn single_stream_crc(crc: u32, bytes: &[u8]) -> u32 {
        debug_assert!(bytes.len() < INTERLEAVED_INPUT_BYTES_MIN);
        let (crc, rest) = crc_of_prefix::<128>(crc, bytes);
        let (crc, rest) = crc_of_prefix::<64>(crc, rest);
        let (crc, rest) = crc_of_prefix::<32>(crc, rest);
        let (crc, rest) = crc_of_prefix::<16>(crc, rest);
        let (mut crc, mut rest) = crc_of_prefix::<8>(crc, rest);
        if let Some((four, after)) = rest.split_first_chunk() {
            (crc, rest) = (_mm_crc32_u32(crc, u32::from_le_bytes(*four)), after);
        }
        if let Some((two, after)) = rest.split_first_chunk() {
            (crc, rest) = (_mm_crc32_u16(crc, u16::from_le_bytes(*two)), after);
        }
        if let [one] = rest {
            crc = _mm_crc32_u8(crc, *one);
        }
        crc
    }

    /// Updates `crc` with the first `LEN` bytes, a multiple of 8, if there are that many. Returns the new CRC and the
    /// remaining bytes.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn crc_of_prefix<const LEN: usize>(crc: u32, bytes: &[u8]) -> (u32, &[u8]) {
        let Some((prefix, rest)) = bytes.split_first_chunk::<LEN>() else { return (crc, bytes) };
        let mut crc = u64::from(crc);
        for word in prefix.as_chunks().0 {
            crc = _mm_crc32_u64(crc, u64::from_le_bytes(*word));
        }
        (crc as u32, rest)
    }

    /// Updates the CRC register `crc` with `bytes`, and prefetches within the first `prefetchable_len` bytes.
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn interleaved_crc(crc: u32, bytes: &[u8], prefetchable_len: usize) -> u32 {
        let (mut crc, mut words) = (u64::from(crc), bytes.as_chunks().0);
        let end = size_of_val(words);
        while end - size_of_val(words) + PREFETCH_DISTANCE < prefetchable_len
            && let Some(next) = crc_of_three_interleaved_streams::<40, true>(crc, words)
        {
            (crc, words) = next;
        }
        while let Some(next) = match words.len() {
            0..25 => None,
            25..49 => crc_of_three_interleaved_streams::<8, false>(crc, words),
            49..121 => crc_of_three_interleaved_streams::<16, false>(crc, words),
            121.. => crc_of_three_interleaved_streams::<40, false>(crc, words),
        } {
            (crc, words) = next;
        }
        single_stream_crc(crc as u32, bytes.get(end - size_of_val(words)..).unwrap_or_default())
    }

    /// Updates `crc` with the first `3 * LEN + 1` elements of `words`. Three runs of `LEN` words are checksummed in one
    /// interleaved loop, and their CRCs are combined while the last word is processed. Returns the new CRC and the
    /// remaining words, or `None` if `words` is too short. `LEN` is a multiple of 8.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn crc_of_three_interleaved_streams<const LEN: usize, const PREFETCHES: bool>(
        crc: u64,
        words: &[Word],
    ) -> Option<(u64, &[Word])> {
        const { assert!(LEN.is_multiple_of(8)) };
        let mut ahead = words.as_ptr().cast::<u8>().wrapping_add(PREFETCH_DISTANCE);
        let (first, words) = words.split_first_chunk::<LEN>()?;
        let (second, words) = words.split_first_chunk::<LEN>()?;
        let (third, words) = words.split_first_chunk::<LEN>()?;
        let (last, words) = words.split_first()?;
        let mut crcs = [crc, 0, 0];
        let lines = first.as_chunks::<8>().0.iter().zip(second.as_chunks::<8>().0).zip(third.as_chunks::<8>().0);
        for ((first, second), third) in lines {
            for _ in 0..if PREFETCHES { 3 } else { 0 } {
                // SAFETY: a prefetch has no effect that the program can observe and is valid for any address.
                #[allow(unsafe_code, unused_unsafe, reason = "older versions of Rust declare the intrinsic unsafe")]
                unsafe {
                    _mm_prefetch::<_MM_HINT_T0>(ahead.cast());
                }
                ahead = ahead.wrapping_add(8 * size_of::<Word>());
            }
            for ((first, second), third) in first.iter().zip(second).zip(third) {
                crcs[0] = _mm_crc32_u64(crcs[0], u64::from_le_bytes(*first));
                crcs[1] = _mm_crc32_u64(crcs[1], u64::from_le_bytes(*second));
                crcs[2] = _mm_crc32_u64(crcs[2], u64::from_le_bytes(*third));
            }
        }
        let times = |crc: u64, power: u32| {
            _mm_clmulepi64_si128(_mm_cvtsi64_si128(crc as i64), _mm_cvtsi32_si128(power as i32), 0)
        };
        let first = times(crcs[0], const { crc_shift_multiplier(2 * LEN + 1) });
        let second = times(crcs[1], const { crc_shift_multiplier(LEN + 1) });
        // Combine the three partial CRCs. `first` and `second` are 64-bit products that still need to be reduced to 32
        // bits. XOR them into the last input word, so that the final CRC instruction does that reduction.
        let before = _mm_cvtsi128_si64(_mm_xor_si128(first, second)) as u64;
        Some((_mm_crc32_u64(crcs[2], u64::from_le_bytes(*last) ^ before), words))
    }

    /// Returns the constant by which a CRC is multiplied to simulate appending `words` 8-byte words of zeros to its
    /// input. The constant is x^(64 * words - 33) modulo the CRC polynomial, in bit-reflected form.
    const fn crc_shift_multiplier(words: usize) -> u32 {
        const POLYNOMIAL: u32 = 0x82f6_3b78;
        let (mut power, mut left) = (1 << 31, 64 * words - 33);
        while 0 < left {
            power = if power & 1 == 1 { power >> 1 ^ POLYNOMIAL } else { power >> 1 };
            left -= 1;
        }
        power
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_matches_castagnoli_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(b""), 0);
    }

    #[test]
    fn appended_crc_equals_crc_of_concatenated_input() {
        let bytes: Vec<_> = (0..40_000_u32).map(|number| (number.wrapping_mul(0x9e37_79b9) >> 13) as u8).collect();
        for split in [0, 1, 255, 256, 5000, 39_000, 39_900, 40_000] {
            let (first, second) = bytes.split_at(split);
            assert_eq!(crc32c_append(crc32c(first), second), crc32c(&bytes), "split at {split}");
            assert_eq!(append_with_library(crc32c(first), second), crc32c(&bytes), "split at {split}");
        }
    }

    #[test]
    fn crc_matches_crc_fast_crate_for_many_input_lengths() {
        let bytes: Vec<_> = (0..40_000_u32).map(|number| (number.wrapping_mul(0x9e37_79b9) >> 13) as u8).collect();
        for len in (0..2200).chain([4096, 9999, 32_767, 32_768, 39_990]) {
            let bytes = &bytes[len % 9..][..len];
            assert_eq!(crc32c(bytes), crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32, "{len} bytes");
            for following in [&[][..], &[0; 5000]] {
                assert_eq!(crc32c_prefetching(bytes, following), crc32c(bytes), "{len} bytes");
            }
        }
    }
}
