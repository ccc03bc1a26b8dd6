//! `thalweg serve`.

use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, BrokerConfig, ErrorKind};
use tracing_subscriber::filter::LevelFilter;

use crate::cli::{Common, DEFAULT_DIR};
use crate::failure::{Failure, Result, failed};
use crate::properties;
use crate::stop::Stop;

/// Time between two looks at signals.
const STEP: Duration = Duration::from_millis(50);

/// How long `--check` waits for one address.
const CHECK_MAX: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples:
  thalweg serve                                    for this machine, at 127.0.0.1:9092
  thalweg serve --temporary --listen 127.0.0.1:0   for a test: a free port, and nothing stays
  thalweg serve -X num.partitions=4 -X topic.retention.ms=3600000
  thalweg serve --listen 0.0.0.0:9093 --advertise edge.example.org:9093 \\
      --certificate edge.pem --key edge.key --credentials users --acl rules

When clients can connect, it prints a line `listening on HOST:PORT` for each listener.";

/// Let Kafka's clients connect, until Ctrl-C
///
/// No application may have the directory open: one that has calls Server::bind instead.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Serve {
    /// Where to listen; port 0 is any that is free [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Where clients reach this server, if that is another address; with several listeners NAME://HOST:PORT
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The server's certificate for TLS, as PEM
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<String>,
    /// Its private key, as PEM
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<String>,
    /// Clients need a certificate that one of these authorities has signed
    #[arg(long, value_name = "FILE")]
    client_ca: Option<String>,
    /// Clients need a password of this file, which `thalweg users` writes
    #[arg(long, value_name = "FILE")]
    credentials: Option<String>,
    /// Rules for who may do what, in lines like: allow alice read,write topic orders-*
    #[arg(long, value_name = "FILE")]
    acl: Option<String>,
    /// Let other machines in without TLS or without authentication
    #[arg(long)]
    open_to_everyone: bool,
    /// Serve a new directory instead of DIR, and remove it at the end
    #[arg(long)]
    temporary: bool,
    /// A file with settings of the server and the broker
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// One such setting; repeat it for more
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    property: Vec<String>,
    /// Start, connect to the addresses that clients are told, and end; certificates are not judged
    #[arg(long)]
    check: bool,
    /// What is written to standard error: off, error, warn, info or debug
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    log_level: LevelFilter,
}

impl Serve {
    pub(crate) fn run(&self, common: &Common) -> Result<()> {
        let log = tracing_subscriber::fmt().with_writer(io::stderr).with_target(false).log_internal_errors(false);
        log.with_ansi(false).with_max_level(self.log_level).init();
        let (server_config, broker_config) = self.configs()?;
        let _ = rlimit::increase_nofile_limit(u64::MAX); // each connection takes a handle; fewer work, too
        let stop = Stop::on_signals()?;
        if self.temporary && common.dir.as_os_str() != DEFAULT_DIR {
            eprintln!("thalweg: --temporary serves a new directory, and ignores {}", common.dir.display());
        }
        let temporary = self.temporary.then(tempfile::tempdir).transpose()?;
        let broker = Broker::open_with(temporary.as_ref().map_or(&*common.dir, |dir| dir.path()), broker_config)?;
        let server = Server::bind(&broker, server_config)?;
        if self.check {
            server.advertised_addrs().iter().try_for_each(|address| check(address, common.json))?;
        } else {
            announce(&server, common.json)?;
            while !stop.is_asked() {
                std::thread::sleep(STEP);
            }
        }
        server.close();
        Ok(broker.close()?)
    }

    /// Flags win over `-X`, and that over the file.
    fn configs(&self) -> Result<(ServerConfig, BrokerConfig)> {
        let file = self.config.as_deref().map(properties::read).transpose()?.unwrap_or_default();
        let mut all = Vec::new();
        if self.temporary {
            all.extend([("topic.durability", "os"), ("any.replication.factor", "true")]);
        }
        all.extend(file.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        for property in &self.property {
            all.push(properties::split(property)?);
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
            return Err(Failure::Usage("--client-ca needs TLS: add --certificate and --key".to_owned()));
        }
        let (server, broker): (Vec<_>, Vec<_>) = all.into_iter().partition(|(key, _)| ServerConfig::is_key(key.trim()));
        if let Some((key, _)) = broker.iter().find(|(key, _)| ["log.dir", "log.dirs"].contains(key)) {
            return failed(format!("{key} has no effect here: remove it, and name the directory with -d"));
        }
        Ok((ServerConfig::from_properties(server)?, BrokerConfig::from_properties(broker).map_err(with_hint)?))
    }
}

/// The error of a setting that was taken for one of the broker.
fn with_hint(error: thalweg::Error) -> Failure {
    let text = error.to_string();
    match error.kind() {
        _ if text.contains("TopicConfig") => {
            Failure::from(error).and("; defaults of topics are written like topic.retention.ms")
        }
        // No key of the broker is like it, and one of the server may be.
        ErrorKind::InvalidConfig { key, .. } if text.contains("BrokerConfig::to_properties") => {
            ServerConfig::from_properties([(key.as_str(), "")]).err().unwrap_or(error).into()
        }
        _ => error.into(),
    }
}

fn announce(server: &Server, as_json: bool) -> io::Result<()> {
    server.local_addrs().iter().zip(server.advertised_addrs()).try_for_each(|(local, advertised)| match as_json {
        true => {
            writeln!(io::stdout(), "{}", serde_json::json!({"listening": local.to_string(), "advertised": advertised}))
        }
        false => writeln!(io::stdout(), "listening on {local}"),
    })
}

fn check(address: &str, as_json: bool) -> Result<()> {
    let connected = address.to_socket_addrs().and_then(|found| {
        let tries = found.map(|address| TcpStream::connect_timeout(&address, CHECK_MAX));
        tries.reduce(io::Result::or).unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
    });
    match connected {
        Ok(_) if as_json => Ok(writeln!(io::stdout(), "{}", serde_json::json!({"reached": address}))?),
        Ok(_) => Ok(writeln!(io::stdout(), "{address} can be reached")?),
        Err(error) => {
            failed(format!("clients are told {address}, which cannot be reached from here: {error}; see --advertise"))
        }
    }
}
