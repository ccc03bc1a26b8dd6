//! The `thalweg health` subcommand, for the probes of service managers.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use thalweg::admin::{OwnerKind, RefusedWrites};
use thalweg::queue::{Wait, WaitReason};
use thalweg::replica::ReplicaState;
use thalweg::{Connection, ErrorKind};

use crate::cli::GlobalOptions;
use crate::directory::{connect, why_not_running};
use crate::failure::{Result, failed};
use crate::hint::hint;
use crate::misses::{Misses, describe_miss};
use crate::numbers::MetricsSnapshot;
use crate::output::notice;
use crate::refusals::{refusals_to_json, refused_writes};
use crate::replica_status::ReplicaStatus;
use crate::units::{age_text, parse_duration, pluralize};

const HEALTHY: &str = "the application is running, and all partitions are open";

/// The number of topics, groups or queues that a message names.
const PROBLEMS_MAX: usize = 10;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Exit with 0 only if the application is running and all its partitions are open
///
/// With --wait, the check is repeated until it passes, for example after starting the service. It takes no lock.
/// A full store, and records that the application has missed, are printed as warnings, and do not change the exit code.
#[derive(Args, Debug)]
pub(crate) struct Health {
    /// How long the application may take to answer
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "5s")]
    timeout: Duration,
    /// Also fail if the replica is fenced or further behind. Use it for alerts, because a restart does not help the store
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    max_replica_lag: Option<Duration>,
    /// Also fail if a job has waited longer for a worker or for its key, in a queue that is not paused
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    max_job_wait: Option<Duration>,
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
            Ok(running) => out.report(&running.to_json(), running.to_text()),
            Err(reason) => out.json(&json!({"healthy": false, "reason": reason})),
        };
        let _ = out.flush();
        checked.map(|running| running.print_warnings()).or_else(failed)
    }

    fn check_within_timeout(&self, path: &Path) -> Result<Running, String> {
        let (path, max_job_wait, (sender, result)) = (path.to_owned(), self.max_job_wait, mpsc::channel());
        std::thread::Builder::new()
            .spawn(move || drop(sender.send(check(&path, max_job_wait))))
            .map_err(|error| error.to_string())?;
        let running = result
            .recv_timeout(self.timeout)
            .map_err(|_| format!("the application has not answered within {:?}", self.timeout))??;
        match (self.max_replica_lag, &running.replica) {
            (Some(_), None) => Err("the application runs without a replica".to_owned()),
            (Some(limit), Some(it)) if it.0.state == ReplicaState::Fenced || limit < it.0.lag => Err(it.to_string()),
            _ => Ok(running),
        }
    }
}

/// The state of an application that has passed the check.
struct Running {
    replica: Option<ReplicaStatus>,
    misses: Misses,
    refused: Option<RefusedWrites>,
}

impl Running {
    fn to_json(&self) -> Value {
        let mut object = json!({"healthy": true});
        if let Some(replica) = &self.replica {
            object["warning"] = json!(replica.problem());
            object["replica"] = replica.to_json();
        }
        if 0 < self.misses.count {
            object["missed_record_count"] = json!(self.misses.count);
            object["missed_records"] = self.misses.to_json();
        }
        if let Some(refused) = &self.refused {
            object["refused_writes"] = refusals_to_json(refused);
        }
        object
    }

    fn to_text(&self) -> String {
        let mut parts = vec![HEALTHY.to_owned()];
        parts.extend(self.replica.as_ref().map(ToString::to_string));
        if 0 < self.misses.count {
            parts.push(self.misses.summary());
        }
        parts.extend(self.refused.as_ref().map(|refused| match refused.is_store_full {
            true => format!("the store is full, and has refused {}", pluralize(refused.count, "write")),
            false => refused.to_string(),
        }));
        parts.join("; ")
    }

    /// These problems leave the exit code at 0, because a probe would restart the application for ever.
    fn print_warnings(&self) {
        if self.replica.as_ref().is_some_and(|replica| replica.problem().is_some()) {
            notice(format!("warning: the replica does not protect the data; {} shows why", hint("replica status")));
        }
        if let Some(refused) = self.refused.as_ref().filter(|refused| refused.is_store_full) {
            notice(format!("warning: {refused}"));
        }
        for missed in self.misses.details.iter().take(PROBLEMS_MAX) {
            notice(format!("warning: {}", describe_miss(missed)));
        }
        if PROBLEMS_MAX < self.misses.details.len() {
            notice(format!("warning: {} lists the other missed records", hint("stats")));
        }
    }
}

fn check(path: &Path, max_job_wait: Option<Duration>) -> Result<Running, String> {
    let ask = || {
        let connection = connect(path, Duration::ZERO)?;
        // In this order, the metrics are of an owner that came no later than the one that says what it is.
        let (metrics, replica) = (MetricsSnapshot::from_connection(&connection)?, ReplicaStatus::of(&connection)?);
        let (misses, refused) = (Misses::of(&connection, &metrics)?, refused_writes(&connection, &metrics)?);
        let running = Running { replica, misses, refused };
        Ok::<_, thalweg::Error>((metrics, running, connection.owner_kind()?, connection))
    };
    let (metrics, running, kind, connection) =
        ask().map_err(|error| why_not_running(path, &error).map_or_else(|| error.to_string(), str::to_owned))?;
    if kind == OwnerKind::Tool || !metrics.is_from_running_broker {
        return Err("the application is not running; a command has the directory open".to_owned());
    }
    let offline = metrics.sum("kafka_server_replicamanager_offlinereplicacount").unwrap_or(0.0) as u64;
    let unreadable =
        metrics.samples_named("thalweg_unavailable").map(|it| format!("{} {}", it.label("kind"), it.label("name")));
    let problems = (0 < offline).then(|| pluralize(offline, "offline partition")).into_iter();
    let problems: Vec<_> =
        problems.chain(unreadable.take(PROBLEMS_MAX).map(|name| format!("the unreadable {name}"))).collect();
    match problems.is_empty() {
        true => max_job_wait.map_or(Ok(()), |limit| check_waits(&connection, limit)).map(|()| running),
        false => {
            Err(format!("the application is running with {}; {} shows the cause", problems.join(", "), hint("verify")))
        }
    }
}

fn check_waits(connection: &Connection, limit: Duration) -> Result<(), String> {
    let (jobs, mut problems) = (connection.browse_jobs(), Vec::new());
    let groups = connection.groups().map_err(|error| error.to_string())?;
    for queue in groups.into_iter().filter(|group| group.protocol_type == "share").map(|group| group.group) {
        let wait = match jobs.why_waiting(&queue, None) {
            Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => None, // it is not a queue
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => None,
            wait => wait.map_err(|error| error.to_string())?,
        };
        let Some(Wait { reason, runnable_since, .. }) = wait.filter(|wait| wait.reason != WaitReason::Paused) else {
            continue;
        };
        let millis = runnable_since.map_or(0, |since| jiff::Timestamp::now().as_millisecond().saturating_sub(since));
        let waited = Duration::from_millis(millis.try_into().unwrap_or(0));
        if limit < waited {
            problems.push(format!("a job of {queue} has waited {}: {reason}", age_text(waited.as_secs_f64())));
        } else if matches!(reason, WaitReason::Storage { .. }) {
            problems.push(format!("the jobs of {queue} cannot run: {reason}"));
        }
    }
    let more = problems.len().saturating_sub(PROBLEMS_MAX);
    problems.truncate(PROBLEMS_MAX);
    problems.extend((0 < more).then(|| format!("the same holds for {}", pluralize(more as u64, "other queue"))));
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}
