//! The `thalweg health` subcommand, for the probes of service managers.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use thalweg::admin::OwnerKind;

use crate::cli::GlobalOptions;
use crate::directory::connect;
use crate::failure::{Result, failed};
use crate::numbers::MetricsSnapshot;
use crate::units::{parse_duration, pluralize};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Exit with 0 only if the application is running and all its partitions are open
///
/// With --wait, the check is repeated until it passes, for example after starting the service. It takes no lock.
#[derive(Args, Debug)]
pub(crate) struct Health {
    /// How long the application may take to answer
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "5s")]
    timeout: Duration,
}

impl Health {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let started = std::time::Instant::now();
        let mut checked = self.check_within_timeout(&common.dir);
        while checked.is_err() && started.elapsed() < common.wait.unwrap_or_default() {
            std::thread::sleep(RETRY_INTERVAL);
            checked = self.check_within_timeout(&common.dir);
        }
        let mut out = common.output();
        // A closed pipe must not make a failed check exit with 0.
        let _ = match &checked {
            Ok(()) => out.report(&json!({"healthy": true}), "the application is running, and all partitions are open"),
            Err(reason) => out.json(&json!({"healthy": false, "reason": reason})),
        };
        let _ = out.flush();
        checked.or_else(failed)
    }

    fn check_within_timeout(&self, path: &Path) -> Result<(), String> {
        let (path, (sender, result)) = (path.to_owned(), mpsc::channel());
        std::thread::Builder::new().spawn(move || sender.send(check(&path))).map_err(|error| error.to_string())?;
        result
            .recv_timeout(self.timeout)
            .map_err(|_| format!("the application has not answered within {:?}", self.timeout))?
    }
}

fn check(path: &Path) -> Result<(), String> {
    let ask = || {
        let connection = connect(path, Duration::ZERO)?;
        // In this order, the metrics are of an owner that came no later than the one that says what it is.
        Ok::<_, thalweg::Error>((MetricsSnapshot::from_connection(&connection)?, connection.owner_kind()?))
    };
    let (metrics, kind) = ask().map_err(|error| error.to_string())?;
    if kind == OwnerKind::Tool || !metrics.is_from_running_broker {
        return Err("the application is not running; a command has the directory open".to_owned());
    }
    let offline = metrics.sum("kafka_server_replicamanager_offlinereplicacount").unwrap_or(0.0) as u64;
    let unreadable =
        metrics.samples_named("thalweg_unavailable").map(|it| format!("{} {}", it.label("kind"), it.label("name")));
    let problems = (0 < offline).then(|| pluralize(offline, "offline partition")).into_iter();
    let problems: Vec<_> = problems.chain(unreadable.take(10).map(|name| format!("the unreadable {name}"))).collect();
    match problems.is_empty() {
        true => Ok(()),
        false => {
            Err(format!("the application is running with {}; `thalweg verify` shows the cause", problems.join(", ")))
        }
    }
}
