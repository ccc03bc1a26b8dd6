//! What can be typed.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::commands::{bench, consume, groups, log, mirror, produce, queue, serve, stats, top, topics, users};

pub(crate) const DEFAULT_DIR: &str = "thalweg-data";

const EXAMPLES: &str = "\
Examples:
  thalweg topics                          the topics of ./thalweg-data
  thalweg -d /var/lib/app consume orders  every record of a topic
  journalctl -o cat | thalweg produce journal
  thalweg serve                           lets Kafka's clients connect
  thalweg log verify                      looks for damage

Exit codes: 0 done, 1 failed, 2 wrong arguments, 3 damage was found.";

/// Look into a log, and change it.
#[derive(Debug, Parser)]
#[command(name = "thalweg", version, after_help = EXAMPLES, max_term_width = 100, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What every command takes.
#[derive(Args, Debug)]
pub(crate) struct Common {
    /// The data directory
    #[arg(short = 'd', long, global = true, env = "THALWEG_DIR", default_value = DEFAULT_DIR, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Print JSON, one object a line
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Topics(topics::Topics),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Groups(groups::Groups),
    Queue(queue::Queue),
    Log(log::Log),
    Mirror(mirror::Mirror),
    Serve(serve::Serve),
    Users(users::Users),
    Stats(stats::Stats),
    Top(top::Top),
    Bench(bench::Bench),
    /// Print the completions of a shell
    Completions {
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory
    Man {
        directory: PathBuf,
    },
}
