//! `thalweg mirror`.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::{ArgGroup, Args};
use indicatif::{ProgressBar, ProgressStyle};
use thalweg::kafka::{Mirror as Mirroring, MirrorConfig, MirrorStats};
use thalweg::{Broker, TopicDescription};

use crate::cli::Common;
use crate::failure::{Failure, Result, failed};
use crate::properties;
use crate::stop::Stop;
use crate::units::{self, counted};

/// Time between two looks at signals and progress.
const STEP: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  thalweg mirror --to kafka:9092 --topics 'app-.*'     until Ctrl-C
  thalweg mirror --to kafka:9092 --once --groups       moves a directory to a cluster
  thalweg mirror --from kafka:9092 --once              copies a cluster's topics";

/// Hand the records of topics over to a Kafka cluster, or copy those of a cluster, each once
///
/// No application may have the directory open: one that has calls Broker::mirror instead.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("cluster").args(["to", "from"]).required(true))]
pub(crate) struct Mirror {
    /// The cluster that gets the records. Here they are removed after that, once all groups have read them; see --keep
    #[arg(long, value_name = "HOST:PORT", alias = "bootstrap-server")]
    to: Option<String>,
    /// The cluster whose topics are copied into the directory
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["to", "keep"])]
    from: Option<String>,
    /// Only topics whose whole name matches this regular expression
    #[arg(long, default_value = ".*", value_name = "PATTERN")]
    topics: String,
    /// End when everything is handed over; the exit code is 1 if records were put aside
    #[arg(long)]
    once: bool,
    /// With --once: consumer groups go on, on the other side, where they are here
    #[arg(long, requires = "once")]
    groups: bool,
    /// What stands before the names of the topics on the other side
    #[arg(long, default_value = "", value_name = "TEXT")]
    prefix: String,
    /// Leave topics and their retention alone: what is handed over stays here, and what is deleted before is lost
    #[arg(long)]
    keep: bool,
    /// By what the cluster knows this mirror; with another one everything is handed over once more
    #[arg(long)]
    id: Option<String>,
    /// A setting of librdkafka, such as security.protocol=SASL_PLAINTEXT; repeat it for more
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    property: Vec<String>,
    /// How long --once tries to reach the cluster
    #[arg(long, value_parser = units::millis, default_value = "30s", value_name = "TIME")]
    patience: i64,
}

impl Mirror {
    pub(crate) fn run(&self, common: &Common) -> Result<()> {
        let prefix = self.prefix.clone();
        let mut config = match (&self.from, &self.to) {
            (Some(address), _) => MirrorConfig::from_cluster(address),
            (None, address) => MirrorConfig::new(address.as_deref().unwrap_or_default()),
        };
        config = config.topics(&self.topics).holds_records(!self.keep).groups(self.groups);
        config = config.patience(Duration::from_millis(self.patience.unsigned_abs()));
        if !prefix.is_empty() {
            config = config.rename(move |topic| format!("{prefix}{topic}"));
        }
        if let Some(id) = &self.id {
            config = config.id(id);
        }
        for property in &self.property {
            let (key, value) = properties::split(property)?;
            config = config.property(key, value);
        }
        let stop = Stop::on_signals()?;
        let broker = if self.from.is_some() { common.write_or_create()? } else { common.write()? };
        let before = Before::of(&broker);
        let mirror = broker.mirror(config)?;
        let mut notes = Notes { broker: &broker, before: Some(&before), held_by: Vec::new() };
        let mut outcome = self.watch(&mirror, &stop, &mut notes).map_err(Failure::from);
        let stats = mirror.stats();
        drop(mirror);
        if outcome.is_ok() && stats.topics == 0 && !stop.is_asked() {
            outcome = failed(format!("no topic matches {}", self.topics));
        }
        let is_done = outcome.is_ok();
        if is_done && self.once && stop.is_asked() {
            outcome = failed("interrupted");
        }
        if self.once && self.to.is_some() && stats.topics == 0 {
            before.restore(&broker)?;
            outcome = outcome.map_err(|failure| failure.and("; topics and groups here are as they were"));
        } else {
            notes.tell(&stats);
        }
        broker.close()?;
        self.summarize(&stats, is_done);
        let printed = if common.json { print_json(&stats) } else { Ok(()) };
        outcome?;
        if self.once && 0 < stats.put_aside {
            return failed("not every record was handed over");
        }
        Ok(printed?)
    }

