//! The `thalweg mirror` subcommand, which replicates topics to or from a Kafka cluster.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::{ArgGroup, Args};
use indicatif::{ProgressBar, ProgressStyle};
use thalweg::kafka::{MigrationNotice, Mirror as LibraryMirror, MirrorConfig, MirrorStats};
use thalweg::{Broker, BrokerConfig, ErrorKind, TopicDescription};

use crate::cli::GlobalOptions;
use crate::directory::leave_root;
use crate::failure::{CommandError, Result, failed};
use crate::hint::{hint, quoted};
use crate::logging::print_warnings_above;
use crate::output::notice;
use crate::properties;
use crate::stop::StopSignal;
use crate::units::{self, pluralize};

/// Interval at which signals are checked and the progress line is updated.
const PROGRESS_UPDATE_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  thalweg mirror --to kafka:9092 --topics 'app-.*'     replicate until Ctrl-C
  thalweg mirror --preview                             list what a migration leaves behind
  thalweg mirror --to kafka:9092 --once --groups       migrate a directory to a cluster
  thalweg mirror --from kafka:9092 --once              copy a cluster's topics";

/// Replicate topics to or from a Kafka cluster, exactly once
///
/// No application may have the directory open. A running application calls Broker::mirror instead.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("cluster").args(["to", "from", "preview"]).required(true).multiple(true))]
pub(crate) struct Mirror {
    /// The cluster to replicate to. Replicated records are deleted locally once all groups have read them; see --keep
    #[arg(long, value_name = "HOST:PORT", alias = "bootstrap-server")]
    to: Option<String>,
    /// The cluster to copy topics from
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["to", "keep"])]
    from: Option<String>,
    /// Replicate only topics whose whole name matches this regular expression
    #[arg(long, default_value = ".*", value_name = "PATTERN")]
    topics: String,
    /// Exit when all existing records are replicated. The exit code is 1 if any were rejected and dead-lettered
    #[arg(long)]
    once: bool,
    /// With --once: also translate the committed offsets of consumer groups, and move only the unfinished jobs and the dead letters of queues
    #[arg(long, requires = "once")]
    groups: bool,
    /// Change nothing, and list what --once --groups would leave behind of each queue. With --to, also list the existing topics there that would not keep their data. The application may be running
    #[arg(long, alias = "dry-run", conflicts_with = "from")]
    preview: bool,
    /// A prefix for the topic names on the target
    #[arg(long, default_value = "", value_name = "TEXT")]
    prefix: String,
    /// Leave the topics' retention unchanged: replicated records stay, and records that expire before they are
    /// replicated are lost
    #[arg(long)]
    keep: bool,
    /// The id under which the cluster stores this mirror's progress. With a new id, all records are replicated again
    #[arg(long)]
    id: Option<String>,
    /// A librdkafka setting, such as security.protocol=SASL_PLAINTEXT; can be repeated
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    property: Vec<String>,
    /// How long --once keeps retrying without progress before it fails
    #[arg(long, value_parser = units::parse_duration_millis, default_value = "30s", value_name = "TIME")]
    patience: i64,
}

