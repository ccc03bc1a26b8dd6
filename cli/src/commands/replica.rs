//! The `thalweg replica` subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};
use thalweg::admin::OwnerKind;
use thalweg::replica::{Point, Replica, ReplicaFailure, RestoreOptions};
use thalweg::{BrokerConfig, Connection, ErrorKind};

use crate::cli::GlobalOptions;
use crate::directory::{leave_root, write_for_application};
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::output::notice;
use crate::properties;
use crate::replica_status::ReplicaStatus;
use crate::table::Table;
use crate::units::{bytes_text, parse_duration, parse_timestamp, pluralize, time_text};

const EXAMPLES: &str = "\
Examples:
  thalweg replica status                            the lag of the running application
  thalweg replica verify --deep                     download and check everything
  thalweg -d drill replica restore --url s3://backups/mailer --at '10 minutes ago' --pause-queues
  thalweg replica restore --url /mnt/backup/mailer --if-missing

Credentials for S3 come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.";

/// Watch, verify and restore the continuous backup
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ReplicaCommand {
    /// A directory, or s3://bucket/prefix [default: the replica that the application last used]
    #[arg(long, global = true, env = "THALWEG_REPLICA_URL", hide_env_values = true, value_name = "URL")]
    url: Option<String>,
    /// A setting of the replica, such as replica.s3.endpoint=https://s3.example.org; can be repeated
    #[arg(short = 'X', long, global = true, value_name = "KEY=VALUE")]
    property: Vec<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the state and the lag of the application's writer, or else the newest point (the default)
    Status,
    /// List the points that can be restored
    Points,
    /// Wait until the replica has everything that the running application has acknowledged
    Flush(Timeout),
    /// Check that every point has its objects; damage exits with 3
    Verify {
        /// Also download every object, restore the newest point, and verify its records
        #[arg(long)]
        deep: bool,
        /// Where --deep restores that point for a moment [default: the temporary directory]
        #[arg(long, value_name = "DIR", requires = "deep")]
        scratch: Option<PathBuf>,
    },
    /// Make the data directory the one that writes to the replica, and fence the previous writer
    TakeOver(Timeout),
    /// Write a point to the data directory, which must be missing or empty
    Restore {
        /// The last point at or before this time, instead of the newest
        #[arg(long, value_parser = parse_timestamp, value_name = "TIME", allow_hyphen_values = true)]
        at: Option<i64>,
        /// Do nothing if the directory has data or the replica has no point; otherwise take over, and then restore
        #[arg(long)]
        if_missing: bool,
        /// Pause every queue, so that no job runs again until `thalweg queue resume`
        #[arg(long)]
        pause_queues: bool,
    },
}

#[derive(Args, Debug)]
struct Timeout {
    /// How long to wait for the running application's upload
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "60s")]
    timeout: Duration,
}

