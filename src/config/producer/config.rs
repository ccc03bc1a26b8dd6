//! The handwritten methods of `ProducerConfig`: parsing, validation and getters.

use std::time::Duration;

use super::acks::Acks;
use super::other_keys::{PARTITIONER_CLASS, PRODUCER_CLIENT_KEYS, ROUND_ROBIN, apply_partitioner_class};
use super::settings::{PRODUCER_KEYS, ProducerConfig};
use crate::client_types::{Partitioner, ProducerInterceptor};
use crate::config::keys::client::UnknownKey;
use crate::config::keys::{self, invalid_config_error};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::{Compression, whole_millis};

impl ProducerConfig {
    /// Creates a configuration with Kafka's defaults.
    pub fn new() -> Self {
        ProducerConfig::default()
    }

    /// Parses the properties of a Kafka producer, such as `("linger.ms", "20")`. Missing keys keep their default. If a
    /// key is repeated, the last value wins.
    ///
    /// All keys of Kafka's producer are accepted. Network keys, such as `bootstrap.servers`, `send.buffer.bytes` and
    /// those for TLS and SASL, are stored but have no effect, which is logged. Keys that name Java classes have no
    /// effect either: pass serializers to `typed::Producer::new` and interceptors to
    /// [`interceptor`](Self::interceptor). `partitioner.class` accepts `RoundRobinPartitioner`; pass other partitioners
    /// to [`partitioner`](Self::partitioner). Any other key is logged as a warning and listed in
    /// [`unknown_keys`](Self::unknown_keys).
    ///
    /// ```
    /// use thalweg::ProducerConfig;
    ///
    /// let config = ProducerConfig::from_properties([("acks", "1"), ("batch.sise", "100"), ("bootstrap.servers", "a:9092")])?;
    /// assert_eq!(config.unknown_keys()[0].nearest, "batch.size");
    /// let error = ProducerConfig::from_properties([("compression.lz4.level", "18")]).unwrap_err();
    /// assert_eq!(error.to_string(), "compression.lz4.level cannot be 18: expected 1 to 17");
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// - [`InvalidConfig`](ErrorKind::InvalidConfig) for a value of the wrong type or out of range, conflicting values,
    ///   or an unknown partitioner class.
    /// - [`UnsupportedVersion`](ErrorKind::UnsupportedVersion) for a `transactional.id` with two-phase commit.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = ProducerConfig::new();
        for (name, text) in keys::normalize_properties(properties) {
            match name {
                PARTITIONER_CLASS => apply_partitioner_class(&mut config, text)?,
                _ => PRODUCER_CLIENT_KEYS.apply_property(&mut config, name, text)?,
            }
        }
        config.validate()?;
        Ok(config)
    }

    /// Returns every key that has a value, in a fixed order and in the format that
    /// [`from_properties`](Self::from_properties) parses. Passwords are included in plain text. Interceptors, and a
    /// partitioner that was passed to [`partitioner`](Self::partitioner), have no text form and are omitted.
    ///
    /// The result includes `linger.ms=5` even if you have not set it. Remove that key before you parse the properties again, or durable
    /// records [wait for that time](crate::manual::producer#when-a-record-leaves).
    ///
    /// ```
    /// let properties = thalweg::ProducerConfig::new().to_properties();
    /// assert!(properties.contains(&("batch.size", "16384".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        let mut properties = keys::to_properties(PRODUCER_KEYS, self);
        if self.round_robin_by_name {
            properties.push((PARTITIONER_CLASS, ROUND_ROBIN.to_owned()));
        }
        properties.extend(self.others.network.0.iter().cloned());
        properties
    }

    /// Returns the keys given to [`from_properties`](Self::from_properties) that are not producer settings, each with
    /// the most similar known key. They have no effect.
    pub fn unknown_keys(&self) -> &[UnknownKey] {
        &self.others.unknown
    }

    /// Calls [`validate`](Self::validate). Also logs a message if other settings have implicitly disabled idempotence
    /// or raised `delivery.timeout.ms`.
    pub(crate) fn check(&self) -> Result<()> {
        self.validate()?;
        if self.enable_idempotence.is_none() && !self.get_enable_idempotence() {
            let (key, value) = if self.retries == 0 { ("retries", "0") } else { ("acks", self.acks.name()) };
            tracing::info!("enable.idempotence is switched off because {key} is {value}");
        }
        if self.delivery_timeout.is_none() && self.get_delivery_timeout() > DELIVERY_TIMEOUT_DEFAULT {
            let raised = self.get_delivery_timeout().as_millis();
            tracing::info!("delivery.timeout.ms is raised to {raised}, the sum of linger.ms and request.timeout.ms");
        }
        Ok(())
    }

    /// Fails with `InvalidConfig` if a value is out of range or values conflict, and with `UnsupportedVersion` for
    /// two-phase commit.
    ///
    /// Follows Kafka's `ProducerConfig.postProcessAndValidateIdempotenceConfigs` and
    /// `KafkaProducer.configureDeliveryTimeout`.
    fn validate(&self) -> Result<()> {
        keys::check_value_ranges(PRODUCER_KEYS, self)?;
        self.check_delivery_timeout()?;
        self.check_idempotence()?;
        self.check_transactions()
    }

    fn check_delivery_timeout(&self) -> Result<()> {
        let Some(time) = self.delivery_timeout.filter(|time| *time < self.min_delivery_timeout()) else {
            return Ok(());
        };
        let expected = "at least the sum of linger.ms and request.timeout.ms";
        Err(invalid_config_error("delivery.timeout.ms", &whole_millis(time).to_string(), expected))
    }

    /// Fails if `acks`, `retries` or `max.in.flight.requests.per.connection` conflicts with idempotence. As in Kafka,
    /// the in-flight limit is enforced unless `enable.idempotence` is explicitly false.
    fn check_idempotence(&self) -> Result<()> {
        if self.enable_idempotence == Some(false) {
            return Ok(());
        }
        let is_explicit = self.enable_idempotence == Some(true);
        if is_explicit && self.retries == 0 {
            return Err(invalid_config_error(
                "retries",
                "0",
                "retries to be at least 1, because enable.idempotence is true",
            ));
        }
        if is_explicit && self.acks != Acks::All {
            return Err(invalid_config_error("acks", self.acks.name(), "all, because enable.idempotence is true"));
        }
        if self.max_in_flight > IN_FLIGHT_MAX_WITH_IDEMPOTENCE {
            let expected = "a value from 1 to 5 while idempotence is enabled; for more, set enable.idempotence=false";
            return Err(invalid_config_error(
                "max.in.flight.requests.per.connection",
                &self.max_in_flight.to_string(),
                expected,
            ));
        }
        Ok(())
    }

    fn check_transactions(&self) -> Result<()> {
        if self.two_phase_commit
            && let Some(time) = self.transaction_timeout
        {
            let expected = "this setting to be unset, because transaction.two.phase.commit.enable is true";
            return Err(invalid_config_error("transaction.timeout.ms", &whole_millis(time).to_string(), expected));
        }
        let Some(id) = &self.transactional_id else { return Ok(()) };
        if !self.get_enable_idempotence() {
            return Err(invalid_config_error(
                "transactional.id",
                id,
                "this setting to be unset, because idempotence is off and transactions require it",
            ));
        }
        if self.two_phase_commit {
            return Err(Error::new(ErrorKind::UnsupportedVersion { feature: "transaction.two.phase.commit.enable" }));
        }
        Ok(())
    }

    pub(crate) fn get_transaction_timeout(&self) -> Duration {
        self.transaction_timeout.unwrap_or(Duration::from_secs(60))
    }

    /// Returns the sum of `linger.ms` and `request.timeout.ms`, which is how long a batch can take without any retry.
    fn min_delivery_timeout(&self) -> Duration {
        self.get_linger().saturating_add(self.request_timeout).min(I32_MAX_MILLIS)
    }
}

