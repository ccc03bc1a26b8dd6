//! The keys of `ServerConfig`, with their ranges, defaults and setters.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::keys::{
    self, BOOLEAN, COUNT, I32_MAX, INT_MILLIS, POSITIVE_INT_MILLIS, SettingKey, SettingValue, accepts,
    invalid_config_error, satisfies, settings,
};
use super::topic::settings::TopicConfig;
use crate::error::Result;

settings! {
    /// The listeners, security settings and resource limits of a [`Server`](crate::server::Server), with Kafka's names.
    /// Setters accept any value. [`Server::bind`](crate::server::Server::bind) reports a value out of range as
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig).
    ///
    /// ```
    /// use thalweg::server::ServerConfig;
    ///
    /// let config = ServerConfig::new().listeners("127.0.0.1:0").num_partitions(4);
    /// assert!(config.to_properties().contains(&("num.partitions", "4".to_owned())));
    /// ```
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ServerConfig in SERVER_KEYS {
        /// `listeners`: a comma-separated list of addresses to listen on. Each is `HOST:PORT` or `NAME://HOST:PORT`,
        /// where the name is `PLAINTEXT`, `SSL`, `SASL_PLAINTEXT`, `SASL_SSL` or a name from
        /// `listener.security.protocol.map`. An address without a name uses TLS if a certificate is configured, and
        /// SASL if credentials are. Port 0 picks a free port. The default, `127.0.0.1:9092`, is reachable only from the
        /// same machine.
        "listeners" in "a comma-separated list of HOST:PORT or NAME://HOST:PORT" if |text: &String| !text.trim().is_empty();
        listeners: String = "127.0.0.1:9092".to_owned(), get_listeners.as_str() -> &str;
        fn listeners(addresses: impl Into<String>) = addresses.into();

        /// `advertised.listeners`: the addresses at which clients reach the listeners, matched by name or by order. A client
        /// bootstraps from any address, and then uses the advertised one.
        "advertised.listeners" in "the same format as listeners";
        advertised_listeners: Option<String> = None, get_advertised_listeners.as_deref() -> Option<&str>;
        fn advertised_listeners(addresses: impl Into<String>) = Some(addresses.into());

        /// `listener.security.protocol.map`: the protocol of each listener name, such as `INSIDE:PLAINTEXT,OUTSIDE:SASL_SSL`.
        "listener.security.protocol.map" in "a comma-separated list of NAME:PROTOCOL";
        listener_security_protocol_map: String = String::new(), get_listener_security_protocol_map.as_str() -> &str;
        fn listener_security_protocol_map(map: impl Into<String>) = map.into();

        /// `num.network.threads`: the number of threads that serve connections. Default: one per core, at most 8. Range
        /// 1 to 1024.
        "num.network.threads" in "1 to 1024" if |count: &Option<usize>| count.is_none_or(|count| (1..=1024).contains(&count));
        num_network_threads: Option<usize> = None, get_num_network_threads;
        fn num_network_threads(count: usize) = Some(count);

        /// `any.replication.factor` (not a Kafka key): whether a request for a topic with several replicas creates it with one,
        /// and logs a warning. Replica assignments, `min.insync.replicas` and `remote.storage.enable` are then accepted too,
        /// and have no effect. Default false: such a request is rejected.
        "any.replication.factor" in BOOLEAN;
        any_replication_factor(is_accepted): bool = false, get_any_replication_factor;

        /// `auto.create.topics.enable`: whether a topic is created when a client first asks for it. Default true.
        "auto.create.topics.enable" in BOOLEAN;
        auto_create_topics_enable(enable): bool = true, get_auto_create_topics_enable;

        /// `num.partitions`: the number of partitions of a new topic if the client does not specify it. Default 1, range 1 to
        /// 10000.
        "num.partitions" in "1 to 10000" if |count| (1..=10_000).contains(count);
        num_partitions(count): i32 = 1, get_num_partitions;

        /// `group.share.max.size`: the maximum number of remote members of a share group. Default 200, range 1 to 1000.
        "group.share.max.size" in "1 to 1000" if |count| (1..=1000).contains(count);
        group_share_max_size(count): usize = 200, get_group_share_max_size;

        /// `group.share.session.timeout.ms`: how long a remote member of a share group may send no heartbeat before it
        /// is removed and its records are released. A group can override it. Default 45000, range 1 to 2147483647.
        "group.share.session.timeout.ms" in POSITIVE_INT_MILLIS;
        group_share_session_timeout(time): Duration = Duration::from_secs(45), get_group_share_session_timeout;

        /// `group.share.heartbeat.interval.ms`: the time between two heartbeats of a remote member of a share group. It
        /// determines how soon the member learns of new partitions or a restart. A group can override it. Default 5000,
        /// at least 1 and less than the session timeout.
        "group.share.heartbeat.interval.ms" in POSITIVE_INT_MILLIS;
        group_share_heartbeat_interval(time): Duration = Duration::from_secs(5), get_group_share_heartbeat_interval;

        /// `socket.request.max.bytes`: the maximum size of a request. Default 17825792 (17 MiB, which is 16 MiB plus
        /// the largest batch that topics accept by default), range 1024 to 2147483647. At the default, the limit of `Produce`
        /// requests grows with the largest `max.message.bytes` of any topic, up to `queued.max.request.bytes`.
        "socket.request.max.bytes" in "1024 to 2147483647 bytes" if |bytes| (1024..=I32_MAX as usize).contains(bytes);
        socket_request_max_bytes(bytes): usize = 17 << 20, get_socket_request_max_bytes;

        /// `queued.max.request.bytes`: the memory budget of all requests, beyond 128 KiB for each connection. When it
        /// is used up, the server reads one large request at a time. Responses that clients have not read yet have a
        /// separate budget of the same size, and so does a batch that is being decompressed. Group members, fetch
        /// sessions and the buffered records of share groups each have a budget of half this size.
        /// Default 268435456 (256 MiB), range 1048576 to 2147483647. At the default, it is at most an eighth of the process's memory
        /// limit, or `socket.request.max.bytes` if that is more.
        "queued.max.request.bytes" in "1048576 to 2147483647 bytes" if |bytes| (1_048_576..=I32_MAX as usize).contains(bytes);
        queued_max_request_bytes(bytes): usize = 256 << 20, get_queued_max_request_bytes;

        /// `max.connections`: the maximum number of open connections. Further connections are closed immediately.
        /// Default 1024, range 1 to 2147483647.
        "max.connections" in COUNT;
        max_connections(count): usize = 1024, get_max_connections;

        /// `max.connections.per.ip`: the maximum number of connections from one remote address. Default 256, range 1 to
        /// 2147483647.
        "max.connections.per.ip" in COUNT;
        max_connections_per_ip(count): usize = 256, get_max_connections_per_ip;

        /// `max.connection.creation.rate`: the maximum number of new connections per second from one address, not
        /// counting this machine's own. Further connections are closed immediately. Default 100, range 1 to 2147483647.
        "max.connection.creation.rate" in COUNT;
        max_connection_creation_rate(count): usize = 100, get_max_connection_creation_rate;

        /// `max.topics` (not a Kafka key): the number of topics at which clients can create no more. Internal topics do not
        /// count. Default 100000, range 1 to 2147483647.
        "max.topics" in COUNT;
        max_topics(count): usize = 100_000, get_max_topics;

        /// `max.partitions` (not a Kafka key): the number of partitions, in all topics together, up to which clients can
        /// create them. Internal topics do not count. Default 200000, range 1 to 2147483647.
        "max.partitions" in COUNT;
        max_partitions(count): usize = 200_000, get_max_partitions;

        /// `max.groups` (not a Kafka key): the number of consumer groups and share groups at which clients can create no
        /// more. Default 100000, range 1 to 2147483647.
        "max.groups" in COUNT;
        max_groups(count): usize = 100_000, get_max_groups;

        /// `max.transactional.ids` (not a Kafka key): the number of transactional ids at which clients can use no new ones.
        /// An id counts until `transactional.id.expiration.ms` has passed. Default 1000000, range 1 to 2147483647.
        "max.transactional.ids" in COUNT;
        max_transactional_ids(count): usize = 1_000_000, get_max_transactional_ids;

        /// `max.producer.ids` (not a Kafka key): the number of idempotent and transactional producers at which partitions
        /// accept no new ones from clients. A producer counts once for each partition that it has written to, until
        /// `producer.id.expiration.ms` has passed. Default 1000000, range 1 to 2147483647.
        "max.producer.ids" in COUNT;
        max_producer_ids(count): usize = 1_000_000, get_max_producer_ids;

        /// `max.committed.offset.bytes` (not a Kafka key): the size of the committed offsets of all groups at which clients
        /// can add no more. They can still replace offsets. An offset counts with its group id, its topic name, its
        /// metadata (at least 64 bytes) and 64 more bytes. Default 1073741824 (1 GiB), range 1 to 2147483647.
        "max.committed.offset.bytes" in COUNT;
        max_committed_offset_bytes(bytes): usize = 1 << 30, get_max_committed_offset_bytes;

        /// `socket.transfer.timeout.ms` (not a Kafka key): how long a client may take to send the rest of a request, or
        /// to read a response, before its connection is closed. Default 60000, range 1 to 2147483647.
        "socket.transfer.timeout.ms" in POSITIVE_INT_MILLIS;
        socket_transfer_timeout(time): Duration = Duration::from_secs(60), get_socket_transfer_timeout;

        /// `connections.max.idle.ms`: how long a connection without requests stays open. Default 600000 (10 minutes), range 1
        /// to 2147483647.
        "connections.max.idle.ms" in POSITIVE_INT_MILLIS;
        connections_max_idle(time): Duration = Duration::from_secs(600), get_connections_max_idle;

        /// `connection.failed.authentication.delay.ms`: the delay before the server responds to a failed
        /// authentication. Default 100, range 0 to 2147483647.
        "connection.failed.authentication.delay.ms" in INT_MILLIS;
        connection_failed_authentication_delay(time): Duration = Duration::from_millis(100),
            get_connection_failed_authentication_delay;

        /// `authentication.timeout.ms` (not a Kafka key): how long a new connection may take for TLS and SASL together. Default
        /// 10000, range 1 to 2147483647.
        "authentication.timeout.ms" in POSITIVE_INT_MILLIS;
        authentication_timeout(time): Duration = Duration::from_secs(10), get_authentication_timeout;

        /// `connections.max.reauth.ms`: the time after which a client must authenticate again. Default 0, which means never.
        /// Range 0 to 2147483647.
        "connections.max.reauth.ms" in INT_MILLIS;
        connections_max_reauth(time): Duration = Duration::ZERO, get_connections_max_reauth;

        /// `ssl.certificate.location` (librdkafka's name): a PEM file with the server's certificate, followed by its
        /// certificate chain.
        "ssl.certificate.location" in "a PEM file";
        ssl_certificate_location: Option<PathBuf> = None;
        fn ssl_certificate_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.key.location` (librdkafka's name): a PEM file with the server's unencrypted private key. The file may
        /// be readable by its group, but not by other users.
        "ssl.key.location" in "a PEM file";
        ssl_key_location: Option<PathBuf> = None;
        fn ssl_key_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.ca.location` (librdkafka's name): a PEM file with the certificate authorities that are trusted to sign
        /// client certificates.
        "ssl.ca.location" in "a PEM file";
        ssl_ca_location: Option<PathBuf> = None, get_ssl_ca_location.as_deref() -> Option<&Path>;
        fn ssl_ca_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.client.auth`: whether clients present a certificate. Default `none`.
        "ssl.client.auth" in "none, requested or required";
        ssl_client_auth(auth): ClientAuth = ClientAuth::None, get_ssl_client_auth;

        /// `credentials.file` (not a Kafka key): the file of SASL users, as written by
        /// [`set_password`](crate::server::set_password). It must be readable only by its owner.
        "credentials.file" in "a file";
        credentials_file: Option<PathBuf> = None, get_credentials_file.as_deref() -> Option<&Path>;
        fn credentials_file(file: impl Into<PathBuf>) = Some(file.into());

        /// `sasl.plain.without.tls` (not a Kafka key): whether PLAIN, which sends the password itself, is offered on connections
        /// that are not encrypted. Default false.
        "sasl.plain.without.tls" in BOOLEAN;
        sasl_plain_without_tls(is_offered): bool = false, get_sasl_plain_without_tls;

        /// `acl.file` (not a Kafka key): a file of [rules](crate::manual::server) for what each principal may do. Without it,
        /// every authenticated client may do everything.
        "acl.file" in "a file";
        acl_file: Option<PathBuf> = None, get_acl_file.as_deref() -> Option<&Path>;
        fn acl_file(file: impl Into<PathBuf>) = Some(file.into());

        /// `open.to.everyone` (not a Kafka key): whether other machines may connect without encryption or authentication.
        /// Default false: a listener that other machines can reach must have both.
        "open.to.everyone" in BOOLEAN;
        open_to_everyone(is_open): bool = false, get_open_to_everyone;
    }
    without keys {
        topic_defaults: TopicConfig = TopicConfig::new();
    }
}

impl ServerConfig {
    /// Creates a configuration with the defaults.
    pub fn new() -> Self {
        ServerConfig::default()
    }

    /// Sets the default settings of topics that clients create. In properties, prefix each topic key with `topic.`, as
    /// in `topic.retention.ms`.
    pub fn topic_defaults(mut self, config: TopicConfig) -> Self {
        self.topic_defaults = config.into_defaults();
        self
    }

    /// Parses keys and values, such as `("num.partitions", "4")`.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) for an invalid value, conflicting values, or an unknown key.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let (mut config, mut topic_properties) = (ServerConfig::new(), Vec::new());
        for (name, text) in keys::normalize_properties(properties) {
            if let Some(name) = name.strip_prefix(TOPIC_DEFAULT_KEY_PREFIX) {
                topic_properties.push((name, text));
            } else if !keys::apply_property(SERVER_KEYS, &mut config, name, text)? {
                let near =
                    keys::find_by_most_similar_key(SERVER_KEYS.iter().map(|key| (key.name, key.typo_hint)), name);
                return Err(invalid_config_error(
                    name,
                    text,
                    near.unwrap_or("another key: the manual's settings page lists the server settings"),
                ));
            }
        }
        config.topic_defaults = TopicConfig::from_properties(topic_properties)?.into_defaults();
        config.check()?;
        Ok(config)
    }

    /// Returns whether a key belongs to [`from_properties`](Self::from_properties), for splitting a file that also has
    /// [`BrokerConfig`](crate::BrokerConfig) keys. All keys about TLS, SASL, ACLs and connections count as server keys,
    /// so that an unsupported one is rejected instead of being ignored.
    #[doc(hidden)]
    pub fn is_key(name: &str) -> bool {
        [
            TOPIC_DEFAULT_KEY_PREFIX,
            "acl.",
            "advertised.",
            "credentials.",
            "max.connection",
            "connections.",
            "socket.request.",
            "ssl.",
            "sasl.",
            "listener.",
            "super.users",
        ]
        .iter()
        .any(|prefix| name.starts_with(prefix))
            || SERVER_KEYS.iter().any(|key| key.name == name)
    }

    /// Returns every key that has a value, except for the topic defaults, in a fixed order and in the format that
    /// [`from_properties`](Self::from_properties) parses.
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        keys::to_properties(SERVER_KEYS, self)
    }

    pub(crate) fn check(&self) -> Result<()> {
        keys::check_value_ranges(SERVER_KEYS, self)?;
        self.topic_defaults.check()?;
        if self.group_share_session_timeout <= self.group_share_heartbeat_interval {
            let value = self.group_share_heartbeat_interval.as_millis().to_string();
            return Err(invalid_config_error(
                "group.share.heartbeat.interval.ms",
                &value,
                "less than group.share.session.timeout.ms",
            ));
        }
        self.check_tls()
    }

    fn check_tls(&self) -> Result<()> {
        let tls = (&self.ssl_certificate_location, &self.ssl_key_location, &self.ssl_ca_location, self.ssl_client_auth);
        let missing = |key, expected| Err(invalid_config_error(key, "unset", expected));
        match tls {
            (Some(_), None, ..) => missing(
                "ssl.key.location",
                "ssl.key.location to name the private key file, because ssl.certificate.location is set",
            ),
            (None, Some(_), ..) | (None, _, Some(_), _) => {
                missing("ssl.certificate.location", "the server's certificate, which TLS needs")
            }
            (.., Some(_), ClientAuth::None) => Err(invalid_config_error(
                "ssl.client.auth",
                "none",
                "ssl.client.auth to be required or requested, because ssl.ca.location is set",
            )),
            (.., None, ClientAuth::Requested | ClientAuth::Required) => missing(
                "ssl.ca.location",
                "ssl.ca.location to name the file of CAs that sign client certificates, because ssl.client.auth is set",
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn get_topic_defaults(&self) -> &TopicConfig {
        &self.topic_defaults
    }

    /// Returns the paths of the server's certificate and private key.
    pub(crate) fn ssl_certificate_and_key_paths(&self) -> Option<(&Path, &Path)> {
        self.ssl_certificate_location.as_deref().zip(self.ssl_key_location.as_deref())
    }
}

/// The prefix of topic defaults in server properties.
const TOPIC_DEFAULT_KEY_PREFIX: &str = "topic.";

/// Whether clients present a TLS certificate (`ssl.client.auth`). The certificate's common name is the client's
/// principal, unless the client also authenticates with SASL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientAuth {
    /// The server does not request a client certificate.
    None,
    /// A client certificate is optional. A client without one is `ANONYMOUS`.
    Requested,
    /// A client certificate is required.
    Required,
}

impl SettingValue for ClientAuth {
    fn to_text(&self) -> Option<String> {
        Some(format!("{self:?}").to_ascii_lowercase())
    }

    fn from_text(text: &str) -> Option<Self> {
        let all = [ClientAuth::None, ClientAuth::Requested, ClientAuth::Required];
        all.into_iter().find(|auth| auth.to_text().is_some_and(|name| name.eq_ignore_ascii_case(text)))
    }
}

impl SettingValue for PathBuf {
    fn to_text(&self) -> Option<String> {
        Some(self.display().to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| text.into())
    }
}