    /// Runs the mirror, and shows how it goes.
    fn watch(&self, mirror: &Mirroring, stop: &Stop, notes: &mut Notes<'_>) -> thalweg::Result<()> {
        std::thread::scope(|scope| {
            let running = scope.spawn(|| if self.once { mirror.run_once() } else { mirror.run() });
            let (progress, mut told) = (progress(), None);
            while !running.is_finished() {
                if stop.is_asked() {
                    mirror.stop();
                }
                let stats = mirror.stats();
                let failure = stats.failure.as_ref().map(ToString::to_string);
                // By then the settings are changed, and stay so.
                if (0 < stats.topics || failure.is_some() && !self.once) && notes.has_news(&stats) {
                    progress.suspend(|| notes.tell(&stats));
                }
                // What --once does not try again is its last word.
                let is_tried_again = stats.failure.as_ref().is_some_and(|error| !self.once || error.is_retriable());
                if progress.is_hidden() && is_tried_again && failure != told {
                    eprintln!("thalweg: it goes on trying: {}", failure.as_deref().unwrap_or_default());
                    told = failure;
                }
                progress.set_message(self.state(mirror));
                progress.tick();
                std::thread::sleep(STEP);
            }
            progress.finish_and_clear();
            running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Records that did not arrive are told after a failure, too: the next run does not know of them.
    fn summarize(&self, stats: &MirrorStats, is_done: bool) {
        if is_done {
            let done = if self.from.is_some() { "copied" } else { "handed over" };
            eprintln!("{done} {}", counted(stats.handed_over, "record"));
            if self.from.is_none() && !self.keep && !self.groups && 0 < stats.handed_over {
                eprintln!("they are removed here once all groups have read them; --keep leaves them");
            }
            if self.groups {
                eprintln!("moved the offsets of {}", counted(stats.groups, "group"));
            }
        }
        for group in &stats.groups_ahead {
            let side = if self.from.is_some() { "here" } else { "on the cluster" };
            eprintln!("left group {} alone: it has gone on {side}", group.escape_debug());
        }
        if 0 < stats.put_aside {
            eprintln!("put aside {}: `thalweg queue dead-letters mirror` says why", counted(stats.put_aside, "record"));
        }
        if 0 < stats.lost {
            eprintln!("lost {}, deleted before the mirror came to them", counted(stats.lost, "record"));
        }
    }

    fn state(&self, mirror: &Mirroring) -> String {
        let stats = mirror.stats();
        match stats.failure {
            Some(error) => format!("tries again: {error}"),
            None if self.from.is_some() => format!("{} copied", stats.handed_over),
            None if stats.topics == 0 => "connects".to_owned(),
            None => format!("{} handed over, {} to go", stats.handed_over, stats.backlog),
        }
    }
}

/// The topics and groups of the directory before the mirror, which is its only writer.
struct Before {
    topics: Vec<TopicDescription>,
    groups: Vec<String>,
}

impl Before {
    fn of(broker: &Broker) -> Self {
        Before { topics: broker.topics(), groups: broker.groups().into_iter().map(|listing| listing.group).collect() }
    }

    /// The topics that have other settings now, each with a text that names them.
    fn changed(&self, broker: &Broker) -> Vec<(&TopicDescription, String)> {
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

    /// Takes back what a mirror has done to hold records, so that a wrong address leaves nothing behind.
    fn restore(&self, broker: &Broker) -> Result<()> {
        for (topic, _) in self.changed(broker) {
            broker.alter_topic(topic.name(), topic.config().clone())?;
        }
        for listing in broker.groups().iter().filter(|listing| !self.groups.contains(&listing.group)) {
            broker.delete_group(&listing.group)?;
        }
        Ok(())
    }
}

/// Says once what the mirror does to the directory's space.
struct Notes<'a> {
    broker: &'a Broker,
    /// Until the changed settings are told.
    before: Option<&'a Before>,
    held_by: Vec<String>,
}

impl Notes<'_> {
    fn has_news(&self, stats: &MirrorStats) -> bool {
        self.before.is_some() || self.held_by != stats.held_by
    }

    fn tell(&mut self, stats: &MirrorStats) {
        for (topic, changes) in self.before.take().map(|before| before.changed(self.broker)).unwrap_or_default() {
            eprintln!("topic {}: changed {changes}, so that records stay until they are handed over", topic.name());
        }
        for group in stats.held_by.iter().filter(|group| !self.held_by.contains(group)) {
            let group = group.escape_debug();
            eprintln!(
                "records stay here until group {group} has read them; if it never will, see `thalweg groups delete`"
            );
        }
        self.held_by.clone_from(&stats.held_by);
    }
}

fn print_json(stats: &MirrorStats) -> io::Result<()> {
    let object = serde_json::json!({
        "records": stats.handed_over,
        "put_aside": stats.put_aside,
        "lost": stats.lost,
        "topics": stats.topics,
        "groups": stats.groups,
        "groups_ahead": stats.groups_ahead,
        "held_by": stats.held_by,
    });
    writeln!(io::stdout(), "{object}")
}

fn progress() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::new_spinner().with_style(style)
}
