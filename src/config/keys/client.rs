//! What the keys of producers and of consumers have in common.
//!
//! Applications bring the properties that they gave to Kafka's clients. So no key of Kafka's is refused: those that only mean
//! something between machines are kept, those that name Java classes are ignored, and one that is unknown is reported with
//! the known one that may have been meant.

use std::fmt;

use super::other::{is_bool, is_in};
use crate::config::keys::{self, I32_MAX, Key, invalid};
use crate::error::Result;

/// A key that Kafka's client does not have either, in the properties that a [`ProducerConfig`](crate::ProducerConfig) or a
/// [`ConsumerConfig`](crate::ConsumerConfig) was read from.
///
/// ```
/// use thalweg::ProducerConfig;
///
/// let config = ProducerConfig::from_properties([("linger.msec", "5")])?;
/// assert_eq!(config.unknown_keys()[0].to_string(), "linger.msec is not a key of producers; the nearest is linger.ms");
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnknownKey {
    /// The key, which has no effect.
    pub key: String,
    /// The key of such a client that was meant, if this is a mistake of typing; otherwise empty.
    pub nearest: &'static str,
    /// `producer` or `consumer`.
    pub(in crate::config) client: &'static str,
}

impl fmt::Display for UnknownKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not a key of {}s", self.key, self.client)?;
        match (self.nearest, self.client) {
            ("", "producer") => f.write_str(" and has no effect; ProducerConfig::to_properties lists them"),
            ("", _) => f.write_str(" and has no effect; ConsumerConfig::to_properties lists them"),
            (nearest, _) => write!(f, "; the nearest is {nearest}"),
        }
    }
}

/// The properties of a client that have no field.
#[derive(Clone, Debug, Default)]
pub(in crate::config) struct OtherProperties {
    pub(in crate::config) kept: KeptProperties,
    pub(in crate::config) unknown: Vec<UnknownKey>,
}

/// Properties that only mean something between machines, passwords among them: their values are not shown.
#[derive(Clone, Default)]
pub(in crate::config) struct KeptProperties(pub(in crate::config) Vec<(&'static str, String)>);

impl KeptProperties {
    pub(in crate::config) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }

    fn keep(&mut self, name: &'static str, text: &str) {
        self.0.retain(|(key, _)| *key != name);
        self.0.push((name, text.to_owned()));
    }
}

impl fmt::Debug for KeptProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(key, _)| key)).finish()
    }
}

/// The keys of the client that `C` configures.
pub(in crate::config) struct ClientKeys<C: 'static> {
    /// `producer` or `consumer`.
    pub(in crate::config) client: &'static str,
    /// Those that have a field, in the order in which they are written.
    pub(in crate::config) fields: &'static [Key<C>],
    /// Those of them that change nothing here.
    pub(in crate::config) no_effect: &'static [&'static str],
    /// Those that name Java classes, and what stands here in their place.
    pub(in crate::config) classes: &'static [(&'static str, &'static str)],
    /// Where `C` has what has no field.
    pub(in crate::config) others: fn(&mut C) -> &mut OtherProperties,
}

impl<C> ClientKeys<C> {
    /// Takes one property. Ranges of fields are left to [`keys::check`].
    pub(in crate::config) fn read_one(&self, config: &mut C, name: &str, text: &str) -> Result<()> {
        if keys::read_one(self.fields, config, name, text)? {
            if self.no_effect.contains(&name) {
                self.tell_no_effect(name);
            }
        } else if let Some(key) = KEPT.iter().find(|key| key.name == name) {
            if !(key.accepts)(text) {
                return Err(invalid(name, text, key.range));
            }
            self.tell_no_effect(name);
            (self.others)(config).kept.keep(key.name, text);
        } else if let Some(key) = SECURITY.iter().find(|key| **key == name) {
            self.tell_no_effect(name);
            (self.others)(config).kept.keep(key, text);
        } else if let Some((_, instead)) = self.classes.iter().find(|(key, _)| *key == name) {
            if !is_none(text) {
                tracing::warn!(key = name, class = text, "{name} names Java classes and is ignored; {instead}");
            }
        } else {
            let unknown = UnknownKey { key: name.to_owned(), nearest: self.nearest(name), client: self.client };
            tracing::warn!(key = name, nearest = unknown.nearest, "{unknown}");
            (self.others)(config).unknown.push(unknown);
        }
        Ok(())
    }

