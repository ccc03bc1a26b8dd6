//! The handwritten methods of `ConsumerConfig`: parsing, validation and getters.

use std::time::Duration;

use super::assignment_strategy::{AssignmentStrategy, comma_separated_names, common_protocol};
use super::group_protocol::GroupProtocol;
use super::settings::{CONSUMER_CLIENT_KEYS, CONSUMER_KEYS, ConsumerConfig};
use crate::client_types::{ConsumerInterceptor, RebalanceProtocol};
use crate::config::keys::client::{CLIENT_NAME_LEN_MAX, UnknownKey, check_group_id};
use crate::config::keys::{self, SettingValue, invalid_config_error};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::types::whole_millis;

impl ConsumerConfig {
    /// Creates a configuration with Kafka's defaults.
    pub fn new() -> Self {
        ConsumerConfig::default()
    }

    /// Parses the properties of a Kafka consumer, such as `("max.poll.records", "100")`. Missing keys keep their
    /// default. If a key is repeated, the last value wins.
    ///
    /// All keys of Kafka's consumer are accepted. Network keys, such as `bootstrap.servers`, `receive.buffer.bytes` and
    /// those for TLS and SASL, are stored but have no effect, which is logged. Keys that name Java classes have no
    /// effect either, except for `partition.assignment.strategy`, which accepts Kafka's built-in assignors. Any other
    /// key is logged as a warning and listed in [`unknown_keys`](Self::unknown_keys).
    ///
    /// ```
    /// use thalweg::ConsumerConfig;
    ///
    /// let config = ConsumerConfig::from_properties([("group.id", "g"), ("auto.offset.rest", "earliest")])?;
    /// assert_eq!(config.unknown_keys()[0].nearest, "auto.offset.reset");
    /// let error = ConsumerConfig::from_properties([("max.poll.records", "0")]).unwrap_err();
    /// assert_eq!(error.to_string(), "max.poll.records cannot be 0: expected 1 to 2147483647");
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// - [`InvalidConfig`](ErrorKind::InvalidConfig) for a value of the wrong type or out of range, a key that does not
    ///   apply to the `group.protocol`, automatic commits without a `group.id`, or an unknown assignor.
    /// - [`InvalidGroupId`](ErrorKind::InvalidGroupId) for a blank `group.id`.
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) if `heartbeat.interval.ms` is not less than
    ///   `session.timeout.ms`.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = ConsumerConfig::new();
        for (name, text) in keys::normalize_properties(properties) {
            CONSUMER_CLIENT_KEYS.apply_property(&mut config, name, text)?;
        }
        config.validate()?;
        Ok(config)
    }

    /// Returns every key that has a value, in a fixed order and in the format that
    /// [`from_properties`](Self::from_properties) parses. Passwords are included in plain text. A strategy list with a
    /// custom assignor has no text form and is omitted.
    ///
    /// ```
    /// let properties = thalweg::ConsumerConfig::new().to_properties();
    /// assert!(properties.contains(&("max.poll.records", "500".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        let mut properties = keys::to_properties(CONSUMER_KEYS, self);
        properties.extend(self.others.network.0.iter().cloned());
        properties
    }

    /// Returns the keys given to [`from_properties`](Self::from_properties) that are not consumer settings, each with
    /// the most similar known key. They have no effect.
    pub fn unknown_keys(&self) -> &[UnknownKey] {
        &self.others.unknown
    }

    /// Calls [`validate`](Self::validate), and warns about settings that would cause problems with a remote broker.
    pub(crate) fn check(&self) -> Result<()> {
        self.validate()?;
        let idle = self.others.network.get("connections.max.idle.ms").and_then(Duration::from_text);
        if self.group_protocol == GroupProtocol::Classic && idle.is_some_and(|idle| idle < self.max_poll_interval) {
            tracing::warn!(
                "connections.max.idle.ms is less than max.poll.interval.ms: with a remote broker, a member can \
                 lose its connection while it waits for a rebalance"
            );
        }
        Ok(())
    }

    /// Fails if a value is out of range or values conflict.
    ///
    /// Follows Kafka's `ConsumerConfig.postProcessParsedConfig`, and then the constructors of the consumer and of its
    /// coordinator. Kafka creates the coordinator only if `group.id` is set.
    fn validate(&self) -> Result<()> {
        keys::check_value_ranges(CONSUMER_KEYS, self)?;
        self.check_protocol()?;
        let Some(group) = &self.group_id else {
            if self.enable_auto_commit == Some(true) {
                return Err(invalid_config_error("enable.auto.commit", "true", "false, or a group.id"));
            }
            return Ok(());
        };
        check_group_id(group)?;
        match self.group_protocol {
            GroupProtocol::Classic => self.check_classic_protocol_settings(),
            GroupProtocol::Consumer => Ok(()),
        }
    }

    /// Fails if a configuration key is set that does not apply to the selected `group.protocol`, or that applies only
    /// to share consumers.
    fn check_protocol(&self) -> Result<()> {
        let check_unset = |key, value: Option<&str>, expected| match value.filter(|value| !value.trim().is_empty()) {
            Some(value) => Err(invalid_config_error(key, value, expected)),
            None => Ok(()),
        };
        if self.group_protocol == GroupProtocol::Classic {
            let expected = "this setting to be unset, because it does not apply with group.protocol=classic";
            check_unset("group.remote.assignor", self.group_remote_assignor.as_deref(), expected)?;
        } else {
            let expected = "this setting to be unset, because it does not apply with group.protocol=consumer";
            let strategies = self.partition_assignment_strategy.as_deref().map(comma_separated_names);
            check_unset("partition.assignment.strategy", strategies.as_deref(), expected)?;
            check_unset("heartbeat.interval.ms", self.heartbeat_interval.to_text().as_deref(), expected)?;
            check_unset("session.timeout.ms", self.session_timeout.to_text().as_deref(), expected)?;
        }
        let expected = "this setting to be unset, because it applies only to share consumers";
        check_unset("share.acknowledgement.mode", self.share_acknowledgement_mode.as_deref(), expected)?;
        check_unset("share.acquire.mode", self.share_acquire_mode.as_deref(), expected)
    }

    fn check_classic_protocol_settings(&self) -> Result<()> {
        let (heartbeat, session) = (self.get_heartbeat_interval(), self.get_session_timeout());
        if session <= heartbeat {
            let (heartbeat, session) = (whole_millis(heartbeat), whole_millis(session));
            return Err(Error::illegal_argument(format!(
                "heartbeat.interval.ms is {heartbeat} and must be less than session.timeout.ms, which is {session}"
            )));
        }
        let strategies = self.get_partition_assignment_strategy();
        let is_repeated = |(at, strategy): (usize, &AssignmentStrategy)| {
            strategies.iter().take(at).any(|other| other.name() == strategy.name())
        };
        if strategies.iter().enumerate().any(is_repeated) {
            return Err(invalid_config_error(
                "partition.assignment.strategy",
                &comma_separated_names(strategies),
                "a list without duplicate names",
            ));
        }
        if !strategies.is_empty() && self.get_rebalance_protocol().is_none() {
            let names = comma_separated_names(strategies);
            return Err(Error::illegal_argument(format!(
                "the strategies in partition.assignment.strategy ({names}) have no rebalance protocol in common"
            )));
        }
        Ok(())
    }
}

