//! The `thalweg ui` subcommand, which serves web pages for queues, topics and groups.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::GlobalOptions;
use crate::directory::leave_root;
use crate::failure::{CommandError, Result, failed};
use crate::output::notice;
use crate::stop::StopSignal;
use crate::ui::{Access, Dashboard, PublicUrl};
use crate::units::parse_duration;

const DEFAULT_PORT: u16 = 7780;

const PROXY_HELP: &str = "\
Behind a reverse proxy that terminates TLS:

  openssl rand -hex 20 > /etc/app/ui-token
  thalweg ui --public-url https://ops.example.com/thalweg --token-file /etc/app/ui-token

  location /thalweg/ { proxy_pass http://127.0.0.1:7780; }

Each user opens https://ops.example.com/thalweg/?token=... once a month. Other applications on that
host name share its origin, so give the pages their own name unless you trust those. With
--public-url, --listen accepts any address, and that traffic is not encrypted.";

/// Serve web pages that show queues, topics and groups, and that retry jobs and reset offsets
///
/// It works whether or not an application has the directory open. It listens on loopback, and prints a URL with an access
/// token. To reach it from another machine, use `ssh -L 7780:127.0.0.1:7780 HOST`, or a reverse proxy and --public-url.
#[derive(Args, Debug)]
#[command(after_long_help = PROXY_HELP)]
pub(crate) struct Ui {
    /// The address or the port to listen on; port 0 picks a free one [default: 127.0.0.1:7780, or a free port]
    #[arg(long, value_parser = parse_address, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// The URL at which a reverse proxy offers the pages, such as https://ops.example.com/thalweg
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    public_url: Option<PublicUrl>,
    /// A file with the access token, of at least 16 characters [default: a random token]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Remove all actions that change the directory
    #[arg(long)]
    read_only: bool,
    /// How long a page waits for a changed directory to be read again, before it shows a notice and reloads itself
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "3s")]
    max_wait: Duration,
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let text = text.trim();
    let port = text.strip_prefix("localhost:").or(text.strip_prefix(':')).unwrap_or(text).parse::<u16>();
    let address = port.map(|port| (Ipv4Addr::LOCALHOST, port).into()).or_else(|_| text.parse());
    address.map_err(|_| "expected a port, or an address such as 127.0.0.1:7780")
}

impl Ui {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        if self.public_url.is_none() && self.listen.is_some_and(|address| !address.ip().is_loopback()) {
            let reason = "without --public-url, the pages are served on loopback only; reach them with `ssh -L 7780:127.0.0.1:7780 HOST`";
            return Err(CommandError::Usage(reason.to_owned()));
        }
        common.open_read_only()?;
        if cfg!(not(target_os = "linux")) && !self.read_only {
            leave_root(&common.dir)?; // an action could not do it later
        }
        let (access, listener) = (Access::new(self.public_url.clone(), self.token_file.as_deref())?, self.bind()?);
        notice(format!("reading {}", common.dir.display()));
        let (address, stop) = (listener.local_addr()?, StopSignal::on_signals()?);
        let (url, dashboard) =
            (access.url(address), Dashboard::open(&common.dir, access, self.read_only, self.max_wait)?);
        let mut out = common.output();
        out.report(&json!({"url": url, "listening": address.to_string()}), &url)?;
        out.flush()?;
        drop(out);
        if self.public_url.is_some() {
            notice(format!("listening for the proxy on http://{address}"));
        }
        let token = if self.token_file.is_some() { " with ?token= and the file's content" } else { "" };
        notice(format!("open that URL in a browser{token}, and press Ctrl-C to stop"));
        Ok(dashboard.serve(listener, &stop)?)
    }

    fn bind(&self) -> Result<TcpListener> {
        let address = self.listen.unwrap_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into());
        match TcpListener::bind(address) {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && self.listen.is_none() && self.public_url.is_none() =>
            {
                Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
            }
            Err(error) => failed(format!("cannot listen on {address}: {error}; choose another port with --listen")),
            Ok(listener) => Ok(listener),
        }
    }
}
