//! Listeners: their bound addresses, security protocols and advertised addresses.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::{fmt, io};

use tokio::net::{TcpListener, TcpSocket};

use crate::config::{ClientAuth, ServerConfig, invalid_config_error};
use crate::error::{Error, Result};
use crate::server::client::HostAndPort;

/// The `listen` backlog: the number of connections that the OS queues until they are accepted.
const BACKLOG: u32 = 4096;

/// Kafka's security protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SecurityProtocol {
    pub(super) has_tls: bool,
    pub(super) has_sasl: bool,
}

impl fmt::Display for SecurityProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.has_sasl { "SASL_" } else { "" }, if self.has_tls { "SSL" } else { "PLAINTEXT" })
    }
}

/// A bound socket, with its advertised address and security protocol.
#[derive(Debug)]
pub(in crate::server) struct Listener {
    socket: TcpSocket,
    local: SocketAddr,
    advertised: HostAndPort,
    security_protocol_of_listener: SecurityProtocol,
}

impl Listener {
    /// Binds all configured listeners.
    pub(in crate::server) fn open_all(config: &ServerConfig) -> Result<Vec<Self>> {
        let listeners = parse_listeners("listeners", config.get_listeners())?;
        let mut advertised = vec![None; listeners.len()];
        if let Some(text) = config.get_advertised_listeners() {
            let to_error = |expected| invalid_config_error("advertised.listeners", text, expected);
            for (index, (name, address)) in parse_listeners("advertised.listeners", text)?.into_iter().enumerate() {
                if address.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
                    return Err(to_error("a host that clients can connect to"));
                }
                let named = listeners.iter().position(|(own, _)| own.is_some() && *own == name);
                let in_order = listeners.get(index).filter(|(own, _)| own.is_none() || name.is_none()).map(|_| index);
                let listener_index = named.or(in_order).ok_or_else(|| {
                    to_error(
                        "each advertised address to match an entry of the `listeners` setting, by name or by position",
                    )
                })?;
                advertised[listener_index] = Some(address);
            }
        }
        let open = |((name, address), advertised): ((Option<String>, _), _)| {
            Listener::open(address, advertised, security_protocol_of_listener(name.as_deref(), config)?, config)
        };
        let all: Vec<Listener> = listeners.into_iter().zip(advertised).map(open).collect::<Result<_>>()?;
        let has_tls = all.iter().any(|listener| listener.security_protocol_of_listener.has_tls);
        let has_sasl = all.iter().any(|listener| listener.security_protocol_of_listener.has_sasl);
        if (SecurityProtocol { has_tls, has_sasl }) != security_protocol_of_listener(None, config)? {
            let expected = "at least one TLS listener when a certificate is configured, and at least one SASL \
             listener when credentials are configured";
            return Err(invalid_config_error("listeners", config.get_listeners(), expected));
        }
        Ok(all)
    }

    fn open(
        address: HostAndPort,
        advertised: Option<HostAndPort>,
        security: SecurityProtocol,
        config: &ServerConfig,
    ) -> Result<Self> {
        let to_error = |error| cannot_listen(&address.to_string(), error);
        let found = (address.host.as_str(), address.port).to_socket_addrs().map_err(to_error)?;
        let resolved = found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| to_error(io::ErrorKind::NotFound.into()))?;
        let is_secured =
            security.has_tls && (security.has_sasl || config.get_ssl_client_auth() == ClientAuth::Required);
        if !resolved.ip().is_loopback() && !is_secured && !config.get_open_to_everyone() {
            let expected = "a loopback address such as 127.0.0.1; to accept other machines, set up TLS and authentication, or \
             set open.to.everyone=true";
            return Err(invalid_config_error("listeners", config.get_listeners(), expected));
        }
        if advertised.is_none() && resolved.ip().is_unspecified() {
            let expected = "the host name by which clients reach this machine, because the server listens on all addresses; \
             use NAME://HOST:PORT if there are several listeners";
            return Err(invalid_config_error("advertised.listeners", "unset", expected));
        }
        let socket = bind(resolved).map_err(to_error)?;
        let local = socket.local_addr().map_err(to_error)?;
        let mut advertised = advertised.unwrap_or(address);
        if advertised.port == 0 {
            advertised.port = local.port();
        }
        Ok(Listener { socket, local, advertised, security_protocol_of_listener: security })
    }

    pub(in crate::server) fn local_addr(&self) -> SocketAddr {
        self.local
    }

    pub(in crate::server) fn advertised_addr(&self) -> String {
        self.advertised.to_string()
    }

    /// Starts listening. Must be called within the server's Tokio runtime.
    pub(super) fn listen(self) -> Result<(TcpListener, HostAndPort, SecurityProtocol)> {
        let socket = self.socket.listen(BACKLOG).map_err(|error| cannot_listen(&self.local.to_string(), error))?;
        Ok((socket, self.advertised, self.security_protocol_of_listener))
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(cfg!(unix))?; // for restarts; on Windows it would allow port hijacking
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Returns the security protocol of a listener. An unnamed listener uses TLS and SASL if they are configured.
fn security_protocol_of_listener(name: Option<&str>, config: &ServerConfig) -> Result<SecurityProtocol> {
    let configured = SecurityProtocol {
        has_tls: config.ssl_certificate_and_key_paths().is_some(),
        has_sasl: config.get_credentials_file().is_some(),
    };
    let Some(name) = name else { return Ok(configured) };
    let map = config.get_listener_security_protocol_map().to_ascii_uppercase();
    let mapped = map.split(',').filter_map(|entry| entry.split_once(':')).find(|(key, _)| key.trim() == name);
    let (has_tls, has_sasl) = match mapped.map_or(name, |(_, protocol)| protocol.trim()) {
        "PLAINTEXT" => (false, false),
        "SSL" => (true, false),
        "SASL_PLAINTEXT" => (false, true),
        "SASL_SSL" => (true, true),
        _ => {
            let expected = "each listener name to be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, or to be mapped to \
             one of these by listener.security.protocol.map";
            return Err(invalid_config_error("listeners", config.get_listeners(), expected));
        }
    };
    if has_tls && !configured.has_tls {
        return Err(invalid_config_error(
            "ssl.certificate.location",
            "unset",
            "the server's certificate file, because a listener uses TLS",
        ));
    }
    if has_sasl && !configured.has_sasl {
        return Err(invalid_config_error(
            "credentials.file",
            "unset",
            "the path of a credentials file, because a listener uses SASL",
        ));
    }
    Ok(SecurityProtocol { has_tls, has_sasl })
}

/// Parses listeners in Kafka's syntax, such as `PLAINTEXT://host:9092,[::1]:9093`. An empty host means all interfaces.
fn parse_listeners(key: &str, text: &str) -> Result<Vec<(Option<String>, HostAndPort)>> {
    let one = |part: &str| {
        let (name, address) = part.split_once("://").map_or((None, part), |(name, address)| (Some(name), address));
        let (host, port) = address.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let host = if host.is_empty() { "0.0.0.0" } else { host };
        Some((name.map(str::to_ascii_uppercase), HostAndPort { host: host.to_owned(), port: port.parse().ok()? }))
    };
    // Skip the `CONTROLLER` listener that Kafka's configuration files define for traffic between nodes.
    let all: Option<Vec<_>> =
        text.split(',').map(str::trim).filter(|part| !part.starts_with("CONTROLLER://")).map(one).collect();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| invalid_config_error(key, text, "a comma-separated list of HOST:PORT or NAME://HOST:PORT"))
}

fn cannot_listen(address: &str, error: io::Error) -> Error {
    Error::illegal_state(format!("cannot listen on {address}")).caused_by(error)
}
