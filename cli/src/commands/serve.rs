//! The `thalweg serve` subcommand, which serves a data directory to Kafka clients.

use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, BrokerConfig, ErrorKind};
use tracing_subscriber::filter::LevelFilter;

use crate::cli::{DEFAULT_DIR, GlobalOptions};
use crate::directory::leave_root;
use crate::failure::{CommandError, Result, failed};
use crate::output::notice;
use crate::properties;
use crate::stop::StopSignal;

/// Connect timeout of `--check` for each address.
const HEALTH_CHECK_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples:
  thalweg serve                                    local clients only, on 127.0.0.1:9092
  thalweg serve --temporary --listen 127.0.0.1:0   for tests: a free port and a temporary directory
  thalweg serve -X num.partitions=4 -X topic.retention.ms=3600000
  thalweg serve --listen 0.0.0.0:9093 --advertise edge.example.org:9093 \\
      --certificate edge.pem --key edge.key --credentials users --acl rules

Once clients can connect, the server prints `listening on HOST:PORT` for each listener.";

/// Serve the directory to Kafka clients until Ctrl-C
///
/// No application may have the directory open. A running application calls Server::bind instead.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Serve {
    /// The address to listen on; port 0 selects a free port [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The address advertised to clients, if it differs; use NAME://HOST:PORT with several listeners
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The server's TLS certificate, in PEM format
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<String>,
    /// The certificate's private key, in PEM format
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<String>,
    /// Require client certificates signed by a certificate authority in this file
    #[arg(long, value_name = "FILE")]
    client_ca: Option<String>,
    /// Require SASL logins, checked against this file, which `thalweg users` writes
    #[arg(long, value_name = "FILE")]
    credentials: Option<String>,
    /// An ACL file, with lines like: allow alice read,write topic orders-*
    #[arg(long, value_name = "FILE")]
    acl: Option<String>,
    /// Accept connections from other machines even without TLS or authentication
    #[arg(long)]
    open_to_everyone: bool,
    /// Serve a temporary directory instead of DIR, and delete it on exit
    #[arg(long)]
    temporary: bool,
    /// A properties file with server and broker settings
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// A server or broker setting; can be repeated
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    property: Vec<String>,
    /// Start, test a TCP connection to each advertised address, and exit. Certificates are not verified
    #[arg(long)]
    check: bool,
    /// The level of log messages on standard error: off, error, warn, info or debug
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub(super) log_level: LevelFilter,
}

impl Serve {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let (server_config, broker_config) = self.build_configs()?;
        let _ = rlimit::increase_nofile_limit(u64::MAX); // best effort: each connection needs a file descriptor
        self.temporary.then(StopSignal::on_signals).transpose()?; // otherwise a signal may end an open that waits
        if self.temporary && common.dir.as_os_str() != DEFAULT_DIR {
            notice(format!("thalweg: --temporary serves a new directory, and ignores {}", common.dir.display()));
        }
        let temporary = self.temporary.then(tempfile::tempdir).transpose()?;
        let broker = match &temporary {
            Some(dir) => Broker::open_with(dir.path(), broker_config)?,
            None => {
                leave_root(&common.dir)?;
                common.with_lock(|| Broker::open_with(&common.dir, broker_config.clone()))??
            }
        };
        let stop = StopSignal::on_signals()?;
        let server = Server::bind(&broker, server_config)?;
        if self.check {
            server.advertised_addrs().iter().try_for_each(|address| check_server_is_reachable(address, common.json))?;
        } else {
            print_listen_addresses(&server, common.json)?;
            stop.wait();
        }
        server.close();
        Ok(broker.close()?)
    }

    /// Builds the configurations. Flags override `-X`, which overrides the configuration file.
    fn build_configs(&self) -> Result<(ServerConfig, BrokerConfig)> {
        let file = self.config.as_deref().map(properties::read).transpose()?.unwrap_or_default();
        let mut all = Vec::new();
        if self.temporary {
            all.extend([("topic.durability", "os"), ("any.replication.factor", "true")]);
        }
        all.extend(file.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        for property in &self.property {
            all.push(properties::split_key_value(property)?);
        }
        let flags = [
            ("listeners", self.listen.as_deref()),
            ("advertised.listeners", self.advertise.as_deref()),
            ("ssl.certificate.location", self.certificate.as_deref()),
            ("ssl.key.location", self.key.as_deref()),
            ("ssl.ca.location", self.client_ca.as_deref()),
            ("ssl.client.auth", self.client_ca.as_ref().map(|_| "required")),
            ("credentials.file", self.credentials.as_deref()),
            ("acl.file", self.acl.as_deref()),
            ("open.to.everyone", self.open_to_everyone.then_some("true")),
        ];
        all.extend(flags.into_iter().filter_map(|(key, value)| Some((key, value?))));
        if self.client_ca.is_some() && !all.iter().any(|(key, _)| key.trim() == "ssl.certificate.location") {
            return Err(CommandError::Usage("--client-ca needs TLS: add --certificate and --key".to_owned()));
        }
        let all = properties::in_base_units(all)?;
        let all = all.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let (server, broker): (Vec<_>, Vec<_>) = all.partition(|(key, _)| ServerConfig::is_key(key.trim()));
        if let Some((key, _)) = broker.iter().find(|(key, _)| ["log.dir", "log.dirs"].contains(key)) {
            return failed(format!("{key} is not supported: remove it, and name the directory with -d"));
        }
        Ok((
            ServerConfig::from_properties(server)?,
            BrokerConfig::from_properties(broker).map_err(with_misplaced_setting_hint)?,
        ))
    }
}

/// Adds a hint to the error for a setting that was parsed as a broker setting but may have been meant for topics or the
/// server.
fn with_misplaced_setting_hint(error: thalweg::Error) -> CommandError {
    let text = error.to_string();
    match error.kind() {
        _ if text.contains("TopicConfig") => CommandError::from(error).append_to_message(
            "; to set a default for topics, add the prefix `topic.` to the key, as in topic.retention.ms",
        ),
        // The unknown key is not similar to any broker setting. Parse it as a server setting instead, because that
        // error message may suggest a server setting with a similar name.
        ErrorKind::InvalidConfig { key, .. } if text.contains("BrokerConfig::to_properties") => {
            ServerConfig::from_properties([(key.as_str(), "")]).err().unwrap_or(error).into()
        }
        _ => error.into(),
    }
}

fn print_listen_addresses(server: &Server, as_json: bool) -> io::Result<()> {
    server.local_addrs().iter().zip(server.advertised_addrs()).try_for_each(|(local, advertised)| match as_json {
        true => {
            writeln!(io::stdout(), "{}", serde_json::json!({"listening": local.to_string(), "advertised": advertised}))
        }
        false => writeln!(io::stdout(), "listening on {local}"),
    })
}

fn check_server_is_reachable(address: &str, as_json: bool) -> Result<()> {
    let connected = address.to_socket_addrs().and_then(|found| {
        let tries = found.map(|address| TcpStream::connect_timeout(&address, HEALTH_CHECK_CONNECT_TIMEOUT));
        tries.reduce(io::Result::or).unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
    });
    match connected {
        Ok(_) if as_json => Ok(writeln!(io::stdout(), "{}", serde_json::json!({"reached": address}))?),
        Ok(_) => Ok(writeln!(io::stdout(), "{address} can be reached")?),
        Err(error) => failed(format!(
            "the advertised address {address} is not reachable from this machine: {error}; see --advertise"
        )),
    }
}
