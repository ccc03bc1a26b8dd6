//! The `thalweg health` subcommand, for the probes of service managers.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use thalweg::admin::OwnerKind;
use thalweg::replica::ReplicaState;

use crate::cli::GlobalOptions;
use crate::directory::connect;
use crate::failure::{Result, failed};
use crate::hint::hint;
use crate::numbers::MetricsSnapshot;
use crate::replica_status::ReplicaStatus;
use crate::units::{parse_duration, pluralize};

const HEALTHY: &str = "the application is running, and all partitions are open";

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Exit with 0 only if the application is running and all its partitions are open
///
/// With --wait, the check is repeated until it passes, for example after starting the service. It takes no lock.
#[derive(Args, Debug)]
pub(crate) struct Health {
    /// How long the application may take to answer
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "5s")]
    timeout: Duration,
    /// Also fail if the replica is fenced or further behind. Use it for alerts, because a restart does not help the store
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    max_replica_lag: Option<Duration>,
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
            Ok(None) => out.report(&json!({"healthy": true}), HEALTHY),
            Ok(Some(replica)) => {
                out.report(&json!({"healthy": true, "replica": replica.to_json()}), format!("{HEALTHY}; {replica}"))
            }
            Err(reason) => out.json(&json!({"healthy": false, "reason": reason})),
        };
        let _ = out.flush();
        checked.map(drop).or_else(failed)
    }

    fn check_within_timeout(&self, path: &Path) -> Result<Option<ReplicaStatus>, String> {
        let (path, (sender, result)) = (path.to_owned(), mpsc::channel());
        std::thread::Builder::new().spawn(move || sender.send(check(&path))).map_err(|error| error.to_string())?;
        let replica = result
            .recv_timeout(self.timeout)
            .map_err(|_| format!("the application has not answered within {:?}", self.timeout))??;
        match (self.max_replica_lag, &replica) {
            (Some(_), None) => Err("the application runs without a replica".to_owned()),
            (Some(limit), Some(it)) if it.0.state == ReplicaState::Fenced || limit < it.0.lag => Err(it.to_string()),
            _ => Ok(replica),
        }
    }
}

fn check(path: &Path) -> Result<Option<ReplicaStatus>, String> {
    let ask = || {
        let connection = connect(path, Duration::ZERO)?;
        // In this order, the metrics are of an owner that came no later than the one that says what it is.
        let (metrics, replica) = (MetricsSnapshot::from_connection(&connection)?, ReplicaStatus::of(&connection)?);
        Ok::<_, thalweg::Error>((metrics, replica, connection.owner_kind()?))
    };
    let (metrics, replica, kind) = ask().map_err(|error| error.to_string())?;
    if kind == OwnerKind::Tool || !metrics.is_from_running_broker {
        return Err("the application is not running; a command has the directory open".to_owned());
    }
    let offline = metrics.sum("kafka_server_replicamanager_offlinereplicacount").unwrap_or(0.0) as u64;
    let unreadable =
        metrics.samples_named("thalweg_unavailable").map(|it| format!("{} {}", it.label("kind"), it.label("name")));
    let problems = (0 < offline).then(|| pluralize(offline, "offline partition")).into_iter();
    let problems: Vec<_> = problems.chain(unreadable.take(10).map(|name| format!("the unreadable {name}"))).collect();
    match problems.is_empty() {
        true => Ok(replica),
        false => {
            Err(format!("the application is running with {}; {} shows the cause", problems.join(", "), hint("verify")))
        }
    }
}