/// The maximum `max.in.flight.requests.per.connection` of an idempotent producer. The log remembers only the last five
/// batches of each producer.
const IN_FLIGHT_MAX_WITH_IDEMPOTENCE: usize = 5;

/// The default of `delivery.timeout.ms`. It is raised if `linger.ms` and `request.timeout.ms` add up to more.
const DELIVERY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2 * 60);

/// The cap that Kafka's producer applies to durations such as `linger.ms`: `i32::MAX` milliseconds.
const I32_MAX_MILLIS: Duration = Duration::from_millis(i32::MAX as u64);

impl ProducerConfig {
    /// `partitioner.class`: chooses the partition of each record that does not specify one. By default the hash of the
    /// key decides, and records without a key go to the same partition until it has received a batch.
    ///
    /// Producers created from clones of this configuration share the partitioner.
    ///
    /// ```
    /// use thalweg::{ProducerConfig, RoundRobinPartitioner};
    ///
    /// let config = ProducerConfig::new().partitioner(RoundRobinPartitioner::new());
    /// ```
    pub fn partitioner(mut self, partitioner: impl Partitioner + 'static) -> Self {
        self.partitioner = Some(Arc::new(partitioner));
        self.round_robin_by_name = false;
        self
    }

    /// `interceptor.classes`: appends an interceptor to the chain. Default none.
    ///
    /// Producers created from clones of this configuration share the interceptors.
    pub fn interceptor(mut self, interceptor: impl ProducerInterceptor + 'static) -> Self {
        self.interceptors.push(Arc::new(interceptor));
        self
    }
}

