//! Settings of a producer.

use std::time::Duration;

use super::acks::Acks;
use super::other_keys;
use super::settings::{PRODUCER_KEYS, ProducerConfig};
use crate::client::{Partitioner, ProducerInterceptor};
use crate::config::keys::client::UnknownKey;
use crate::config::keys::{self, invalid, whole_millis};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::Compression;

impl ProducerConfig {
    /// Kafka's defaults.
    pub fn new() -> Self {
        ProducerConfig::defaults()
    }

    /// Reads keys and values in the spelling of Kafka's producer, such as `("linger.ms", "20")`. Keys that are missing keep
    /// their default; of a key that is there twice the last value counts.
    ///
    /// All keys of Kafka's producer are taken. Those that only mean something between machines, such as
    /// `bootstrap.servers`, `send.buffer.bytes` and those of TLS and SASL, are kept and have no effect, and the log says so.
    /// So do those that name Java classes: serializers are given to `typed::Producer::new`, interceptors to
    /// [`interceptor`](Self::interceptor), and a partitioner other than `RoundRobinPartitioner`, which is here, too, to
    /// [`partitioner`](Self::partitioner). Other keys are in [`unknown_keys`](Self::unknown_keys), and in the log as a
    /// warning.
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
    /// [`InvalidConfig`](ErrorKind::InvalidConfig) for a value that is not of the key's type or out of its range, for values
    /// that contradict each other, and for a partitioner that is not here.
    /// [`UnsupportedVersion`](ErrorKind::UnsupportedVersion) for a `transactional.id` with two-phase commit.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = ProducerConfig::new();
        for (name, text) in keys::as_typed(properties) {
            other_keys::read_one(&mut config, name, text)?;
        }
        config.validate()?;
        Ok(config)
    }

    /// Every key that has a value, in a fixed order and in the spelling that [`from_properties`](Self::from_properties)
    /// reads; among them, in plain text, passwords that were read. Interceptors, and a partitioner that was given to
    /// [`partitioner`](Self::partitioner), have no spelling and are left out.
    ///
    /// ```
    /// let properties = thalweg::ProducerConfig::new().to_properties();
    /// assert!(properties.contains(&("batch.size", "16384".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        other_keys::write(self)
    }

    /// The keys given to [`from_properties`](Self::from_properties) that no producer has, with those that may have been
    /// meant. They have no effect.
    pub fn unknown_keys(&self) -> &[UnknownKey] {
        &self.others.unknown
    }

    /// As [`validate`](Self::validate), and says in the log where defaults gave way to other settings.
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

    /// Refuses values out of range and values that contradict each other: `InvalidConfig`; and what is not there:
    /// `UnsupportedVersion`.
    ///
    /// Rule: Kafka's ProducerConfig.postProcessAndValidateIdempotenceConfigs, KafkaProducer.configureDeliveryTimeout.
    fn validate(&self) -> Result<()> {
        keys::check(PRODUCER_KEYS, self)?;
        self.check_delivery_timeout()?;
        self.check_idempotence()?;
        self.check_transactions()
    }

    fn check_delivery_timeout(&self) -> Result<()> {
        let Some(time) = self.delivery_timeout.filter(|time| *time < self.linger_and_request()) else { return Ok(()) };
        let expected = "at least linger.ms and request.timeout.ms together";
        Err(invalid("delivery.timeout.ms", &whole_millis(time).to_string(), expected))
    }

    /// As Kafka does, the number of requests is looked at first also where the default is about to be switched off.
    fn check_idempotence(&self) -> Result<()> {
        if self.enable_idempotence == Some(false) {
            return Ok(());
        }
        let is_explicit = self.enable_idempotence == Some(true);
        if is_explicit && self.retries == 0 {
            return Err(invalid("retries", "0", "1 or more, because enable.idempotence is true"));
        }
        if is_explicit && self.acks != Acks::All {
            return Err(invalid("acks", self.acks.name(), "all, because enable.idempotence is true"));
        }
        if self.max_in_flight > IN_FLIGHT_MAX_WITH_IDEMPOTENCE {
            let expected = "1 to 5, or enable.idempotence to be false";
            return Err(invalid("max.in.flight.requests.per.connection", &self.max_in_flight.to_string(), expected));
        }
        Ok(())
    }

    fn check_transactions(&self) -> Result<()> {
        if self.two_phase_commit
            && let Some(time) = self.transaction_timeout
        {
            let expected = "no value, because transaction.two.phase.commit.enable is true";
            return Err(invalid("transaction.timeout.ms", &whole_millis(time).to_string(), expected));
        }
        let Some(id) = &self.transactional_id else { return Ok(()) };
        if !self.get_enable_idempotence() {
            return Err(invalid("transactional.id", id, "no value, or idempotence to be on"));
        }
        if self.two_phase_commit {
            return Err(Error::new(ErrorKind::UnsupportedVersion { feature: "transaction.two.phase.commit.enable" }));
        }
        Ok(())
    }

    pub(crate) fn get_transactional_id(&self) -> Option<&str> {
        self.transactional_id.as_deref()
    }

    pub(crate) fn get_transaction_timeout(&self) -> Duration {
        self.transaction_timeout.unwrap_or(Duration::from_secs(60))
    }

    /// Time that a batch may take without anything having gone wrong.
    fn linger_and_request(&self) -> Duration {
        self.get_linger().saturating_add(self.request_timeout).min(INT_MAX)
    }
}

