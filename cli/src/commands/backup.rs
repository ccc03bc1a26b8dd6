//! The `thalweg backup` command.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use thalweg::admin::possible_losses;

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::units::bytes_text;

/// Write a consistent backup of the data directory
#[derive(Args, Debug)]
pub(crate) struct Backup {
    /// The directory for the backup, which must be empty or not exist
    target: PathBuf,
}

impl Backup {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let known_losses = possible_losses(&common.dir).map_or(0, |losses| losses.len());
        let (copied, loss) = common.change(|broker| {
            let has_lost_more = possible_losses(&common.dir).is_ok_and(|losses| known_losses < losses.len());
            let loss = has_lost_more.then(|| broker.recovery_report()).transpose()?.map(|recovery| {
                format!("the backup is incomplete, because recovery found a possible loss when it opened the directory: {recovery}")
            });
            let copied = broker.checkpoint(&self.target).map_err(|error| match error.clone().into() {
                CommandError::BrokenPipe => CommandError::Failed(error.to_string()), // which would exit with 0
                failure => failure,
            })?;
            Ok((copied, loss))
        })?;
        let (mut out, bytes) = (common.output(), copied.copied_bytes + copied.linked_bytes);
        let object = json!({"target": self.target.to_string_lossy(), "topics": copied.topics, "bytes": bytes, "complete": loss.is_none()});
        let printed = out
            .report(&object, format!("{} topics, {}, in {}", copied.topics, bytes_text(bytes), self.target.display()))
            .and_then(|()| out.flush());
        if loss.is_some() { Err(CommandError::Damage(loss)) } else { Ok(printed?) }
    }
}
