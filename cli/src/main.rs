//! The `thalweg` command.

mod cli;
mod commands;
mod directory;
mod failure;
mod hint;
mod logging;
mod misses;
mod numbers;
mod output;
mod position;
mod properties;
mod queue_part;
mod queue_settings;
mod readers;
mod record_format;
mod refusals;
mod replica_status;
mod sending;
mod stop;
mod table;
mod text;
mod top_view;
mod ui;
mod units;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    match commands::run(&cli::Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.print_and_get_exit_code(),
    }
}
