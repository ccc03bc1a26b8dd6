//! The `thalweg losses` subcommand, and the warning that other commands print while a possible loss is on record.

use clap::Args;
use serde_json::json;
use thalweg::admin::{clear_possible_losses, possible_losses};

use crate::cli::GlobalOptions;
use crate::directory::write_for_application;
use crate::failure::{CommandError, Result};
use crate::hint::hint;
use crate::output::notice;
use crate::units::time_text;

/// List the possible losses of records that recovery has found
///
/// They stay on record until they are cleared. Exits with 3 if there are any.
#[derive(Args, Debug)]
pub(crate) struct Losses {
    /// Remove them from the record, once you have dealt with them
    #[arg(long)]
    clear: bool,
}

impl Losses {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        if self.clear {
            write_for_application(&common.dir)?;
        }
        let losses = if self.clear { clear_possible_losses(&common.dir)? } else { possible_losses(&common.dir)? };
        let mut out = common.output();
        for loss in &losses {
            let file = loss.file.to_string_lossy();
            let object = json!({"found_at": loss.found_at, "file": file, "what": loss.what, "cleared": self.clear});
            let time = loss.found_at.map_or_else(|| "at an unknown time".to_owned(), time_text);
            out.report(&object, format!("{time}  {loss}"))?;
        }
        out.text(match (losses.is_empty(), self.clear) {
            (true, _) => "no possible loss is on record",
            (false, true) => "these are now cleared",
            (false, false) => "restore a backup or send the records again, and then run this command with --clear",
        })?;
        out.flush()?;
        if losses.is_empty() || self.clear { Ok(()) } else { Err(CommandError::Damage(None)) }
    }
}

/// Prints a warning if more than `reported` possible losses are on record, and returns how many there are.
pub(super) fn warn_of_possible_losses(common: &GlobalOptions, reported: usize) -> usize {
    // The command itself reports a directory that cannot be read.
    let losses = possible_losses(&common.dir).unwrap_or_default();
    if let Some(newest) = losses.last().filter(|_| reported < losses.len()) {
        notice(format!("warning: a possible loss is on record, see {}: {newest}", hint("losses")));
    }
    losses.len()
}