    fn tell_no_effect(&self, name: &str) {
        let client = self.client;
        tracing::info!(key = name, "{name} has no effect on a {client} that is in the same process as its broker");
    }

    /// The key that `name` can be, mistyped; empty if there is none.
    fn nearest(&self, name: &str) -> &'static str {
        let fields = self.fields.iter().map(|key| key.name);
        let kept = KEPT.iter().map(|key| key.name).chain(SECURITY.iter().copied());
        let classes = self.classes.iter().map(|(key, _)| *key);
        keys::nearest(fields.chain(classes).chain(kept).map(|key| (key, key)), name).unwrap_or_default()
    }
}

/// Whether the value of a key that names classes names none.
pub(in crate::config) fn is_none(text: &str) -> bool {
    matches!(text.trim(), "" | "null")
}

/// Longest `client.id` and `client.rack`, in bytes. The length of a string is 16 bits in the records of a group, and
/// the id of a member is its client's with 37 letters behind it.
pub(in crate::config) const NAME_LEN_MAX: usize = 32_700;

pub(in crate::config) fn is_name(name: &str) -> bool {
    name.len() <= NAME_LEN_MAX
}

/// A key of Kafka's that only means something between machines. Its value is kept as it is, for whoever asks.
struct Kept {
    name: &'static str,
    range: &'static str,
    accepts: fn(&str) -> bool,
}

const fn kept(name: &'static str, range: &'static str, accepts: fn(&str) -> bool) -> Kept {
    Kept { name, range, accepts }
}

/// Kept and compared with Kafka's range (ProducerConfig.configDef, ConsumerConfig.configDef).
const KEPT: &[Kept] = &[
    kept("bootstrap.servers", "a list that is not empty", |text| {
        text.split(',').any(|server| !server.trim().is_empty())
    }),
    kept("bootstrap.resolve.timeout.ms", "0 to 9223372036854775807 milliseconds", |text| is_in(text, 0, i64::MAX)),
    kept("client.dns.lookup", "use_all_dns_ips or resolve_canonical_bootstrap_servers_only", |text| {
        ["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"].contains(&text)
    }),
    kept("send.buffer.bytes", "-1 to 2147483647 bytes", |text| is_in(text, -1, I32_MAX as i64)),
    kept("receive.buffer.bytes", "-1 to 2147483647 bytes", |text| is_in(text, -1, I32_MAX as i64)),
    kept("reconnect.backoff.ms", "0 to 9223372036854775807 milliseconds", |text| is_in(text, 0, i64::MAX)),
    kept("reconnect.backoff.max.ms", "0 to 9223372036854775807 milliseconds", |text| is_in(text, 0, i64::MAX)),
    kept("socket.connection.setup.timeout.ms", "a number of milliseconds", |text| is_in(text, i64::MIN, i64::MAX)),
    kept("socket.connection.setup.timeout.max.ms", "a number of milliseconds", |text| is_in(text, i64::MIN, i64::MAX)),
    kept("connections.max.idle.ms", "a number of milliseconds", |text| is_in(text, i64::MIN, i64::MAX)),
    kept("metadata.recovery.strategy", "rebootstrap or none", |text| {
        ["rebootstrap", "none"].contains(&text.to_ascii_lowercase().as_str())
    }),
    kept("metadata.recovery.rebootstrap.trigger.ms", "0 to 9223372036854775807 milliseconds", |text| {
        is_in(text, 0, i64::MAX)
    }),
    kept("metadata.cluster.check.enable", "true or false", is_bool),
    kept("enable.metrics.push", "true or false", is_bool),
    kept("metrics.num.samples", "1 to 2147483647", |text| is_in(text, 1, I32_MAX as i64)),
    kept("metrics.sample.window.ms", "0 to 9223372036854775807 milliseconds", |text| is_in(text, 0, i64::MAX)),
    kept("metrics.recording.level", "INFO, DEBUG or TRACE", |text| ["INFO", "DEBUG", "TRACE"].contains(&text)),
    kept("metric.reporters", "any text", |_| true),
    kept("config.providers", "any text", |_| true),
    kept("security.protocol", "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL", |text| {
        ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&text.to_ascii_uppercase().as_str())
    }),
    kept("security.providers", "any text", |_| true),
    // Only consumers have it.
    kept("internal.throw.on.fetch.stable.offset.unsupported", "true or false", is_bool),
];

/// Kept as they are, whatever they say (ProducerConfig.configNames, ConsumerConfig.configNames).
const SECURITY: &[&str] = &[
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
