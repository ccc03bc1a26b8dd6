//! The `thalweg ui` subcommand, which serves web pages for queues, topics and groups.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::GlobalOptions;
use crate::failure::{Result, failed};
use crate::output::notice;
use crate::stop::StopSignal;
use crate::ui::Dashboard;
use crate::units::parse_duration;

const DEFAULT_PORT: u16 = 7780;

/// Serve web pages that show queues, topics and groups, and that retry jobs and reset offsets
///
/// It works whether or not an application has the directory open. It listens on loopback only, and prints a URL with an access
/// token. To reach it from another machine, use `ssh -L 7780:127.0.0.1:7780 HOST`.
#[derive(Args, Debug)]
pub(crate) struct Ui {
    /// The loopback address or the port to listen on; port 0 picks a free one [default: 127.0.0.1:7780, or a free port]
    #[arg(long, value_parser = parse_loopback_address, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// Remove all actions that change the directory
    #[arg(long)]
    read_only: bool,
    /// How long a page waits for a changed directory to be read again, before it shows a notice and reloads itself
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "3s")]
    max_wait: Duration,
}

fn parse_loopback_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let port = text.strip_prefix("localhost:").or(text.strip_prefix(':')).unwrap_or(text).parse::<u16>();
    match port.map(|port| (Ipv4Addr::LOCALHOST, port).into()).or_else(|_| text.parse::<SocketAddr>()) {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(_) => {
            Err("the pages are served on loopback only; reach them with `ssh -L 7780:127.0.0.1:7780 HOST`".to_owned())
        }
        Err(_) => Err("expected a port, or an address such as 127.0.0.1:7780".to_owned()),
    }
}

impl Ui {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        common.open_read_only()?;
        let listener = self.bind()?;
        notice(format!("reading {}", common.dir.display()));
        let dashboard = Dashboard::open(&common.dir, self.read_only, self.max_wait)?;
        let (url, stop) = (dashboard.url(listener.local_addr()?), StopSignal::on_signals()?);
        let mut out = common.output();
        out.report(&json!({"url": url}), &url)?;
        out.flush()?;
        drop(out);
        notice("open that URL in a browser, and press Ctrl-C to stop");
        Ok(dashboard.serve(listener, &stop)?)
    }

    fn bind(&self) -> Result<TcpListener> {
        let address = self.listen.unwrap_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into());
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && self.listen.is_none() => {
                Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
            }
            Err(error) => failed(format!("cannot listen on {address}: {error}; choose another port with --listen")),
            Ok(listener) => Ok(listener),
        }
    }
}