impl ReplicaCommand {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        match self.action.as_ref().unwrap_or(&Action::Status) {
            Action::Status => self.status(common),
            Action::Points => self.points(common),
            Action::Flush(Timeout { timeout }) => {
                let Some(application) = self.application(common)? else {
                    return failed("the application is not running, and only it writes to the replica");
                };
                wait_with_spinner(|| application.flush_replica(*timeout))?;
                finish(common, &json!({"flushed": true}), "the replica has everything that was acknowledged")
            }
            Action::Verify { deep, scratch } => {
                self.verify(common, deep.then(|| scratch.clone().unwrap_or_else(std::env::temp_dir)))
            }
            Action::TakeOver(Timeout { timeout }) => self.take_over(common, *timeout),
            Action::Restore { at, if_missing, pause_queues } => {
                let options =
                    at.iter().fold(RestoreOptions::new().pause_queues(*pause_queues), |it, time| it.at(*time));
                self.restore(common, &options, *if_missing)
            }
        }
    }

    /// Returns the settings that the application last used, and those with the options applied.
    fn configs(&self, common: &GlobalOptions) -> Result<(BrokerConfig, BrokerConfig)> {
        let stored = BrokerConfig::for_tool(&common.dir)?;
        let (listed, given) = (stored.to_properties(), self.property.iter().map(|it| properties::split_key_value(it)));
        let given = properties::in_base_units(given.collect::<Result<Vec<_>>>()?)?;
        if given.iter().any(|(key, _)| !key.trim().starts_with("replica.")) {
            return Err(CommandError::Usage("-X takes only keys that start with `replica.`".to_owned()));
        }
        let all = listed
            .iter()
            .map(|(key, value)| (*key, &**value))
            .chain(given.iter().map(|(key, value)| (&**key, &**value)));
        let config = BrokerConfig::from_properties(all.chain(self.url.as_deref().map(|url| ("replica.url", url))))?;
        Ok((stored, config))
    }

    fn open(&self, common: &GlobalOptions) -> Result<Replica> {
        let (_, config) = self.configs(common)?;
        if url_of(&config).is_empty() {
            return failed(format!(
                "no application has used {} with a replica: name one with --url",
                common.dir.display()
            ));
        }
        Ok(Replica::open_with(&config)?)
    }

    /// Connects to the application, if it runs. Fails if the options name another replica than its own.
    fn application(&self, common: &GlobalOptions) -> Result<Option<Connection>> {
        let connection = match common.connect() {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotRunning { .. }) || !common.dir.exists() || cfg!(not(unix)) =>
            {
                return Ok(None);
            }
            connection => connection?,
        };
        if connection.owner_kind()? == OwnerKind::Tool {
            return Ok(None);
        }
        let (stored, config) = self.configs(common)?;
        match (url_of(&stored), url_of(&config)) {
            (used, _) if used.is_empty() => failed("the application runs without a replica: set replica.url"),
            (used, named) if !is_same_url(&used, &named) => {
                failed(format!("the application writes to {used}, and not to {named}"))
            }
            _ => Ok(Some(connection)),
        }
    }

    fn take_over(&self, common: &GlobalOptions, timeout: Duration) -> Result<()> {
        let taken_over = |text| finish(common, &json!({"taken_over": true}), text);
        if let Some(application) = self.application(common)? {
            wait_with_spinner(|| application.take_over_replica(timeout))?;
            return taken_over("any other writer is fenced, and this directory is the newest point");
        }
        let replica = common.open_read_only().and_then(|_| self.open(common))?;
        write_for_application(&common.dir)?;
        replica.take_over(&common.dir)?;
        taken_over(
            "any other writer is fenced; this directory becomes the newest point only when its application starts",
        )
    }

    fn status(&self, common: &GlobalOptions) -> Result<()> {
        let status = self.application(common)?.map(|application| ReplicaStatus::of(&application)).transpose()?;
        let Some(status) = status.flatten() else {
            let replica = self.open(common)?;
            check_intact(&replica)?;
            let Some(newest) = replica.points()?.pop() else {
                return failed("the replica has no point: check its URL");
            };
            let text = format!("the application is not running; the newest point is of {}", time_text(newest.time));
            return finish(common, &json!({"state": "stopped", "newest_point": newest.time}), text);
        };
        let mut out = common.output();
        // A closed pipe must not hide a problem.
        let _ =
            out.report(&status.to_json(), &status).and_then(|()| out.text(status.details())).and_then(|()| out.flush());
        status.problem().map_or(Ok(()), failed)
    }

    fn points(&self, common: &GlobalOptions) -> Result<()> {
        let (mut out, mut table) =
            (common.output(), Table::new(&["TIME", "AT", "EPOCH", "NUMBER", "GAP", "STATE"]).with_numbers(1..5));
        let replica = self.open(common)?;
        for point in replica.points()? {
            out.json(&point_json(&point))?;
            let numbers = [
                point.time.to_string(),
                point.epoch.to_string(),
                point.number.to_string(),
                point.gap_records.to_string(),
            ];
            let state = if point.is_intact { "intact" } else { "damaged" };
            table.add_row([time_text(point.time)].into_iter().chain(numbers).chain([state.to_owned()]));
        }
        if table.is_empty() { out.text("the replica has no readable point") } else { out.table(&table) }?;
        out.flush()?;
        check_intact(&replica)
    }

    fn verify(&self, common: &GlobalOptions, scratch: Option<PathBuf>) -> Result<()> {
        let replica = self.open(common)?;
        let found =
            with_progress(replica, |it| scratch.as_ref().map_or_else(|| it.verify(), |dir| it.verify_deep(dir)))?;
        let object = json!({
            "points": found.points, "objects": found.objects, "bytes": found.bytes, "deep": scratch.is_some(),
            "problems": found.problems, "newest_intact": found.newest_intact.as_ref().map(point_json),
        });
        let [points, objects, problems] =
            [(found.points, "point"), (found.objects, "object"), (found.problems.len(), "problem")]
                .map(|(count, noun)| pluralize(count as u64, noun));
        let newest = found.newest_intact.map_or("no point is intact".to_owned(), |point| {
            format!("the newest intact point is of {} (--at {})", time_text(point.time), point.time)
        });
        let mut out = common.output();
        let printed = found.problems.iter().try_for_each(|problem| out.text(problem)).and_then(|()| {
            out.report(&object, format!("{points} in {objects}, {}; {problems}; {newest}", bytes_text(found.bytes)))?;
            out.flush()
        });
        if found.problems.is_empty() { Ok(printed?) } else { Err(CommandError::Damage(None)) }
    }

    fn restore(&self, common: &GlobalOptions, options: &RestoreOptions, if_missing: bool) -> Result<()> {
        let replica = self.open(common)?;
        leave_root(&common.dir)?;
        let report = with_progress(replica, |replica| match if_missing {
            true => replica.restore_if_missing(&common.dir, options),
            false => replica.restore(&common.dir, options).map(Some),
        })?;
        let Some(report) = report else {
            let has_data = common.open_read_only().is_ok();
            let cause = if has_data { "the directory has data" } else { "the replica has no point" };
            if has_data && !["thalweg.replica", "thalweg.restores"].iter().any(|name| common.dir.join(name).exists()) {
                notice(
                    "this directory has never written to a replica; if a command has created it, move it aside and restore again",
                );
            }
            return finish(
                common,
                &json!({"restored": false, "reason": cause}),
                format!("nothing was restored, because {cause}"),
            );
        };
        if !report.expiring_topics.is_empty() {
            let topics = report.expiring_topics.join(", ");
            notice(format!(
                "retention will delete old records of {topics}; raise retention.ms before the application starts to keep them"
            ));
        }
        if !if_missing {
            notice(format!(
                "this copy does not write to the replica; if it replaces the original, run {} with the same --url",
                hint("replica take-over")
            ));
        }
        let object = json!({
            "restored": true, "point": point_json(&report.point), "topics": report.topics, "bytes": report.bytes,
            "paused_queues": report.paused_queues, "expiring_topics": report.expiring_topics,
        });
        let (topics, paused) = (pluralize(report.topics as u64, "topic"), report.paused_queues.join(", "));
        let text = format!("restored {topics}, {}, as of {}", bytes_text(report.bytes), time_text(report.point.time));
        finish(common, &object, if paused.is_empty() { text } else { format!("{text}; paused {paused}") })
    }
}

