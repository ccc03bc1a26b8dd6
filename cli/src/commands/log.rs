//! The `thalweg log` subcommand, which verifies, repairs, compacts and backs up logs.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::ErrorKind;
use thalweg::admin::{DumpOptions, RepairOptions, Severity, dump, repair, verify, verify_live};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::units::bytes_text;

const EXAMPLES: &str = "\
Examples:
  thalweg log verify                                   check for corruption
  thalweg log repair                                   preview a repair
  thalweg log checkpoint /backup/monday                write a consistent backup";

/// Verify, repair, compact and back up the log files
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Log {
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Print the contents of a log segment, an index or a checkpoint file
    Dump {
        /// The file or directory to print
        file: PathBuf,
        /// Also print the records of each batch
        #[arg(long)]
        records: bool,
    },
    /// Read all data and report corruption. While an application has the directory open, only sealed segments are
    /// checked
    Verify,
    /// Preview the repair of corrupt data, or repair it with --execute
    Repair {
        /// Apply the repair instead of previewing it
        #[arg(long)]
        execute: bool,
        /// Drop unreadable batches and keep all others at their offsets (the default without --cut-damage)
        #[arg(long)]
        drop_damaged: bool,
        /// Leave unreadable batches in place
        #[arg(long, conflicts_with_all = ["drop_damaged", "cut_damage"])]
        keep_damaged: bool,
        /// Truncate each log at its first corrupt batch, dropping everything after it
        #[arg(long)]
        cut_damage: bool,
        /// Accept that part of a log is missing, and make the log writable again
        #[arg(long)]
        accept_loss: bool,
        /// Recreate unreadable topic files with the default settings
        #[arg(long)]
        rebuild_topics: bool,
    },
    /// Compact the compacted topics now: remove records that have a later record with the same key
    Compact,
    /// Write a consistent backup of the data directory
    Checkpoint {
        /// The directory for the backup, which must be empty or not exist
        target: PathBuf,
    },
}

/// Returns whether the directory could not be locked, because an application has it open or because this user cannot
/// write to it.
fn is_directory_in_use_error(error: &thalweg::Error) -> bool {
    let system = std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    matches!(error.kind(), ErrorKind::DirectoryLocked { .. })
        || system.is_some_and(|error| {
            [io::ErrorKind::ReadOnlyFilesystem, io::ErrorKind::PermissionDenied].contains(&error.kind())
        })
}

impl Log {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = BufWriter::new(io::stdout().lock());
        match &self.command {
            LogCommand::Dump { file, records } => dump(file, &DumpOptions::new().records(*records), &mut out)?,
            LogCommand::Verify => {
                let found = match verify(&common.dir) {
                    Err(error) if is_directory_in_use_error(&error) => verify_live(&common.dir)?,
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
                    return Err(CommandError::Damage(None));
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
                // Exit with the code for corruption if problems remain unrepaired, or if a dry run shows that the
                // repair would drop records.
                if !report.left.is_empty() || (drops && !execute && !report.lost.is_empty()) {
                    out.flush()?;
                    return Err(CommandError::Damage(None));
                }
            }
            LogCommand::Compact => {
                let broker = common.open_existing()?;
                let compacted = broker.compact_now();
                broker.close()?;
                let (records, bytes) = compacted.map(|found| (found.records_removed, found.bytes_removed))?;
                writeln!(out, "removed {records} records, {}", bytes_text(bytes))?;
            }
            LogCommand::Checkpoint { target } => {
                let broker = common.open_existing()?;
                let copied = broker.checkpoint(target);
                let recovery = broker.recovery();
                let has_lost = recovery.partitions.iter().any(|partition| {
                    partition.moved_start.is_some() || partition.cut.as_ref().is_some_and(|cut| !cut.kept_in.is_empty())
                });
                let loss = has_lost.then(|| {
                    format!(
                        "the backup is incomplete, because recovery removed corrupt data when it opened the directory: \
                 {recovery}"
                    )
                });
                broker.close()?;
                let copied = copied?;
                let bytes = bytes_text(copied.copied_bytes + copied.linked_bytes);
                writeln!(out, "{} topics, {bytes}, in {}", copied.topics, target.display())?;
                if loss.is_some() {
                    out.flush()?;
                    return Err(CommandError::Damage(loss));
                }
            }
        }
        out.flush()?;
        Ok(())
    }
}
