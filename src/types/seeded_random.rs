//! A seeded random number generator.

/// A seeded pseudo-random number generator that uses the SplitMix64 algorithm.
#[derive(Clone, Debug)]
pub(crate) struct SeededRandom(u64);

impl SeededRandom {
    /// Creates a generator for `seed`. Each value of `stream` selects an independent stream.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mut random = SeededRandom(seed ^ stream.wrapping_mul(0xd6e8_feb8_6659_fd93));
        random.next();
        random
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`, which must not be zero.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end.max(1) as u64) as usize
    }

    /// Returns true with a probability of `eighths` / 8.
    pub(crate) fn chance(&mut self, eighths: u64) -> bool {
        self.next() % 8 < eighths
    }
}
