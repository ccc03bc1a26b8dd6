//! Zig-zag variable-length integers, as in Kafka's `ByteUtils`.
//!
//! A signed number is mapped to an unsigned one, small magnitudes first (0, -1, 1, -2, ...), and written in 7-bit
//! groups, least significant first. The high bit of a byte means that more follow. A `varint` (32 bits) takes 1 to 5
//! bytes, and a `varlong` (64 bits) 1 to 10. Readers accept redundant zero groups. Writers always emit the shortest
//! form, because record lengths are computed from it.

use super::malformed::Malformed;

const VARINT_BYTES_MAX: u32 = 5;
const VARLONG_BYTES_MAX: u32 = 10;

/// Reads a 32-bit varint and advances `input` past it. On error, `input` is unchanged.
#[inline(always)]
pub(crate) fn read_varint(input: &mut &[u8]) -> Result<i32, Malformed> {
    // The one- and two-byte cases are inlined. They cover values from -8192 to 8191.
    match **input {
        [first, ref rest @ ..] if first < 0x80 => {
            *input = rest;
            Ok(unzigzag_32(u32::from(first)))
        }
        [first, second, ref rest @ ..] if second < 0x80 => {
            *input = rest;
            Ok(unzigzag_32(u32::from(first & 0x7f) | u32::from(second) << 7))
        }
        // Bits beyond the 32nd are discarded, as in Kafka.
        _ => read_unsigned_varint(input, VARINT_BYTES_MAX).map(|groups| unzigzag_32(groups as u32)),
    }
}

/// Reads a 64-bit varlong and advances `input` past it. On error, `input` is unchanged.
#[inline(always)]
pub(crate) fn read_varlong(input: &mut &[u8]) -> Result<i64, Malformed> {
    match **input {
        [first, ref rest @ ..] if first < 0x80 => {
            *input = rest;
            Ok(unzigzag_64(u64::from(first)))
        }
        [first, second, ref rest @ ..] if second < 0x80 => {
            *input = rest;
            Ok(unzigzag_64(u64::from(first & 0x7f) | u64::from(second) << 7))
        }
        _ => read_unsigned_varint(input, VARLONG_BYTES_MAX).map(unzigzag_64),
    }
}

/// Decodes one- and two-byte varints from a single 8-byte word. The caller must not consume more than those eight
/// bytes.
///
/// The decoder uses a branch for each varint length instead of branch-free arithmetic. Consecutive records usually have
/// varints of the same lengths, so the CPU predicts the branches and can start on the next varint early.
pub(super) struct FastVarintReader {
    /// The bytes from `position` onward, least significant first.
    word: u64,
    /// The position of the next varint.
    pub(super) position: usize,
}

impl FastVarintReader {
    /// Loads the word at `position`, or returns `None` if fewer than eight bytes remain.
    #[inline(always)]
    pub(super) fn new(bytes: &[u8], position: usize) -> Option<Self> {
        let word = bytes.get(position..)?.first_chunk()?;
        Some(FastVarintReader { word: u64::from_le_bytes(*word), position })
    }

    /// Reads the next varint, or returns `None` if it takes more than two bytes.
    #[inline(always)]
    pub(super) fn read_signed(&mut self) -> Option<i32> {
        let low = self.word as u32;
        if low & 0x80 == 0 {
            self.skip(1);
            Some(unzigzag_32(low & 0x7f))
        } else if low & 0x8000 == 0 {
            self.skip(2);
            Some(unzigzag_32(low & 0x7f | low >> 1 & 0x3f80))
        } else {
            None
        }
    }

    /// Reads the next varint, or returns `None` if it is negative or takes more than two bytes. The lowest bit is the
    /// sign.
    #[inline(always)]
    pub(super) fn read_length(&mut self) -> Option<usize> {
        let low = self.word as u32;
        if low & 0x81 == 0 {
            self.skip(1);
            Some((low >> 1 & 0x3f) as usize)
        } else if low & 0x8001 == 0 {
            self.skip(2);
            Some((low >> 1 & 0x3f | low >> 2 & 0x1fc0) as usize)
        } else {
            None
        }
    }

    /// Skips the one-byte varint -1 (a null length) if it comes next, and returns whether it did.
    #[inline(always)]
    pub(super) fn skip_null(&mut self) -> bool {
        let is_null = self.word as u8 == 1;
        if is_null {
            self.skip(1);
        }
        is_null
    }

    /// Skips the given number of bytes.
    #[inline(always)]
    pub(super) fn skip(&mut self, bytes: usize) {
        self.word >>= 8 * bytes;
        self.position += bytes;
    }
}

/// Appends a 32-bit varint.
#[inline]
pub(crate) fn write_varint(value: i32, out: &mut Vec<u8>) {
    write_unsigned_varint(u64::from(zigzag_32(value)), out);
}

/// Appends a 64-bit varlong.
#[inline]
pub(crate) fn write_varlong(value: i64, out: &mut Vec<u8>) {
    write_unsigned_varint(zigzag_64(value), out);
}

/// Returns the number of bytes, 1 to 5, that [`write_varint`] appends.
#[inline]
pub(crate) fn varint_size(value: i32) -> usize {
    unsigned_varint_size(u64::from(zigzag_32(value)))
}