/// Crate-internal getters. They have the prefix `get_`, because the builder-style setters use the unprefixed names.
impl ProducerConfig {
    /// Returns whether batches carry a producer id and sequence numbers.
    pub(crate) fn get_enable_idempotence(&self) -> bool {
        self.enable_idempotence.unwrap_or(self.acks == Acks::All && self.retries > 0)
    }

    pub(crate) fn get_delivery_timeout(&self) -> Duration {
        self.delivery_timeout.unwrap_or_else(|| DELIVERY_TIMEOUT_DEFAULT.max(self.min_delivery_timeout()))
    }

    /// Returns `linger.ms`, capped at `i32::MAX` milliseconds so that it can be added to any `Instant`. Follows Kafka's
    /// `KafkaProducer.lingerMs`.
    pub(crate) fn get_linger(&self) -> Duration {
        self.linger.time().min(I32_MAX_MILLIS)
    }

    /// Returns whether the application has left `linger.ms` at its default.
    pub(crate) fn has_default_linger(&self) -> bool {
        self.linger.0.is_none()
    }

    /// Returns the configured compression level of `codec`, or `None` if the codec has no levels.
    pub(crate) fn get_compression_level(&self, codec: Compression) -> Option<i32> {
        match codec {
            Compression::Gzip => Some(self.compression_gzip_level),
            Compression::Lz4 => Some(self.compression_lz4_level),
            Compression::Zstd => Some(self.compression_zstd_level),
            Compression::None | Compression::Snappy => None,
        }
    }

    /// Returns the custom partitioner, if one is set.
    pub(crate) fn get_partitioner(&self) -> Option<&dyn Partitioner> {
        self.partitioner.as_deref()
    }

    /// Returns the interceptors in the order in which they are called.
    pub(crate) fn get_interceptors(&self) -> &[Arc<dyn ProducerInterceptor>] {
        &self.interceptors
    }

    /// Returns the initial and the maximum retry backoff.
    pub(crate) fn initial_and_max_retry_backoff(&self) -> (Duration, Duration) {
        (self.retry_backoff.min(self.retry_backoff_max), self.retry_backoff_max)
    }
}
