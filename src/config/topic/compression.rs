//! The values of a topic's `compression.type`.

use std::fmt;

use super::settings::TopicConfig;
use crate::config::keys::invalid_config_error;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::Compression;

/// How a topic's batches are compressed on disk: as their producer compressed them, or all with the same codec.
///
/// ```
/// use thalweg::{Compression, TopicCompression};
///
/// assert_eq!(TopicCompression::from_name("uncompressed"), Some(Compression::None.into()));
/// assert_eq!(TopicCompression::default().name(), "producer");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum TopicCompression {
    /// Batches keep the codec that the producer used.
    #[default]
    Producer,
    /// All batches use this codec, which can be [`Compression::None`]. A batch that arrives with another codec is
    /// recompressed.
    Codec(Compression),
}

impl TopicCompression {
    /// Returns Kafka's name: `producer`, `uncompressed`, `gzip`, `snappy`, `lz4` or `zstd`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            TopicCompression::Producer => "producer",
            TopicCompression::Codec(Compression::None) => "uncompressed",
            TopicCompression::Codec(codec) => codec.name(),
        }
    }

    /// The inverse of [`name`](TopicCompression::name).
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        let codecs = Compression::ALL.into_iter().map(TopicCompression::Codec);
        codecs.chain([TopicCompression::Producer]).find(|compression| compression.name() == name)
    }

    /// Returns the codec to store a batch with, given the codec `producer_codec` that its producer chose.
    pub(crate) fn codec_to_store(self, producer_codec: Compression) -> Compression {
        match self {
            TopicCompression::Producer => producer_codec,
            TopicCompression::Codec(codec) => codec,
        }
    }
}

impl From<Compression> for TopicCompression {
    fn from(codec: Compression) -> Self {
        TopicCompression::Codec(codec)
    }
}

impl fmt::Display for TopicCompression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl TopicConfig {
    /// Returns `compression.type`.
    pub fn get_compression_type(&self) -> TopicCompression {
        self.compression_type
    }

    /// Returns the topic's compression level for `codec`, or `None` if the codec has no levels.
    pub fn get_compression_level(&self, codec: Compression) -> Option<i32> {
        match codec {
            Compression::None | Compression::Snappy => None,
            Compression::Gzip => Some(self.compression_gzip_level),
            Compression::Lz4 => Some(self.compression_lz4_level),
            Compression::Zstd => Some(self.compression_zstd_level),
        }
    }

    /// Fails with [`ErrorKind::InvalidConfig`] if this build cannot write the topic's `compression.type`. This runs
    /// when a topic is created or altered. It is not part of [`check`](TopicConfig::check), so that a topic created by
    /// a build with more codecs can still be opened.
    pub(crate) fn check_codec(&self) -> Result<()> {
        match self.compression_type {
            TopicCompression::Codec(codec) if !codec.is_supported() => Err(invalid_config_error(
                "compression.type",
                codec.name(),
                "a codec that this build has: enable the Cargo feature gzip, snappy, lz4 or zstd",
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_names_match_kafka() {
        for name in ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"] {
            assert_eq!(TopicCompression::from_name(name).unwrap().to_string(), name);
        }
        for wrong in ["none", "", "Producer", "brotli"] {
            assert_eq!(TopicCompression::from_name(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn codec_set_on_topic_overrides_producer_codec() {
        for source in Compression::ALL {
            assert_eq!(TopicCompression::Producer.codec_to_store(source), source);
            assert_eq!(TopicCompression::from(Compression::Lz4).codec_to_store(source), Compression::Lz4);
        }
    }

    #[test]
    fn each_codec_uses_its_own_level_setting() {
        let config = TopicConfig::new().compression_gzip_level(1).compression_lz4_level(2).compression_zstd_level(-3);
        let levels = Compression::ALL.map(|codec| config.get_compression_level(codec));
        assert_eq!(levels, [None, Some(1), None, Some(2), Some(-3)]);
    }

    #[test]
    fn codec_missing_from_build_is_rejected_only_by_check_codec() {
        for codec in Compression::ALL {
            let config = TopicConfig::new().compression_type(codec);
            config.check().unwrap();
            let rejection = config.check_codec().err().map(|error| error.to_string());
            assert_eq!(rejection.is_none(), codec.is_supported());
            let expected = format!("compression.type cannot be {codec}: expected a codec that this build has");
            assert!(rejection.is_none_or(|rejection| rejection.starts_with(&expected)));
        }
    }
}