/// Returns the number of bytes, 1 to 10, that [`write_varlong`] appends.
#[inline]
pub(crate) fn varlong_size(value: i64) -> usize {
    unsigned_varint_size(zigzag_64(value))
}

/// Reads up to `bytes_max` 7-bit groups, and fails if there are more. Bits beyond the 64th are discarded.
#[inline(never)]
fn read_unsigned_varint(input: &mut &[u8], bytes_max: u32) -> Result<u64, Malformed> {
    let mut rest = *input;
    let mut value = 0;
    for group in 0..bytes_max {
        let (&byte, tail) = rest.split_first().ok_or(Malformed::BadVarint)?;
        rest = tail;
        value |= u64::from(byte & 0x7f) << (7 * group);
        if byte < 0x80 {
            *input = rest;
            return Ok(value);
        }
    }
    Err(Malformed::BadVarint)
}

#[inline]
fn write_unsigned_varint(mut value: u64, out: &mut Vec<u8>) {
    while 0x80 <= value {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Returns the number of 7-bit groups in `value`, which is at least one.
#[inline]
fn unsigned_varint_size(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Zig-zag encodes a 32-bit number.
#[inline]
pub(super) fn zigzag_32(value: i32) -> u32 {
    (value << 1 ^ value >> 31) as u32
}

/// Zig-zag encodes a 64-bit number.
#[inline]
pub(super) fn zigzag_64(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

#[inline]
fn unzigzag_32(value: u32) -> i32 {
    (value >> 1) as i32 ^ -((value & 1) as i32)
}

#[inline]
fn unzigzag_64(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const VECTORS: [(i64, &[u8]); 12] = [
        (0, &[0x00]),
        (-1, &[0x01]),
        (1, &[0x02]),
        (-2, &[0x03]),
        (63, &[0x7e]),
        (-64, &[0x7f]),
        (64, &[0x80, 0x01]),
        (-65, &[0x81, 0x01]),
        (150, &[0xac, 0x02]),
        (300, &[0xd8, 0x04]),
        (i32::MAX as i64, &[0xfe, 0xff, 0xff, 0xff, 0x0f]),
        (i32::MIN as i64, &[0xff, 0xff, 0xff, 0xff, 0x0f]),
    ];

    const LONG_VECTORS: [(i64, &[u8]); 3] = [
        (1_700_000_000_000, &[0x80, 0xa0, 0xab, 0xfe, 0xf9, 0x62]),
        (i64::MAX, &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]),
        (i64::MIN, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]),
    ];

    #[test]
    fn varints_match_specification_vectors() {
        for (value, bytes) in VECTORS {
            let short = i32::try_from(value).unwrap();
            let mut out = Vec::new();
            write_varint(short, &mut out);
            assert_eq!(out, bytes);
            assert_eq!(varint_size(short), bytes.len());
            assert_eq!(read_varint(&mut &*out), Ok(short));
        }
        for (value, bytes) in VECTORS.into_iter().chain(LONG_VECTORS) {
            let mut out = Vec::new();
            write_varlong(value, &mut out);
            assert_eq!(out, bytes);
            assert_eq!(varlong_size(value), bytes.len());
            assert_eq!(read_varlong(&mut &*out), Ok(value));
        }
    }

    #[test]
    fn overlong_varint_is_rejected() {
        assert_eq!(read_varint(&mut &[0x80, 0x80, 0x80, 0x80, 0x80, 0x00][..]), Err(Malformed::BadVarint));
        let mut eleven = [0x80; 11];
        eleven[10] = 0;
        assert_eq!(read_varlong(&mut &eleven[..]), Err(Malformed::BadVarint));
    }

    #[test]
    fn non_minimal_varint_is_accepted() {
        for bytes in [&[0x82, 0x00][..], &[0x82, 0x80, 0x00], &[0x82, 0x80, 0x80, 0x80, 0x00]] {
            assert_eq!(read_varint(&mut &*bytes), Ok(1));
            assert_eq!(read_varlong(&mut &*bytes), Ok(1));
        }
        assert_eq!(read_varlong(&mut &[0x82, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00][..]), Ok(1));
    }

    #[test]
    fn truncated_varint_fails_without_consuming_input() {
        for (_, bytes) in VECTORS.into_iter().chain(LONG_VECTORS) {
            for len in 0..bytes.len() {
                let mut input = &bytes[..len];
                assert_eq!(read_varlong(&mut input), Err(Malformed::BadVarint));
                assert_eq!(read_varint(&mut input), Err(Malformed::BadVarint));
                assert_eq!(input.len(), len);
            }
        }
    }

    proptest! {
        #[test]
        fn varints_round_trip(value: i64, shift in 0u32..64, tail: [u8; 2]) {
            let long = value >> shift;
            let mut out = Vec::new();
            write_varlong(long, &mut out);
            prop_assert_eq!(varlong_size(long), out.len());
            out.extend(tail);
            let mut input = &*out;
            prop_assert_eq!(read_varlong(&mut input), Ok(long));
            prop_assert_eq!(input, &tail[..]);

            let short = long as i32;
            out.clear();
            write_varint(short, &mut out);
            prop_assert_eq!(varint_size(short), out.len());
            prop_assert_eq!(read_varint(&mut &*out), Ok(short));
        }
    }
}
