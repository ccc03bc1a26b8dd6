//! The producer keys that have no field in the key table, including `partitioner.class`.

use super::settings::{PRODUCER_KEYS, ProducerConfig};
use crate::client_types::RoundRobinPartitioner;
use crate::config::keys::client::{ClientKeys, is_empty_or_null_class_name};
use crate::config::keys::{self, invalid_config_error};
use crate::error::Result;
use crate::sync::Arc;

const PRODUCER_CLIENT_KEYS: ClientKeys<ProducerConfig> = ClientKeys {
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

const PARTITIONER_CLASS: &str = "partitioner.class";

/// Parses one property and stores it in `config`. Whether the value is in range is checked later, by
/// `check_value_ranges`.
pub(super) fn apply_property(config: &mut ProducerConfig, name: &str, text: &str) -> Result<()> {
    if name == PARTITIONER_CLASS {
        return apply_partitioner_class(config, text);
    }
    PRODUCER_CLIENT_KEYS.apply_property(config, name, text)
}

/// Returns all properties of `config`: first the keys that have a field, then the stored network keys.
pub(super) fn to_properties(config: &ProducerConfig) -> Vec<(&'static str, String)> {
    let mut properties = keys::to_properties(PRODUCER_KEYS, config);
    if config.round_robin_by_name {
        properties.push((PARTITIONER_CLASS, ROUND_ROBIN.to_owned()));
    }
    properties.extend(config.others.network.0.iter().cloned());
    properties
}

/// Applies `partitioner.class`. The only Kafka partitioner class that is supported is `RoundRobinPartitioner`.
fn apply_partitioner_class(config: &mut ProducerConfig, text: &str) -> Result<()> {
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

const ROUND_ROBIN: &str = "RoundRobinPartitioner";
const JAVA_PRODUCER_PACKAGE: &str = "org.apache.kafka.clients.producer.";
