//! The settings of a server for Kafka's clients.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::keys::{
    self, I32_MAX, Key, Value, accepts, holds, invalid, is_count, is_int_millis, is_some_millis, settings,
};
use super::topic::config::in_whole_millis;
use super::topic::settings::TopicConfig;
use crate::error::Result;

settings! {
    /// Where a [`Server`](crate::server::Server) listens, and what clients may use of the machine, with Kafka's names. Setters accept
    /// everything; a value out of range is reported with [`InvalidConfig`](crate::ErrorKind::InvalidConfig) by
    /// [`Server::bind`](crate::server::Server::bind).
    ///
    /// ```
    /// use thalweg::server::ServerConfig;
    ///
    /// let config = ServerConfig::new().listeners("127.0.0.1:0").num_partitions(4);
    /// assert!(config.to_properties().contains(&("num.partitions", "4".to_owned())));
    /// ```
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ServerConfig in SERVER_KEYS {
        /// `listeners`: the addresses that clients connect to, with commas in between: `HOST:PORT`, or `NAME://HOST:PORT`, where the
        /// name is `PLAINTEXT`, `SSL`, `SASL_PLAINTEXT`, `SASL_SSL` or one of `listener.security.protocol.map`. An address without a
        /// name has TLS if there is a certificate, and SASL if there are credentials. Port 0 is any that is free.
        /// Default `127.0.0.1:9092`: programs on the same machine.
        "listeners" in "HOST:PORT or NAME://HOST:PORT, with commas in between" if |text: &String| !text.trim().is_empty();
        listeners: String = "127.0.0.1:9092".to_owned();
        fn listeners(addresses: impl Into<String>) = addresses.into();

        /// `advertised.listeners`: the addresses at which clients reach the listeners, matched by name or by order. A client
        /// bootstraps from any address, and then uses the advertised one.
        "advertised.listeners" in "as listeners";
        advertised_listeners: Option<String> = None;
        fn advertised_listeners(addresses: impl Into<String>) = Some(addresses.into());

        /// `listener.security.protocol.map`: the protocol of each listener name, such as `INSIDE:PLAINTEXT,OUTSIDE:SASL_SSL`.
        "listener.security.protocol.map" in "NAME:PROTOCOL, with commas in between";
        listener_security_protocol_map: String = String::new();
        fn listener_security_protocol_map(map: impl Into<String>) = map.into();

        /// `num.network.threads`: threads that serve connections. Default: one for each processor, at most 8. Range 1 to 1024.
        "num.network.threads" in "1 to 1024" if |count: &Option<usize>| count.is_none_or(|count| (1..=1024).contains(&count));
        num_network_threads: Option<usize> = None;
        fn num_network_threads(count: usize) = Some(count), get_num_network_threads;

        /// `any.replication.factor` (not a Kafka key): whether a request for a topic with several replicas creates it with one,
        /// and logs a warning. Default false: such a request is rejected.
        "any.replication.factor" in "true or false";
        any_replication_factor: bool = false;
        fn any_replication_factor(is_accepted: bool) = is_accepted, get_any_replication_factor;

        /// `auto.create.topics.enable`: whether a topic is created when a client first asks for it. Default true.
        "auto.create.topics.enable" in "true or false";
        auto_create_topics_enable: bool = true;
        fn auto_create_topics_enable(enable: bool) = enable, get_auto_create_topics_enable;

        /// `num.partitions`: the number of partitions of a new topic if the client does not specify it. Default 1, range 1 to
        /// 10000.
        "num.partitions" in "1 to 10000" if |count| (1..=10_000).contains(count);
        num_partitions: i32 = 1;
        fn num_partitions(count: i32) = count, get_num_partitions;

        /// `group.share.max.size`: remote members of one share group. Default 200, range 1 to 1000.
        "group.share.max.size" in "1 to 1000" if |count| (1..=1000).contains(count);
        group_share_max_size: usize = 200;
        fn group_share_max_size(count: usize) = count, get_group_share_max_size;

        /// `group.share.session.timeout.ms`: how long a remote member of a share group may send no heartbeat before it is taken out and
        /// its records are released. A group can have its own. Default 45000, range 1 to 2147483647.
        "group.share.session.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_share_session_timeout: Duration = Duration::from_secs(45);
        fn group_share_session_timeout(time: Duration) = in_whole_millis(time), get_group_share_session_timeout;

        /// `group.share.heartbeat.interval.ms`: how often such a member sends one, and so how soon it learns of new partitions and of a
        /// restart. A group can have its own. Default 5000, at least 1 and less than the time-out.
        "group.share.heartbeat.interval.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_share_heartbeat_interval: Duration = Duration::from_secs(5);
        fn group_share_heartbeat_interval(time: Duration) = in_whole_millis(time), get_group_share_heartbeat_interval;

        /// `socket.request.max.bytes`: the largest request. Default 17825792 (17 MiB: 16, and the largest batch that topics take by
        /// default), range 1024 to 2147483647.
        "socket.request.max.bytes" in "1024 to 2147483647 bytes" if |bytes| (1024..=I32_MAX as usize).contains(bytes);
        socket_request_max_bytes: usize = 17 << 20;
        fn socket_request_max_bytes(bytes: usize) = bytes, get_socket_request_max_bytes;

        /// `queued.max.request.bytes`: what all requests may take of the memory, beyond 128 KiB for each connection. When it is used up,
        /// one large request is read at a time. Answers that clients have yet to read have as much again, and so has a batch while it is
        /// decompressed. Members of groups have half as much. Default 268435456 (256 MiB), range 1048576 to 2147483647.
        "queued.max.request.bytes" in "1048576 to 2147483647 bytes" if |bytes| (1_048_576..=I32_MAX as usize).contains(bytes);
        queued_max_request_bytes: usize = 256 << 20;
        fn queued_max_request_bytes(bytes: usize) = bytes, get_queued_max_request_bytes;

        /// `max.connections`: connections at the same time. What comes beyond is closed at once. Default 1024, range 1 to 2147483647.
        "max.connections" in "1 to 2147483647" if is_count;
        max_connections: usize = 1024;
        fn max_connections(count: usize) = count, get_max_connections;

        /// `max.connections.per.ip`: the maximum number of connections from one remote address. Default 256, range 1 to
        /// 2147483647.
        "max.connections.per.ip" in "1 to 2147483647" if is_count;
        max_connections_per_ip: usize = 256;
        fn max_connections_per_ip(count: usize) = count, get_max_connections_per_ip;

        /// `max.connection.creation.rate`: new connections a second from one address that is not this machine's own. What comes
        /// beyond is closed at once. Default 100, range 1 to 2147483647.
        "max.connection.creation.rate" in "1 to 2147483647" if is_count;
        max_connection_creation_rate: usize = 100;
        fn max_connection_creation_rate(count: usize) = count, get_max_connection_creation_rate;

        /// `socket.transfer.timeout.ms` (not a Kafka key): how long a client may take to send the rest of a request, or to read an
        /// answer. Then its connection is closed. Default 60000, range 1 to 2147483647.
        "socket.transfer.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        socket_transfer_timeout: Duration = Duration::from_secs(60);
        fn socket_transfer_timeout(time: Duration) = in_whole_millis(time), get_socket_transfer_timeout;

        /// `connections.max.idle.ms`: how long a connection without requests stays open. Default 600000 (10 minutes), range 1
        /// to 2147483647.
        "connections.max.idle.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        connections_max_idle: Duration = Duration::from_secs(600);
        fn connections_max_idle(time: Duration) = in_whole_millis(time), get_connections_max_idle;

        /// `connection.failed.authentication.delay.ms`: the delay before a failed authentication is answered. Default 100,
        /// range 0 to 2147483647.
        "connection.failed.authentication.delay.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        connection_failed_authentication_delay: Duration = Duration::from_millis(100);
        fn connection_failed_authentication_delay(time: Duration) = in_whole_millis(time), get_connection_failed_authentication_delay;

        /// `authentication.timeout.ms` (not a Kafka key): how long a new connection may take for TLS and SASL together. Default
        /// 10000, range 1 to 2147483647.
        "authentication.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        authentication_timeout: Duration = Duration::from_secs(10);
        fn authentication_timeout(time: Duration) = in_whole_millis(time), get_authentication_timeout;

        /// `connections.max.reauth.ms`: the time after which a client must authenticate again. Default 0, which means never.
        /// Range 0 to 2147483647.
        "connections.max.reauth.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        connections_max_reauth: Duration = Duration::ZERO;
        fn connections_max_reauth(time: Duration) = in_whole_millis(time), get_connections_max_reauth;

        /// `ssl.certificate.location` (librdkafka's name): a PEM file with the server's certificate, followed by those that signed it.
        "ssl.certificate.location" in "a PEM file";
        ssl_certificate_location: Option<PathBuf> = None;
        fn ssl_certificate_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.key.location` (librdkafka's name): a PEM file with its private key, without a password. Other users must not be able to
        /// read it; its group may.
        "ssl.key.location" in "a PEM file";
        ssl_key_location: Option<PathBuf> = None;
        fn ssl_key_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.ca.location` (librdkafka's name): a PEM file with the authorities whose client certificates count.
        "ssl.ca.location" in "a PEM file";
        ssl_ca_location: Option<PathBuf> = None;
        fn ssl_ca_location(file: impl Into<PathBuf>) = Some(file.into());

        /// `ssl.client.auth`: whether clients present a certificate. Default `none`.
        "ssl.client.auth" in "none, requested or required";
        ssl_client_auth: ClientAuth = ClientAuth::None;
        fn ssl_client_auth(auth: ClientAuth) = auth, get_ssl_client_auth;

        /// `credentials.file` (not a Kafka key): the users for SASL, as [`set_password`](crate::server::set_password) writes them.
        /// Nobody but its owner must be able to read it.
        "credentials.file" in "a file";
        credentials_file: Option<PathBuf> = None;
        fn credentials_file(file: impl Into<PathBuf>) = Some(file.into());

        /// `sasl.plain.without.tls` (not a Kafka key): whether PLAIN, which sends the password itself, is offered on connections
        /// that are not encrypted. Default false.
        "sasl.plain.without.tls" in "true or false";
        sasl_plain_without_tls: bool = false;
        fn sasl_plain_without_tls(is_offered: bool) = is_offered, get_sasl_plain_without_tls;

        /// `acl.file` (not a Kafka key): a file of [rules](crate::manual::server) for what each principal may do. Without it,
        /// every authenticated client may do everything.
        "acl.file" in "a file";
        acl_file: Option<PathBuf> = None;
        fn acl_file(file: impl Into<PathBuf>) = Some(file.into());

        /// `open.to.everyone` (not a Kafka key): whether other machines may connect without encryption or authentication.
        /// Default false: a listener that other machines can reach must have both.
        "open.to.everyone" in "true or false";
        open_to_everyone: bool = false;
        fn open_to_everyone(is_open: bool) = is_open, get_open_to_everyone;
    }
    without keys {
        topic_defaults: TopicConfig = TopicConfig::new();
    }
}

impl ServerConfig {
    /// The defaults.
    pub fn new() -> Self {
        ServerConfig::defaults()
    }

    /// The settings of topics that clients create, as far as they name none. As text, each key of a topic behind `topic.`, such as
    /// `topic.retention.ms`.
    pub fn topic_defaults(mut self, config: TopicConfig) -> Self {
        self.topic_defaults = config;
        self
    }

    /// Reads keys and values, such as `("num.partitions", "4")`.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig), also for a key that a server does not have.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let (mut config, mut of_topics) = (ServerConfig::new(), Vec::new());
        for (name, text) in keys::as_typed(properties) {
            if let Some(name) = name.strip_prefix(OF_TOPICS) {
                of_topics.push((name, text));
            } else if !keys::read_one(SERVER_KEYS, &mut config, name, text)? {
                let near = keys::nearest(SERVER_KEYS.iter().map(|key| (key.name, key.instead)), name);
                return Err(invalid(name, text, near.unwrap_or("another key: the manual lists those of a server")));
            }
        }
        config.topic_defaults = TopicConfig::from_properties(of_topics)?;
        config.check()?;
        Ok(config)
    }

    /// Whether a key is for [`from_properties`](Self::from_properties), in a file that has those of a
    /// [`BrokerConfig`](crate::BrokerConfig), too. All keys about TLS, SASL, rights and connections are, so that none is without effect unnoticed.
    pub fn is_key(name: &str) -> bool {
        [
            OF_TOPICS,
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
        .any(|begin| name.starts_with(begin))
            || SERVER_KEYS.iter().any(|key| key.name == name)
    }

    /// Every key that has a value, but for those of topics, in a fixed order and in the spelling that
    /// [`from_properties`](Self::from_properties) reads.
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        keys::write(SERVER_KEYS, self)
    }

    pub(crate) fn check(&self) -> Result<()> {
        keys::check(SERVER_KEYS, self)?;
        self.topic_defaults.check()?;
        if self.group_share_session_timeout <= self.group_share_heartbeat_interval {
            let value = self.group_share_heartbeat_interval.as_millis().to_string();
            return Err(invalid(
                "group.share.heartbeat.interval.ms",
                &value,
                "less than group.share.session.timeout.ms",
            ));
        }
        match (&self.ssl_certificate_location, &self.ssl_key_location, &self.ssl_ca_location, self.ssl_client_auth) {
            (Some(_), None, ..) => Err(invalid("ssl.key.location", "unset", "the key of the certificate")),
            (None, Some(_), ..) | (None, _, Some(_), _) => {
                Err(invalid("ssl.certificate.location", "unset", "the server's certificate, which TLS needs"))
            }
            (.., Some(_), ClientAuth::None) => {
                Err(invalid("ssl.client.auth", "none", "required or requested, because ssl.ca.location is set"))
            }
            (.., None, ClientAuth::Requested | ClientAuth::Required) => {
                Err(invalid("ssl.ca.location", "unset", "the authorities that sign the certificates of clients"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn get_topic_defaults(&self) -> &TopicConfig {
        &self.topic_defaults
    }

    pub(crate) fn get_listener_security_protocol_map(&self) -> &str {
        &self.listener_security_protocol_map
    }

    /// The files of the certificate and of its key.
    pub(crate) fn get_ssl_identity(&self) -> Option<(&Path, &Path)> {
        self.ssl_certificate_location.as_deref().zip(self.ssl_key_location.as_deref())
    }

    pub(crate) fn get_ssl_ca_location(&self) -> Option<&Path> {
        self.ssl_ca_location.as_deref()
    }

    pub(crate) fn get_credentials_file(&self) -> Option<&Path> {
        self.credentials_file.as_deref()
    }

    pub(crate) fn get_acl_file(&self) -> Option<&Path> {
        self.acl_file.as_deref()
    }

    pub(crate) fn get_listeners(&self) -> &str {
        &self.listeners
    }

    pub(crate) fn get_advertised_listeners(&self) -> Option<&str> {
        self.advertised_listeners.as_deref()
    }
}

impl Default for ServerConfig {
    fn default() -> Self {
        ServerConfig::new()
    }
}

/// What stands before the keys of topics.
const OF_TOPICS: &str = "topic.";

/// Whether clients show a certificate: `ssl.client.auth`. The common name in it is the client's principal, unless SASL follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientAuth {
    /// They are not asked.
    None,
    /// They may. One that shows none is `ANONYMOUS`.
    Requested,
    /// They have to.
    Required,
}

impl Value for ClientAuth {
    fn to_text(&self) -> Option<String> {
        Some(format!("{self:?}").to_ascii_lowercase())
    }

    fn from_text(text: &str) -> Option<Self> {
        let all = [ClientAuth::None, ClientAuth::Requested, ClientAuth::Required];
        all.into_iter().find(|auth| auth.to_text().is_some_and(|name| name.eq_ignore_ascii_case(text)))
    }
}

impl Value for PathBuf {
    fn to_text(&self) -> Option<String> {
        Some(self.display().to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| text.into())
    }
}
