//! Where a server listens, how its clients are let in there, and what they are told about it.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::{fmt, io};

use tokio::net::{TcpListener, TcpSocket};

use crate::config::{ClientAuth, ServerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::server::client::Address;

/// Connections that the system keeps until they are accepted.
const BACKLOG: u32 = 4096;

/// Kafka's security protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Security {
    pub(super) has_tls: bool,
    pub(super) has_sasl: bool,
}

impl fmt::Display for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.has_sasl { "SASL_" } else { "" }, if self.has_tls { "SSL" } else { "PLAINTEXT" })
    }
}

/// A socket that has its address, and where clients reach it.
#[derive(Debug)]
pub(in crate::server) struct Listener {
    socket: TcpSocket,
    local: SocketAddr,
    advertised: Address,
    security: Security,
}

impl Listener {
    /// Takes all addresses that the settings name.
    pub(in crate::server) fn open_all(config: &ServerConfig) -> Result<Vec<Self>> {
        let listeners = parse("listeners", config.get_listeners())?;
        let mut advertised = vec![None; listeners.len()];
        if let Some(text) = config.get_advertised_listeners() {
            let refused = |expected| invalid("advertised.listeners", text, expected);
            for (index, (name, address)) in parse("advertised.listeners", text)?.into_iter().enumerate() {
                if address.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
                    return Err(refused("a host that clients can connect to"));
                }
                let named = listeners.iter().position(|(own, _)| own.is_some() && *own == name);
                let in_order = listeners.get(index).filter(|(own, _)| own.is_none() || name.is_none()).map(|_| index);
                let place = named.or(in_order).ok_or_else(|| refused("only addresses for what listeners has"))?;
                advertised[place] = Some(address);
            }
        }
        let open = |((name, address), advertised): ((Option<String>, _), _)| {
            Listener::open(address, advertised, security(name.as_deref(), config)?, config)
        };
        let all: Vec<Listener> = listeners.into_iter().zip(advertised).map(open).collect::<Result<_>>()?;
        let has_tls = all.iter().any(|listener| listener.security.has_tls);
        let has_sasl = all.iter().any(|listener| listener.security.has_sasl);
        if (Security { has_tls, has_sasl }) != security(None, config)? {
            let expected =
                "a protocol with TLS for the certificate and with SASL for the credentials, which would have no effect";
            return Err(invalid("listeners", config.get_listeners(), expected));
        }
        Ok(all)
    }

    fn open(address: Address, advertised: Option<Address>, security: Security, config: &ServerConfig) -> Result<Self> {
        let refused = |error| cannot_listen(&address.to_string(), error);
        let found = (address.host.as_str(), address.port).to_socket_addrs().map_err(refused)?;
        let wanted = found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| refused(io::ErrorKind::NotFound.into()))?;
        let is_guarded =
            security.has_tls && (security.has_sasl || config.get_ssl_client_auth() == ClientAuth::Required);
        if !wanted.ip().is_loopback() && !is_guarded && !config.get_open_to_everyone() {
            let expected = "an address of this machine alone, such as 127.0.0.1; for other machines set up TLS and \
                            authentication, or say open.to.everyone=true";
            return Err(invalid("listeners", config.get_listeners(), expected));
        }
        if advertised.is_none() && wanted.ip().is_unspecified() {
            let expected = "the name under which clients reach this machine, because it listens at all its addresses; \
                            with several listeners as NAME://HOST:PORT";
            return Err(invalid("advertised.listeners", "unset", expected));
        }
        let socket = bind(wanted).map_err(refused)?;
        let local = socket.local_addr().map_err(refused)?;
        let mut advertised = advertised.unwrap_or(address);
        if advertised.port == 0 {
            advertised.port = local.port();
        }
        Ok(Listener { socket, local, advertised, security })
    }

    pub(in crate::server) fn local_addr(&self) -> SocketAddr {
        self.local
    }

    pub(in crate::server) fn advertised_addr(&self) -> String {
        self.advertised.to_string()
    }

    /// Lets clients connect. Needs the server's runtime.
    pub(super) fn listen(self) -> Result<(TcpListener, Address, Security)> {
        let socket = self.socket.listen(BACKLOG).map_err(|error| cannot_listen(&self.local.to_string(), error))?;
        Ok((socket, self.advertised, self.security))
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(cfg!(unix))?; // for a restart; on Windows it would let others take the port
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// The protocol of a listener. One without a name has all that is set up.
fn security(name: Option<&str>, config: &ServerConfig) -> Result<Security> {
    let set_up =
        Security { has_tls: config.get_ssl_identity().is_some(), has_sasl: config.get_credentials_file().is_some() };
    let Some(name) = name else { return Ok(set_up) };
    let map = config.get_listener_security_protocol_map().to_ascii_uppercase();
    let mapped = map.split(',').filter_map(|entry| entry.split_once(':')).find(|(key, _)| key.trim() == name);
    let (has_tls, has_sasl) = match mapped.map_or(name, |(_, protocol)| protocol.trim()) {
        "PLAINTEXT" => (false, false),
        "SSL" => (true, false),
        "SASL_PLAINTEXT" => (false, true),
        "SASL_SSL" => (true, true),
        _ => {
            let expected = "names that are PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, or that \
                            listener.security.protocol.map turns into one of these";
            return Err(invalid("listeners", config.get_listeners(), expected));
        }
    };
    if has_tls && !set_up.has_tls {
        return Err(invalid(
            "ssl.certificate.location",
            "unset",
            "the server's certificate, because a listener has TLS",
        ));
    }
    if has_sasl && !set_up.has_sasl {
        return Err(invalid("credentials.file", "unset", "the file of users, because a listener has SASL"));
    }
    Ok(Security { has_tls, has_sasl })
}

/// Names and addresses as Kafka writes them: `PLAINTEXT://host:9092,[::1]:9093`. No host is every host.
fn parse(key: &str, text: &str) -> Result<Vec<(Option<String>, Address)>> {
    let one = |part: &str| {
        let (name, address) = part.split_once("://").map_or((None, part), |(name, address)| (Some(name), address));
        let (host, port) = address.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let host = if host.is_empty() { "0.0.0.0" } else { host };
        Some((name.map(str::to_ascii_uppercase), Address { host: host.to_owned(), port: port.parse().ok()? }))
    };
    // Kafka's files name one for its nodes among themselves.
    let all: Option<Vec<_>> =
        text.split(',').map(str::trim).filter(|part| !part.starts_with("CONTROLLER://")).map(one).collect();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| invalid(key, text, "HOST:PORT or NAME://HOST:PORT, with commas in between"))
}

fn cannot_listen(address: &str, error: io::Error) -> Error {
    Error::illegal_state(format!("cannot listen at {address}")).caused_by(error)
}

fn invalid(key: &str, value: &str, expected: &'static str) -> Error {
    Error::new(ErrorKind::InvalidConfig { key: key.to_owned(), value: value.to_owned(), expected })
}