impl Mirror {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let prefix = self.prefix.clone();
        let mut config = match (&self.from, &self.to) {
            (Some(address), _) => MirrorConfig::from_cluster(address),
            (None, address) => MirrorConfig::new(address.as_deref().unwrap_or_default()),
        };
        config = config.topics(&self.topics).retain_until_mirrored(!self.keep).groups(self.groups);
        config = config.retry_timeout(Duration::from_millis(self.patience.unsigned_abs()));
        if !prefix.is_empty() {
            config = config.rename(move |topic| format!("{prefix}{topic}"));
        }
        if let Some(id) = &self.id {
            config = config.id(id);
        }
        let settings = self.property.iter().map(|property| properties::split_key_value(property));
        for (key, value) in properties::in_base_units(settings.collect::<Result<Vec<_>>>()?)? {
            config = config.property(&key, &value);
        }
        if self.preview {
            return self.preview(common, &config);
        }
        let stop = StopSignal::on_signals()?;
        if self.from.is_none() {
            common.open_read_only()?; // an empty directory must not become a data directory
        }
        leave_root(&common.dir)?;
        let open = || Broker::open_with(&common.dir, BrokerConfig::for_tool(&common.dir)?);
        let broker = common.with_lock(open)?.map_err(|error| match error.kind() {
            ErrorKind::DirectoryLocked { .. } => CommandError::Failed(format!(
                "{error}: a mirror runs in the process that has the directory open; call Broker::mirror there, or stop it"
            )),
            _ => error.into(),
        })?;
        let before = DirectorySnapshot::capture(&broker);
        if self.groups && self.to.is_some() {
            match broker.preview_migration(&config) {
                Ok(notices) => notices.iter().for_each(|left| notice(format_args!("thalweg: not migrated: {left}"))),
                Err(error) => notice(format_args!("thalweg: cannot list what is not migrated: {error}")),
            }
        }
        let mirror = broker.mirror(config)?;
        let mut notices = RetentionChangeReporter {
            broker: &broker,
            snapshot_before_mirroring: Some(&before),
            groups_blocking_deletion: Vec::new(),
        };
        let mut outcome = self.run_with_progress(&mirror, &stop, &mut notices).map_err(CommandError::from);
        let stats = mirror.stats();
        drop(mirror);
        if outcome.is_ok() && stats.topics == 0 && !stop.is_requested() {
            outcome = failed(format!("no topic matches {}", self.topics));
        }
        let is_done = outcome.is_ok();
        if is_done && self.once && stop.is_requested() {
            outcome = failed("interrupted");
        }
        if self.once && self.to.is_some() && stats.topics == 0 {
            before.restore_retention_and_delete_group(&broker)?;
            outcome = outcome.map_err(|failure| failure.append_to_message("; local topics and groups are unchanged"));
        } else {
            notices.report(&stats);
        }
        broker.close()?;
        self.print_summary(&stats, is_done);
        let printed = if common.json { print_json(&stats) } else { Ok(()) };
        outcome?;
        if self.once && 0 < stats.records_dead_lettered() {
            return failed("not every record was replicated");
        }
        Ok(printed?)
    }

    fn preview(&self, common: &GlobalOptions, config: &MirrorConfig) -> Result<()> {
        let directory = common.open_read_only()?;
        let mut notices = directory.preview_migration(config)?;
        if self.to.is_some() {
            // The rest of the preview is useful without a cluster, so the command still succeeds.
            match directory.preview_target_topics(config) {
                Ok(found) => notices.extend(found),
                Err(error) => notice(format_args!("warning: the topics on the cluster were not checked: {error}")),
            }
        }
        print_preview(&notices, common.json)
    }

    /// Runs the mirror on a second thread, while this one shows its progress and handles signals.
    fn run_with_progress(
        &self,
        mirror: &LibraryMirror,
        stop: &StopSignal,
        notices: &mut RetentionChangeReporter<'_>,
    ) -> thalweg::Result<()> {
        std::thread::scope(|scope| {
            let running = scope.spawn(|| if self.once { mirror.run_once() } else { mirror.run() });
            let (progress, mut last_reported) = (new_progress_bar(), None);
            while !running.is_finished() {
                if stop.is_requested() {
                    mirror.stop();
                }
                let stats = mirror.stats();
                let failure = stats.failure.as_ref().map(ToString::to_string);
                // Mirroring can change the retention settings of local topics, and a `--once --to` run restores them if
                // it mirrored no topic. Report those changes to the user only once they will no longer be restored.
                if (0 < stats.topics || failure.is_some() && !self.once) && notices.has_unreported_changes(&stats) {
                    progress.suspend(|| notices.report(&stats));
                }
                // With `--once`, a non-retriable error ends the command and is printed on exit, so do not print it
                // here.
                let will_retry = stats.failure.as_ref().is_some_and(|error| !self.once || error.is_retriable());
                if progress.is_hidden() && will_retry && failure != last_reported {
                    notice(format_args!("thalweg: retrying: {}", failure.as_deref().unwrap_or_default()));
                    last_reported = failure;
                }
                progress.set_message(self.progress_message(mirror));
                progress.tick();
                std::thread::sleep(PROGRESS_UPDATE_INTERVAL);
            }
            progress.finish_and_clear();
            running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Prints the run's totals. Rejected and lost records are reported after a failure too, because the next run does
    /// not know of them.
    fn print_summary(&self, stats: &MirrorStats, is_done: bool) {
        if is_done {
            let done = if self.from.is_some() { "copied" } else { "handed over" };
            notice(format_args!("{done} {}", pluralize(stats.records_mirrored(), "record")));
            let deletes_records = self.from.is_none() && !self.keep && !self.groups;
            if deletes_records && 0 < stats.records_mirrored() {
                notice(format_args!(
                    "replicated records are deleted locally once all consumer groups have read them; use --keep to \
                 retain them"
                ));
            }
            if 0 < stats.dead_letters_migrated {
                notice(format_args!("moved {}", pluralize(stats.dead_letters_migrated, "dead letter")));
            }
            if self.groups {
                notice(format_args!("translated the committed offsets of {}", pluralize(stats.groups, "group")));
            }
        }
        for group in &stats.groups_ahead {
            let side = if self.from.is_some() { "here" } else { "on the cluster" };
            notice(format_args!(
                "left group {} unchanged: its committed offsets are already further ahead {side}",
                group.escape_debug()
            ));
        }
        if 0 < stats.records_dead_lettered() {
            notice(format_args!(
                "moved {} to the dead-letter topic: run {} to see why the cluster rejected them",
                pluralize(stats.records_dead_lettered(), "record"),
                hint("queue dead-letters mirror")
            ));
        }
        if 0 < stats.lost {
            notice(format_args!(
                "lost {}: the data was deleted before the mirror could replicate it",
                pluralize(stats.lost, "record")
            ));
        }
    }

    fn progress_message(&self, mirror: &LibraryMirror) -> String {
        let stats = mirror.stats();
        match stats.failure {
            Some(error) => format!("retrying: {error}"),
            None if self.from.is_some() => format!("{} copied", stats.records_mirrored()),
            None if stats.topics == 0 => "connecting".to_owned(),
            None => format!("{} replicated, {} remaining", stats.records_mirrored(), stats.backlog),
        }
    }
}

/// The directory's topics and groups before the mirror started. The mirror is the only writer, so any later difference
/// is its work.
struct DirectorySnapshot {
    topics: Vec<TopicDescription>,
    groups: Vec<String>,
}

impl DirectorySnapshot {
    fn capture(broker: &Broker) -> Self {
        DirectorySnapshot {
            topics: broker.topics(),
            groups: broker.groups().into_iter().map(|listing| listing.group).collect(),
        }
    }

    /// Returns the topics whose settings have changed, each with a description of the changes.
    fn topics_with_changed_settings(&self, broker: &Broker) -> Vec<(&TopicDescription, String)> {
        let changes = |topic: &TopicDescription| {
            let now = broker.topic(topic.name()).ok()?.config().to_properties();
            let changes = topic.config().to_properties().into_iter().filter_map(|(key, old)| {
                let (_, new) = now.iter().find(|(other, new)| *other == key && *new != old)?;
                Some(format!("{key} from {old} to {new}"))
            });
            changes.reduce(|all, next| format!("{all} and {next}"))
        };
        self.topics.iter().filter_map(|topic| Some((topic, changes(topic)?))).collect()
    }

    /// Restores the retention settings and deletes the mirror's group, so that a run with a wrong address has no
    /// lasting effect.
    fn restore_retention_and_delete_group(&self, broker: &Broker) -> Result<()> {
        for (topic, _) in self.topics_with_changed_settings(broker) {
            broker.alter_topic(topic.name(), topic.config().clone())?;
        }
        for listing in broker.groups().iter().filter(|listing| !self.groups.contains(&listing.group)) {
            broker.delete_group(&listing.group)?;
        }
        Ok(())
    }
}

/// Prints each retention change and each group that blocks deletion, once.
struct RetentionChangeReporter<'a> {
    broker: &'a Broker,
    /// `None` once the changed settings have been reported.
    snapshot_before_mirroring: Option<&'a DirectorySnapshot>,
    groups_blocking_deletion: Vec<String>,
}

impl RetentionChangeReporter<'_> {
    fn has_unreported_changes(&self, stats: &MirrorStats) -> bool {
        self.snapshot_before_mirroring.is_some() || self.groups_blocking_deletion != stats.blocking_groups()
    }

    fn report(&mut self, stats: &MirrorStats) {
        for (topic, changes) in self
            .snapshot_before_mirroring
            .take()
            .map(|snapshot_before_mirroring| snapshot_before_mirroring.topics_with_changed_settings(self.broker))
            .unwrap_or_default()
        {
            notice(format_args!(
                "changed the settings of topic {} ({changes}), so that its records are retained until they are \
                 replicated",
                topic.name()
            ));
        }
        for group in stats.blocking_groups().iter().filter(|group| !self.groups_blocking_deletion.contains(group)) {
            let delete = hint(format_args!("groups delete {}", quoted(group)));
            let group = group.escape_debug();
            notice(format_args!(
                "replicated records are retained locally until group {group} has read them; if that group is no \
                 longer used, remove it with {delete}"
            ));
        }
        self.groups_blocking_deletion = stats.blocking_groups().to_vec();
    }
}

fn print_preview(notices: &[MigrationNotice], is_json: bool) -> Result<()> {
    for left in notices {
        let object = serde_json::json!({ "queue": left.queue, "kind": left.kind, "problem": left.problem, "advice": left.advice });
        if is_json { writeln!(io::stdout(), "{object}") } else { writeln!(io::stdout(), "{left}") }?;
    }
    if notices.is_empty() {
        notice(format_args!("the matching queues use nothing that a cluster lacks"));
    }
    Ok(())
}

fn print_json(stats: &MirrorStats) -> io::Result<()> {
    let object = serde_json::json!({
        "records": stats.records_mirrored(),
        "put_aside": stats.records_dead_lettered(),
        "lost": stats.lost,
        "dead_letters": stats.dead_letters_migrated,
        "topics": stats.topics,
        "groups": stats.groups,
        "groups_ahead": stats.groups_ahead,
        "held_by": stats.blocking_groups(),
    });
    writeln!(io::stdout(), "{object}")
}

fn new_progress_bar() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    print_warnings_above(ProgressBar::new_spinner().with_style(style))
}
