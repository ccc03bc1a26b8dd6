//! The subcommands, one per file.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod consume;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod log;
pub(crate) mod losses;
#[cfg(feature = "mirror")]
pub(crate) mod mirror;
pub(crate) mod produce;
pub(crate) mod queue;
pub(crate) mod replica;
pub(crate) mod serve;
pub(crate) mod stats;
pub(crate) mod top;
pub(crate) mod topics;
pub(crate) mod ui;
pub(crate) mod users;
pub(crate) mod verify;

use std::io::{self, Write};

use clap::CommandFactory;

use crate::cli::{Cli, Command};
use crate::failure::{Result, failed};
use crate::logging;

pub(crate) fn run(cli: &Cli) -> Result<()> {
    use Command::{Bench, Completions, Health, Losses, Man, Users, Verify};
    crate::hint::set_directory(cli);
    match &cli.command {
        Command::Serve(serve) => logging::print_log(serve.log_level),
        _ => logging::print_warnings(),
    }
    if matches!(cli.command, Losses(_) | Health(_) | Verify(_) | Users(_) | Bench(_) | Completions { .. } | Man { .. })
    {
        return dispatch(cli);
    }
    let reported = losses::warn_of_possible_losses(&cli.common, 0);
    let result = dispatch(cli);
    losses::warn_of_possible_losses(&cli.common, reported); // the command may have recovered the directory
    result
}

fn dispatch(cli: &Cli) -> Result<()> {
    match &cli.command {
        Command::Topics(topics) => topics.run(&cli.common),
        Command::Produce(produce) => produce.run(&cli.common),
        Command::Consume(consume) => consume.run(&cli.common),
        Command::Groups(groups) => groups.run(&cli.common),
        Command::Queue(queue) => queue.run(&cli.common),
        Command::Log(log) => log.run(&cli.common),
        Command::Stats(stats) => stats.run(&cli.common),
        Command::Health(health) => health.run(&cli.common),
        Command::Backup(backup) => backup.run(&cli.common),
        Command::Replica(replica) => replica.run(&cli.common),
        Command::Verify(verify) => verify.run(&cli.common),
        Command::Losses(losses) => losses.run(&cli.common),
        #[cfg(feature = "mirror")]
        Command::Mirror(mirror) => mirror.run(&cli.common),
        Command::Serve(serve) => serve.run(&cli.common),
        Command::Users(users) => users.run(&cli.common),
        Command::Top(top) => top.run(&cli.common),
        Command::Ui(ui) => ui.run(&cli.common),
        Command::Bench(bench) => bench.run(&cli.common),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "thalweg", &mut script);
            Ok(io::stdout().write_all(&script)?)
        }
        Command::Man { directory } => std::fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
            .or_else(|error| failed(format!("cannot write the man pages to {}: {error}", directory.display()))),
    }
}
