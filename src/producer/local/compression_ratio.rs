//! Estimation of a topic's compression ratio from earlier batches. Follows Kafka's `CompressionRatioEstimator`.

use crate::sync::{AtomicU32, Ordering};
use crate::types::Compression;

/// The most that the estimate decreases after a batch that compressed better than expected.
const RATIO_IMPROVING_STEP: f32 = 0.005;
/// The least that the estimate increases after a batch that compressed worse than expected.
const RATIO_DETERIORATING_STEP: f32 = 0.05;
/// Margin on the estimate, so that batches rarely turn out larger. Follows Kafka's `MemoryRecordsBuilder`.
const SAFETY_FACTOR: f32 = 1.05;
/// The estimate before the first batch, which assumes no compression gain.
const INITIAL_RATIO: f32 = 1.0;

/// The expected ratio of compressed to uncompressed batch size, for each codec. There is one per topic.
///
/// The estimate falls slowly and rises quickly, because a batch that turns out too large must be split, while one that
/// turns out too small only wastes a few header bytes.
#[derive(Debug)]
pub(super) struct CompressionRatio {
    /// The bits of an `f32` for each codec. Any thread may read or update them. One of two concurrent updates may be
    /// lost, which the next batch corrects.
    ratios: [AtomicU32; Compression::ALL.len()],
}

impl CompressionRatio {
    pub(super) fn new() -> Self {
        CompressionRatio { ratios: Compression::ALL.map(|_| AtomicU32::new(INITIAL_RATIO.to_bits())) }
    }

    /// Returns the expected ratio of compressed to uncompressed size. It can be slightly above 1.
    pub(super) fn estimate(&self, codec: Compression) -> f32 {
        f32::from_bits(self.ratio(codec).load(Ordering::Relaxed))
    }

    /// Returns the expected compressed size of `uncompressed_len` bytes of records.
    pub(super) fn estimated_size(&self, codec: Compression, uncompressed_len: usize) -> usize {
        match codec {
            Compression::None => uncompressed_len,
            codec => (uncompressed_len as f32 * self.estimate(codec) * SAFETY_FACTOR) as usize,
        }
    }

    /// Updates the estimate with the `observed` ratio of a batch.
    pub(super) fn record(&self, codec: Compression, observed: f32) {
        if codec == Compression::None || !observed.is_finite() {
            return;
        }
        let current = self.estimate(codec);
        let next = if observed > current {
            (current + RATIO_DETERIORATING_STEP).max(observed)
        } else if observed < current {
            (current - RATIO_IMPROVING_STEP).max(observed)
        } else {
            return;
        };
        self.set(codec, next);
    }

    /// Resets the estimate to 1, after a batch was too large for its topic and had to be split. Follows
    /// Kafka's `RecordAccumulator.splitAndReenqueue`.
    pub(super) fn reset_after_split(&self, codec: Compression) {
        self.set(codec, INITIAL_RATIO);
    }

    fn set(&self, codec: Compression, ratio: f32) {
        self.ratio(codec).store(ratio.to_bits(), Ordering::Relaxed);
    }

    fn ratio(&self, codec: Compression) -> &AtomicU32 {
        let [none, gzip, snappy, lz4, zstd] = &self.ratios;
        match codec {
            Compression::None => none,
            Compression::Gzip => gzip,
            Compression::Snappy => snappy,
            Compression::Lz4 => lz4,
            Compression::Zstd => zstd,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases of Kafka's `CompressionRatioEstimatorTest.testUpdateEstimation`: current, observed and expected ratio.
    #[test]
    fn compression_ratio_estimate_is_updated_as_in_kafka() {
        let cases = [
            (0.8, 0.84, 0.8 + RATIO_DETERIORATING_STEP),
            (0.6, 0.7, 0.7),
            (0.6, 0.4, 0.6 - RATIO_IMPROVING_STEP),
            (0.004, 0.001, 0.001),
        ];
        for (current, observed, expected) in cases {
            let ratio = CompressionRatio::new();
            ratio.set(Compression::Gzip, current);
            ratio.record(Compression::Gzip, observed);
            assert!((ratio.estimate(Compression::Gzip) - expected).abs() < 1e-6, "{current} {observed}");
        }
    }

    #[test]
    fn each_codec_has_its_own_compression_ratio_estimate() {
        let ratio = CompressionRatio::new();
        for codec in Compression::ALL {
            assert!((ratio.estimate(codec) - 1.0).abs() < 1e-6);
        }
        ratio.record(Compression::Lz4, 0.3);
        ratio.record(Compression::None, 0.3);
        let estimates = Compression::ALL.map(|codec| ratio.estimate(codec));
        assert_eq!(estimates.map(|ratio| (ratio * 1000.0).round()), [1000.0, 1000.0, 1000.0, 995.0, 1000.0]);
    }

    #[test]
    fn estimated_batch_size_includes_safety_margin() {
        let ratio = CompressionRatio::new();
        assert_eq!(ratio.estimated_size(Compression::None, 1000), 1000);
        assert_eq!(ratio.estimated_size(Compression::Zstd, 1000), 1050);
        ratio.set(Compression::Zstd, 0.5);
        assert_eq!(ratio.estimated_size(Compression::Zstd, 1000), 525);
    }

    #[test]
    fn splitting_a_batch_resets_the_compression_ratio_estimate() {
        let ratio = CompressionRatio::new();
        for before in [0.2, 1.2] {
            ratio.set(Compression::Snappy, before);
            ratio.reset_after_split(Compression::Snappy);
            assert!((ratio.estimate(Compression::Snappy) - 1.0).abs() < 1e-6);
        }
        ratio.record(Compression::Snappy, f32::NAN);
        assert!(ratio.estimate(Compression::Snappy).is_finite());
    }
}
