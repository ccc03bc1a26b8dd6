//! Property parsing that producers and consumers share.
//!
//! Applications reuse the properties that they gave to Kafka's clients, so no Kafka key is rejected. Network keys are
//! stored without effect, keys that name Java classes are ignored, and an unknown key is reported together with the
//! most similar known key.

use std::fmt;

use super::other::{IgnoredKey, bool_key, ignored_key, is_integer_in_range, key_without_effect, millis_key};
use crate::config::keys::{self, I32_MAX, SettingKey, invalid_config_error};
use crate::error::{Error, ErrorKind, Result};

/// A key in the properties of a [`ProducerConfig`](crate::ProducerConfig) or a
/// [`ConsumerConfig`](crate::ConsumerConfig) that neither this crate nor Kafka's client knows.
///
/// ```
/// use thalweg::ProducerConfig;
///
/// let config = ProducerConfig::from_properties([("linger.msec", "5")])?;
/// let message = config.unknown_keys()[0].to_string();
/// assert_eq!(message, "linger.msec is not a known configuration key for producers; the nearest is linger.ms");
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnknownKey {
    /// The key, which has no effect.
    pub key: String,
    /// The most similar known key, if the unknown key looks like a typo of it. Otherwise empty.
    pub nearest: &'static str,
    /// The kind of client, such as `producer` or `consumer`.
    pub(in crate::config) client: &'static str,
}

impl fmt::Display for UnknownKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not a known configuration key for {}s", self.key, self.client)?;
        match (self.nearest, self.client) {
            ("", "producer") => f.write_str(" and has no effect; ProducerConfig::to_properties lists the valid keys"),
            ("", _) => f.write_str(" and has no effect; ConsumerConfig::to_properties lists the valid keys"),
            (nearest, _) => write!(f, "; the nearest is {nearest}"),
        }
    }
}

/// The Kafka properties that a user passed to a producer or consumer, but for which its configuration struct has no
/// field.
#[derive(Clone, Debug, Default)]
pub(in crate::config) struct PropertiesWithoutField {
    pub(in crate::config) network: NetworkProperties,
    pub(in crate::config) unknown: Vec<UnknownKey>,
}

/// Network and security properties, stored as text. `Debug` omits the values, because they include passwords.
#[derive(Clone, Default)]
pub(in crate::config) struct NetworkProperties(pub(in crate::config) Vec<(&'static str, String)>);

impl NetworkProperties {
    pub(in crate::config) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }

    fn insert(&mut self, name: &'static str, text: &str) {
        self.0.retain(|(key, _)| *key != name);
        self.0.push((name, text.to_owned()));
    }
}

impl fmt::Debug for NetworkProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(key, _)| key)).finish()
    }
}

/// Describes the configuration keys that one kind of client accepts. `C` is `ProducerConfig` or `ConsumerConfig`.
pub(in crate::config) struct ClientKeys<C: 'static> {
    /// The kind of client, for messages, such as `producer` or `consumer`.
    pub(in crate::config) client: &'static str,
    /// The configuration keys that are stored in a field of `C`, in the order in which `to_properties` returns them.
    pub(in crate::config) fields: &'static [SettingKey<C>],
    /// The names of the keys in `fields` that have no effect when the broker is embedded in this process.
    pub(in crate::config) no_effect: &'static [&'static str],
    /// The keys that name Java classes, each with a hint about what to use instead.
    pub(in crate::config) classes: &'static [(&'static str, &'static str)],
    /// Returns the part of the configuration struct `C` that stores the properties that have no field of their own.
    pub(in crate::config) others: fn(&mut C) -> &mut PropertiesWithoutField,
}

impl<C> ClientKeys<C> {
    /// Parses one property and stores it in `config`. Whether the value is in range is checked later, by
    /// `check_value_ranges`.
    pub(in crate::config) fn apply_property(&self, config: &mut C, name: &str, text: &str) -> Result<()> {
        if keys::apply_property(self.fields, config, name, text)? {
            if self.no_effect.contains(&name) {
                self.log_ignored_key(name);
            }
        } else if let Some(key) = network_keys().find(|key| key.name == name) {
            if !(key.accepts)(text) {
                return Err(invalid_config_error(name, text, key.expected));
            }
            self.log_ignored_key(name);
            (self.others)(config).network.insert(key.name, text);
        } else if let Some((_, instead)) = self.classes.iter().find(|(key, _)| *key == name) {
            if !is_empty_or_null_class_name(text) {
                tracing::warn!(key = name, class = text, "{name} names Java classes and is ignored; {instead}");
            }
        } else {
            let unknown =
                UnknownKey { key: name.to_owned(), nearest: self.suggest_key_for_typo(name), client: self.client };
            tracing::warn!(key = name, nearest = unknown.nearest, "{unknown}");
            (self.others)(config).unknown.push(unknown);
        }
        Ok(())
    }

    fn log_ignored_key(&self, name: &str) {
        let client = self.client;
        tracing::info!(key = name, "{name} has no effect on a {client} that is in the same process as its broker");
    }

    /// Returns the known key of which `name` could be a typo, or an empty string if there is none.
    fn suggest_key_for_typo(&self, name: &str) -> &'static str {
        let fields = self.fields.iter().map(|key| key.name);
        let network = network_keys().map(|key| key.name);
        let classes = self.classes.iter().map(|(key, _)| *key);
        keys::find_by_most_similar_key(fields.chain(classes).chain(network).map(|key| (key, key)), name)
            .unwrap_or_default()
    }
}

