//! The producer keys that have no field in the key table, including `partitioner.class`.

use super::settings::{PRODUCER_KEYS, ProducerConfig};
use crate::client_types::RoundRobinPartitioner;
use crate::config::keys::client::{ClientKeys, is_empty_or_null_class_name};
use crate::config::keys::invalid_config_error;
use crate::error::Result;
use crate::sync::Arc;

pub(super) const PRODUCER_CLIENT_KEYS: ClientKeys<ProducerConfig> = ClientKeys {
    client: "producer",
    fields: PRODUCER_KEYS,
    no_effect: &[
        "client.rack",
        "metadata.max.age.ms",
        "metadata.max.idle.ms",
        "partitioner.availability.timeout.ms",
        "partitioner.rack.aware",
    ],
    classes: &[
        ("key.serializer", "pass the key serializer to typed::Producer::new instead"),
        ("value.serializer", "pass the value serializer to typed::Producer::new instead"),
        ("interceptor.classes", "ProducerConfig::interceptor takes a ProducerInterceptor"),
        (PARTITIONER_CLASS, "ProducerConfig::partitioner takes a Partitioner"),
    ],
    others: |config| &mut config.others,
};

pub(super) const PARTITIONER_CLASS: &str = "partitioner.class";

/// Applies `partitioner.class`. The only Kafka partitioner class that is supported is `RoundRobinPartitioner`.
pub(super) fn apply_partitioner_class(config: &mut ProducerConfig, text: &str) -> Result<()> {
    const EXPECTED: &str = "no value or RoundRobinPartitioner; pass other partitioners to ProducerConfig::partitioner";
    let class = text.trim();
    let is_round_robin = class.strip_prefix(JAVA_PRODUCER_PACKAGE).unwrap_or(class) == ROUND_ROBIN;
    if is_round_robin {
        config.partitioner = Some(Arc::new(RoundRobinPartitioner::new()));
    } else if is_empty_or_null_class_name(class) {
        config.partitioner = None;
    } else {
        return Err(invalid_config_error(PARTITIONER_CLASS, text, EXPECTED));
    }
    config.round_robin_by_name = is_round_robin;
    Ok(())
}

pub(super) const ROUND_ROBIN: &str = "RoundRobinPartitioner";
const JAVA_PRODUCER_PACKAGE: &str = "org.apache.kafka.clients.producer.";
