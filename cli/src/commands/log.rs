//! `thalweg log`.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::ErrorKind;
use thalweg::admin::{DumpOptions, RepairOptions, Severity, dump, repair, verify, verify_live};

use crate::cli::Common;
use crate::failure::{Failure, Result};
use crate::units::bytes_text;

const EXAMPLES: &str = "\
Examples:
  thalweg log verify                                   looks for damage
  thalweg log repair                                   what could be done about it
  thalweg log checkpoint /backup/monday                a copy that opens";

/// Check, repair, compact and copy the files
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Log {
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Print the batches of a file: a log, an index, a checkpoint
    Dump {
        file: PathBuf,
        /// With the records of each batch
        #[arg(long)]
        records: bool,
    },
    /// Read everything and look for damage; while an application has the directory open, what is finished
    Verify,
    /// Print what could be done about damage
    Repair {
        /// Do it
        #[arg(long)]
        execute: bool,
        /// Drop unreadable batches and keep all others at their offsets (the default without --cut-damage)
        #[arg(long)]
        drop_damaged: bool,
        /// Leave unreadable batches in place
        #[arg(long, conflicts_with_all = ["drop_damaged", "cut_damage"])]
        keep_damaged: bool,
        /// Cut logs at the first damage, with all that follows
        #[arg(long)]
        cut_damage: bool,
        /// Go on with logs of which a part is gone
        #[arg(long)]
        accept_loss: bool,
        /// Write the files of topics anew that cannot be read, with the default settings
        #[arg(long)]
        rebuild_topics: bool,
    },
    /// Remove the records of compacted topics that have a later one with their key
    Compact,
    /// Write a copy of the directory
    Checkpoint { target: PathBuf },
}

/// Whether an application has it, or this user cannot lock it because it cannot be written.
fn is_in_use(error: &thalweg::Error) -> bool {
    let system = std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    matches!(error.kind(), ErrorKind::DirectoryLocked { .. })
        || system.is_some_and(|error| {
            [io::ErrorKind::ReadOnlyFilesystem, io::ErrorKind::PermissionDenied].contains(&error.kind())
        })
}

impl Log {
    pub(crate) fn run(&self, common: &Common) -> Result<()> {
        let mut out = BufWriter::new(io::stdout().lock());
        match &self.command {
            LogCommand::Dump { file, records } => dump(file, &DumpOptions::new().records(*records), &mut out)?,
            LogCommand::Verify => {
                let found = match verify(&common.dir) {
                    Err(error) if is_in_use(&error) => verify_live(&common.dir)?,
                    found => found?,
                };
                if common.json {
                    for finding in &found.findings {
                        let partition = finding.partition.as_ref().map(ToString::to_string);
                        let line = json!({"severity": finding.severity.to_string(), "partition": partition,
                            "file": finding.file.to_string_lossy(), "byte": finding.file_pos, "offset": finding.offset,
                            "finding": finding.what});
                        writeln!(out, "{line}")?;
                    }
                    let line = json!({"clean": found.clean, "topics": found.topics, "segments": found.segments,
                        "records": found.records, "bytes": found.bytes, "findings": found.findings.len()});
                    writeln!(out, "{line}")?;
                } else {
                    writeln!(out, "{found}")?;
                }
                if found.worst() == Some(Severity::Error) {
                    out.flush()?;
                    return Err(Failure::Damage(None));
                }
            }
            LogCommand::Repair { execute, drop_damaged, keep_damaged, cut_damage, accept_loss, rebuild_topics } => {
                let drops = *drop_damaged || !(*keep_damaged || *cut_damage);
                let options = RepairOptions::new().dry_run(!execute).drop_damaged(drops).cut_damage(*cut_damage);
                let options = options.accept_loss(*accept_loss).rebuild_topics(*rebuild_topics);
                let report = repair(&common.dir, &options)?;
                let options = [
                    ("the option to drop damaged batches", "--drop-damaged"),
                    ("the option to cut at damage", "--cut-damage"),
                    ("the option to accept the loss", "--accept-loss"),
                    ("the option to rebuild topics", "--rebuild-topics"),
                ];
                let text = options.iter().fold(report.to_string(), |text, (ours, flag)| text.replace(ours, flag));
                writeln!(out, "{text}")?;
                if !execute {
                    writeln!(out, "nothing was changed: --execute does it")?;
                }
                // A preview still reports the damage that it would drop.
                if !report.left.is_empty() || (drops && !execute && !report.lost.is_empty()) {
                    out.flush()?;
                    return Err(Failure::Damage(None));
                }
            }
            LogCommand::Compact => {
                let broker = common.write()?;
                let compacted = broker.compact_now();
                broker.close()?;
                let (records, bytes) = compacted.map(|found| (found.records_removed, found.bytes_removed))?;
                writeln!(out, "removed {records} records, {}", bytes_text(bytes))?;
            }
            LogCommand::Checkpoint { target } => {
                let broker = common.write()?;
                let copied = broker.checkpoint(target);
                let recovery = broker.recovery();
                let has_lost = recovery.partitions.iter().any(|partition| {
                    partition.moved_start.is_some() || partition.cut.as_ref().is_some_and(|cut| !cut.kept_in.is_empty())
                });
                let loss = has_lost.then(|| format!("the backup lacks corrupt data that recovery removed: {recovery}"));
                broker.close()?;
                let copied = copied?;
                let bytes = bytes_text(copied.copied_bytes + copied.linked_bytes);
                writeln!(out, "{} topics, {bytes}, in {}", copied.topics, target.display())?;
                if loss.is_some() {
                    out.flush()?;
                    return Err(Failure::Damage(loss));
                }
            }
        }
        out.flush()?;
        Ok(())
    }
}