/// Largest `max.in.flight.requests.per.connection` of an idempotent producer: the log knows its last
/// five batches.
const IN_FLIGHT_MAX_WITH_IDEMPOTENCE: usize = 5;

/// `delivery.timeout.ms`, unless lingering needs more.
const DELIVERY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2 * 60);

/// The largest number of milliseconds that Kafka computes with here.
const INT_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// Setters.
impl ProducerConfig {
    /// `partitioner.class`: chooses the partitions of records that name none. By default the hash of the key does, and
    /// records without a key go to one partition until it has got a batch.
    ///
    /// Producers that are made from clones of this configuration share the partitioner.
    ///
    /// ```
    /// use thalweg::{ProducerConfig, RoundRobinPartitioner};
    ///
    /// let config = ProducerConfig::new().partitioner(RoundRobinPartitioner::new());
    /// ```
    pub fn partitioner(mut self, partitioner: impl Partitioner + 'static) -> Self {
        self.set_partitioner(partitioner);
        self
    }

    pub(super) fn set_partitioner(&mut self, partitioner: impl Partitioner + 'static) {
        self.partitioner = Some(Arc::new(partitioner));
        self.round_robin_by_name = false;
    }

    /// `interceptor.classes`: adds an interceptor behind those that are there. Default none.
    ///
    /// Producers that are made from clones of this configuration share the interceptors.
    pub fn interceptor(mut self, interceptor: impl ProducerInterceptor + 'static) -> Self {
        self.interceptors.push(Arc::new(interceptor));
        self
    }
}

/// What the engine reads. The setters own the plain names, hence `get_`, as in `std::process::Command`.
impl ProducerConfig {
    /// Whether batches carry a producer id and sequence numbers.
    pub(crate) fn get_enable_idempotence(&self) -> bool {
        self.enable_idempotence.unwrap_or(self.acks == Acks::All && self.retries > 0)
    }

    pub(crate) fn get_delivery_timeout(&self) -> Duration {
        self.delivery_timeout.unwrap_or_else(|| DELIVERY_TIMEOUT_DEFAULT.max(self.linger_and_request()))
    }

    /// At most `i32::MAX` milliseconds, so that it can be added to any instant (KafkaProducer.lingerMs).
    pub(crate) fn get_linger(&self) -> Duration {
        self.linger.min(INT_MAX)
    }

    /// The level of `codec`, for codecs that have one.
    pub(crate) fn get_compression_level(&self, codec: Compression) -> Option<i32> {
        match codec {
            Compression::Gzip => Some(self.compression_gzip_level),
            Compression::Lz4 => Some(self.compression_lz4_level),
            Compression::Zstd => Some(self.compression_zstd_level),
            Compression::None | Compression::Snappy => None,
        }
    }

    /// The application's own choice of partitions, if it has one.
    pub(crate) fn get_partitioner(&self) -> Option<&dyn Partitioner> {
        self.partitioner.as_deref()
    }

    /// In the order in which they are called.
    pub(crate) fn get_interceptors(&self) -> &[Arc<dyn ProducerInterceptor>] {
        &self.interceptors
    }

    /// The first and the longest time between two attempts.
    pub(crate) fn get_retry_backoff(&self) -> (Duration, Duration) {
        (self.retry_backoff.min(self.retry_backoff_max), self.retry_backoff_max)
    }

    pub(crate) fn get_client_id(&self) -> &str {
        &self.client_id
    }
}

impl Default for ProducerConfig {
    fn default() -> Self {
        ProducerConfig::new()
    }
}