/// Returns whether `text`, the value of a setting that names a Java class, is empty or `null`.
pub(in crate::config) fn is_empty_or_null_class_name(text: &str) -> bool {
    matches!(text.trim(), "" | "null")
}

/// The maximum length of `client.id` and `client.rack`, in bytes. Group records store string lengths in 16 bits, and a
/// member id is the client id plus 37 characters.
pub(in crate::config) const CLIENT_NAME_LEN_MAX: usize = 32_700;

/// The maximum length of a group id, in bytes. Group records store the length in 16 bits.
const GROUP_ID_LEN_MAX: usize = 32_767;

pub(in crate::config) fn check_group_id(group: &str) -> Result<()> {
    if group.trim().is_empty() {
        return Err(Error::new(ErrorKind::InvalidGroupId));
    }
    if GROUP_ID_LEN_MAX < group.len() {
        return Err(invalid_config_error("group.id", group, "at most 32767 bytes"));
    }
    Ok(())
}

/// Returns the keys that [`NetworkProperties`] stores.
fn network_keys() -> impl Iterator<Item = IgnoredKey> {
    NETWORK_KEYS.iter().copied().chain(SECURITY_KEYS.iter().copied().map(key_without_effect))
}

/// Returns a key whose value is a duration that may be negative.
const fn signed_millis_key(name: &'static str) -> IgnoredKey {
    ignored_key(name, "a number of milliseconds", |text| is_integer_in_range(text, i64::MIN, i64::MAX))
}

/// The network keys, with the ranges from Kafka's `ProducerConfig.configDef` and `ConsumerConfig.configDef`.
/// Their values are validated and stored as text, and `to_properties` returns them.
const NETWORK_KEYS: &[IgnoredKey] = &[
    ignored_key("bootstrap.servers", "a list that is not empty", |text| {
        text.split(',').any(|server| !server.trim().is_empty())
    }),
    millis_key("bootstrap.resolve.timeout.ms"),
    ignored_key("client.dns.lookup", "use_all_dns_ips or resolve_canonical_bootstrap_servers_only", |text| {
        ["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"].contains(&text)
    }),
    ignored_key("send.buffer.bytes", "-1 to 2147483647 bytes", |text| is_integer_in_range(text, -1, I32_MAX as i64)),
    ignored_key("receive.buffer.bytes", "-1 to 2147483647 bytes", |text| is_integer_in_range(text, -1, I32_MAX as i64)),
    millis_key("reconnect.backoff.ms"),
    millis_key("reconnect.backoff.max.ms"),
    signed_millis_key("socket.connection.setup.timeout.ms"),
    signed_millis_key("socket.connection.setup.timeout.max.ms"),
    signed_millis_key("connections.max.idle.ms"),
    ignored_key("metadata.recovery.strategy", "rebootstrap or none", |text| {
        ["rebootstrap", "none"].contains(&text.to_ascii_lowercase().as_str())
    }),
    millis_key("metadata.recovery.rebootstrap.trigger.ms"),
    bool_key("metadata.cluster.check.enable"),
    bool_key("enable.metrics.push"),
    ignored_key("metrics.num.samples", "1 to 2147483647", |text| is_integer_in_range(text, 1, I32_MAX as i64)),
    millis_key("metrics.sample.window.ms"),
    ignored_key("metrics.recording.level", "INFO, DEBUG or TRACE", |text| ["INFO", "DEBUG", "TRACE"].contains(&text)),
    key_without_effect("metric.reporters"),
    key_without_effect("config.providers"),
    ignored_key("security.protocol", "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL", |text| {
        ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&text.to_ascii_uppercase().as_str())
    }),
    key_without_effect("security.providers"),
    // Only consumers have this key.
    bool_key("internal.throw.on.fetch.stable.offset.unsupported"),
];

/// The TLS and SASL keys, from Kafka's `ProducerConfig.configNames` and `ConsumerConfig.configNames`. Their values are
/// stored without validation.
const SECURITY_KEYS: &[&str] = &[
    "sasl.client.callback.handler.class",
    "sasl.jaas.config",
    "sasl.kerberos.kinit.cmd",
    "sasl.kerberos.min.time.before.relogin",
    "sasl.kerberos.service.name",
    "sasl.kerberos.ticket.renew.jitter",
    "sasl.kerberos.ticket.renew.window.factor",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.login.refresh.buffer.seconds",
    "sasl.login.refresh.min.period.seconds",
    "sasl.login.refresh.window.factor",
    "sasl.login.refresh.window.jitter",
    "sasl.login.retry.backoff.max.ms",
    "sasl.login.retry.backoff.ms",
    "sasl.mechanism",
    "sasl.oauthbearer.assertion.algorithm",
    "sasl.oauthbearer.assertion.claim.aud",
    "sasl.oauthbearer.assertion.claim.exp.seconds",
    "sasl.oauthbearer.assertion.claim.iss",
    "sasl.oauthbearer.assertion.claim.jti.include",
    "sasl.oauthbearer.assertion.claim.nbf.seconds",
    "sasl.oauthbearer.assertion.claim.sub",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.assertion.private.key.file",
    "sasl.oauthbearer.assertion.private.key.passphrase",
    "sasl.oauthbearer.assertion.template.file",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.oauthbearer.token.endpoint.url",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.engine.factory.class",
    "ssl.key.password",
    "ssl.keymanager.algorithm",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];
