//! The checksum of record batches.

use crc_fast::CrcAlgorithm;

/// Computes CRC-32C (Castagnoli, also called CRC-32/ISCSI). A batch's CRC covers everything from its attributes onward.
#[inline]
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(crc) = streams::crc32c(bytes) {
        return crc;
    }
    // The `crc_fast` crate returns a `u64` for every CRC width. A CRC-32C occupies the low 32 bits.
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// CRC-32C computed with the SSE4.2 `crc32` instruction. The input is split into three parts (streams) that are
/// processed in an interleaved loop, because the instruction takes three cycles but a new one can start every cycle.
///
/// The `crc_fast` crate interleaves only inputs of at least 256 bytes, and takes twice as long as this module for
/// inputs of up to a few kilobytes. That crate is faster on CPUs with 512-bit vectors. It is also faster for long
/// inputs, where it keeps more memory loads in flight.
#[cfg(target_arch = "x86_64")]
mod streams {
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi32_si128,
        _mm_cvtsi64_si128, _mm_cvtsi128_si64, _mm_xor_si128,
    };

    /// Input lengths in bytes at which the `crc_fast` crate becomes faster than this module. Element 0 applies to CPUs
    /// with 512-bit vectors, and element 1 to other CPUs.
    const LIBRARY_CRC_INPUT_BYTES_MIN: [usize; 2] = [257, 32 << 10];

    /// Eight bytes, the input size of one CRC instruction.
    type Word = [u8; 8];

    /// Computes the CRC-32C, or returns `None` if the `crc_fast` crate is faster for this length or the CPU lacks the
    /// instructions.
    #[inline]
    pub(super) fn crc32c(bytes: &[u8]) -> Option<u32> {
        if !is_x86_feature_detected!("sse4.2") || !is_x86_feature_detected!("pclmulqdq") {
            return None;
        }
        let has_long_vectors = || is_x86_feature_detected!("avx512vl") && is_x86_feature_detected!("vpclmulqdq");
        if LIBRARY_CRC_INPUT_BYTES_MIN[0] <= bytes.len()
            && (LIBRARY_CRC_INPUT_BYTES_MIN[1] <= bytes.len() || has_long_vectors())
        {
            return None;
        }
        // SAFETY: the function only requires the `sse4.2` and `pclmulqdq` CPU features, which were detected above.
        #[expect(unsafe_code, reason = "twice as fast as the library for batches of a few records")]
        Some(unsafe { interleaved_crc(bytes) })
    }

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn interleaved_crc(bytes: &[u8]) -> u32 {
        let (mut words, mut rest) = bytes.as_chunks();
        let mut crc = u64::from(u32::MAX);
        while let Some(next) = match words.len() {
            0..25 => None,
            25..49 => crc_of_three_interleaved_streams::<8>(crc, words),
            49..127 => crc_of_three_interleaved_streams::<16>(crc, words),
            127.. => crc_of_three_interleaved_streams::<42>(crc, words),
        } {
            (crc, words) = next;
        }
        let next = match words.len() {
            10..13 => crc_of_three_interleaved_streams::<3>(crc, words),
            13..16 => crc_of_three_interleaved_streams::<4>(crc, words),
            16..19 => crc_of_three_interleaved_streams::<5>(crc, words),
            19.. => crc_of_three_interleaved_streams::<6>(crc, words),
            _ => None,
        };
        (crc, words) = next.unwrap_or((crc, words));
        while let Some((word, after)) = words.split_first() {
            (crc, words) = (_mm_crc32_u64(crc, u64::from_le_bytes(*word)), after);
        }
        let mut crc = crc as u32;
        if let Some((four, after)) = rest.split_first_chunk() {
            (crc, rest) = (_mm_crc32_u32(crc, u32::from_le_bytes(*four)), after);
        }
        if let Some((two, after)) = rest.split_first_chunk() {
            (crc, rest) = (_mm_crc32_u16(crc, u16::from_le_bytes(*two)), after);
        }
        if let [one] = rest {
            crc = _mm_crc32_u8(crc, *one);
        }
        !crc
    }

    /// Updates `crc` with the first `3 * LEN + 1` elements of `words`. Three runs of `LEN` words are checksummed in one
    /// interleaved loop, and their CRCs are combined while the last word is processed. Returns the new CRC and the
    /// remaining words, or `None` if `words` is too short.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn crc_of_three_interleaved_streams<const LEN: usize>(crc: u64, words: &[Word]) -> Option<(u64, &[Word])> {
        let (first, words) = words.split_first_chunk::<LEN>()?;
        let (second, words) = words.split_first_chunk::<LEN>()?;
        let (third, words) = words.split_first_chunk::<LEN>()?;
        let (last, words) = words.split_first()?;
        let mut crcs = [crc, 0, 0];
        for ((first, second), third) in first.iter().zip(second).zip(third) {
            crcs[0] = _mm_crc32_u64(crcs[0], u64::from_le_bytes(*first));
            crcs[1] = _mm_crc32_u64(crcs[1], u64::from_le_bytes(*second));
            crcs[2] = _mm_crc32_u64(crcs[2], u64::from_le_bytes(*third));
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
    fn crc_matches_crc_fast_crate_for_many_input_lengths() {
        let bytes: Vec<_> = (0..40_000_u32).map(|number| (number.wrapping_mul(0x9e37_79b9) >> 13) as u8).collect();
        for len in (0..2200).chain([4096, 9999, 32_767, 32_768, 39_990]) {
            let bytes = &bytes[len % 9..][..len];
            assert_eq!(crc32c(bytes), crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32, "{len} bytes");
        }
    }
}
