//! The command-line interface: global options and subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

#[cfg(feature = "mirror")]
use crate::commands::mirror;
use crate::commands::{
    backup, bench, consume, groups, health, log, losses, produce, queue, replica, serve, stats, top, topics, ui, users,
    verify,
};
use crate::output::Output;
use crate::units::parse_duration;

pub(crate) const DEFAULT_DIR: &str = "thalweg-data";

const EXAMPLES: &str = "\
Examples:
  thalweg topics                          list the topics of ./thalweg-data
  thalweg -d data consume orders          print every record of a topic
  journalctl -o cat | thalweg produce journal
  thalweg ui                              show queues, topics and groups in a browser
  thalweg serve                           accept Kafka clients
  thalweg verify                          check for corruption

Exit codes: 0 success, 1 failure, 2 invalid arguments, 3 corruption found.";

/// Inspect, edit, serve and mirror a thalweg data directory.
#[derive(Debug, Parser)]
#[command(name = "thalweg", version, after_help = EXAMPLES, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The options that every subcommand accepts.
#[derive(Args, Debug)]
pub(crate) struct GlobalOptions {
    /// The data directory
    #[arg(short = 'd', long, global = true, env = "THALWEG_DIR", default_value = DEFAULT_DIR, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to wait for another process to close the directory or to accept a connection, such as 30s
    #[arg(long, global = true, value_parser = parse_duration, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,
}

impl GlobalOptions {
    pub(crate) fn output(&self) -> Output {
        Output::new(self.json)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Topics(topics::Topics),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Groups(groups::Groups),
    Queue(queue::Queue),
    Log(log::Log),
    Backup(backup::Backup),
    Replica(replica::ReplicaCommand),
    Verify(verify::Verify),
    Losses(losses::Losses),
    #[cfg(feature = "mirror")]
    Mirror(mirror::Mirror),
    Serve(serve::Serve),
    Users(users::Users),
    Stats(stats::Stats),
    Health(health::Health),
    Top(top::Top),
    Ui(ui::Ui),
    Bench(bench::Bench),
    /// Print a shell completion script
    Completions {
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a directory
    Man {
        directory: PathBuf,
    },
}
