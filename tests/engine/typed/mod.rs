//! Typed producers and consumers, and their serializers.

#[cfg(feature = "avro")]
mod avro;
mod consumer;
#[cfg(feature = "serde")]
mod json;
mod producer;