/// Fails if the replica is damaged, because its list of points can then be incomplete.
fn check_intact(replica: &Replica) -> Result<()> {
    let problems = match replica.verify() {
        Err(error) if matches!(error.kind(), ErrorKind::Replica { failure: ReplicaFailure::NoPoint, .. }) => Vec::new(),
        found => found?.problems,
    };
    let Some(first) = problems.first() else { return Ok(()) };
    notice(format!("{first}; {}, with the same --url if any, lists the damage", hint("replica verify")));
    Err(CommandError::Damage(None))
}

fn url_of(config: &BrokerConfig) -> String {
    config.to_properties().into_iter().find(|(key, _)| *key == "replica.url").map(|(_, url)| url).unwrap_or_default()
}

/// The application stores the path of a directory in its absolute form.
fn is_same_url(stored: &str, named: &str) -> bool {
    let resolve = |path: PathBuf| path.canonicalize().unwrap_or(path);
    let path = std::path::absolute(named.strip_prefix("file://").unwrap_or(named));
    stored.trim_end_matches('/') == named.trim_end_matches('/')
        || path.is_ok_and(|path| resolve(path) == resolve(stored.into()))
}

fn point_json(point: &Point) -> Value {
    json!({"time": point.time, "epoch": point.epoch, "number": point.number, "gap_records": point.gap_records, "intact": point.is_intact})
}

fn finish(common: &GlobalOptions, object: &Value, text: impl std::fmt::Display) -> Result<()> {
    let mut out = common.output();
    Ok(out.report(object, text).and_then(|()| out.flush())?)
}

/// Returns a bar that appears only on a terminal, and disappears when it is dropped.
fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    crate::logging::print_warnings_above(bar)
}

fn with_progress<T>(replica: Replica, work: impl FnOnce(&Replica) -> T) -> T {
    let bar = progress_bar("{spinner} {wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    work(&replica.on_progress(move |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    }))
}

fn wait_with_spinner<T>(wait: impl FnOnce() -> T) -> T {
    let _bar = progress_bar("{spinner} waiting for the upload, {elapsed}");
    wait()
}
