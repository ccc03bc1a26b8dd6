//! The `thalweg` command.

mod cli;
mod commands;
mod directory;
mod failure;
mod numbers;
mod output;
#[cfg(unix)]
mod ownership;
mod position;
mod properties;
mod record_format;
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
    let cli = cli::Cli::parse();
    let result = commands::run(&cli);
    let finished = cli.common.hand_over_new_files();
    match result.and(finished) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.print_and_get_exit_code(),
    }
}