impl ConsumerConfig {
    /// `interceptor.classes`: appends an interceptor to the chain. Default none.
    ///
    /// Consumers created from clones of this configuration share the interceptors.
    pub fn interceptor(mut self, interceptor: impl ConsumerInterceptor + 'static) -> Self {
        self.interceptors.push(Arc::new(interceptor));
        self
    }
}

/// Crate-internal getters. They have the prefix `get_`, because the builder-style setters use the unprefixed names.
impl ConsumerConfig {
    pub(crate) fn get_interceptors(&self) -> &[Arc<dyn ConsumerInterceptor>] {
        &self.interceptors
    }

    /// Returns the auto-commit interval, or `None` if automatic commits are disabled.
    pub(crate) fn auto_commit_interval_if_enabled(&self) -> Option<Duration> {
        self.enable_auto_commit.unwrap_or(self.group_id.is_some()).then_some(self.auto_commit_interval)
    }

    /// Returns the assignment strategies in order of preference. If the list is empty, the consumer cannot subscribe.
    pub(crate) fn get_partition_assignment_strategy(&self) -> &[AssignmentStrategy] {
        const DEFAULT: &[AssignmentStrategy] = &[AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky];
        self.partition_assignment_strategy.as_deref().unwrap_or(DEFAULT)
    }

    /// Returns a rebalance protocol that all strategies support, preferring the cooperative one.
    pub(crate) fn get_rebalance_protocol(&self) -> Option<RebalanceProtocol> {
        common_protocol(self.get_partition_assignment_strategy())
    }

    pub(crate) fn get_session_timeout(&self) -> Duration {
        self.session_timeout.unwrap_or(Duration::from_secs(45))
    }

    pub(crate) fn get_heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval.unwrap_or(Duration::from_secs(3))
    }
}

impl ConsumerConfig {
    /// Returns `client.id`, or by default `consumer-<group>-<instance id>`. `consumer_number` replaces the instance id if there
    /// is none. A long group id is truncated so that the result is a valid client id.
    ///
    /// Follows Kafka's `ConsumerConfig.maybeOverrideClientId`.
    pub(crate) fn get_client_id(&self, consumer_number: u64) -> String {
        if !self.client_id.is_empty() {
            return self.client_id.clone();
        }
        let group = self.group_id.as_deref().unwrap_or("null");
        let end = (0..=CLIENT_NAME_LEN_MAX - 300).rev().find(|end| group.is_char_boundary(*end));
        let group = group.get(..end.unwrap_or(0)).unwrap_or_default();
        match &self.group_instance_id {
            Some(id) => format!("consumer-{group}-{id}"),
            None => format!("consumer-{group}-{consumer_number}"),
        }
    }

    pub(crate) fn get_client_rack(&self) -> Option<&str> {
        Some(self.client_rack.as_str()).filter(|rack| !rack.is_empty())
    }

    /// Returns the server-side assignor that the member requests, if any.
    pub(crate) fn get_group_remote_assignor(&self) -> Option<&str> {
        self.group_remote_assignor.as_deref().filter(|name| !name.trim().is_empty())
    }

    /// Returns the initial and the maximum retry backoff.
    pub(crate) fn initial_and_max_retry_backoff(&self) -> (Duration, Duration) {
        (self.retry_backoff.min(self.retry_backoff_max), self.retry_backoff_max)
    }
}
