//! The `thalweg log` subcommand, which verifies, repairs, compacts and backs up logs.

use std::io::{self, Write};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::admin::{Compacted, DumpOptions, RepairOptions, RepairStep, dump, repair};
use thalweg::{Connection, ErrorKind};

use super::backup::Backup;
use super::verify::Verify;
use crate::cli::GlobalOptions;
use crate::directory::write_for_application;
use crate::failure::{CommandError, Result};
use crate::output::{Output, notice};
use crate::units::bytes_text;

const EXAMPLES: &str = "\
Examples:
  thalweg log compact                                  compact the compacted topics now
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
    Verify(Verify),
    /// Preview the repair of corrupt data, or repair it with --execute, for which the application must be stopped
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
    Checkpoint(Backup),
}

impl Log {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = common.output();
        match &self.command {
            LogCommand::Dump { file, records } => {
                let mut lines = DumpedLines { out: &mut out, line: Vec::new() };
                dump(file, &DumpOptions::new().records(*records), &mut lines)?;
                lines.flush()?;
            }
            LogCommand::Verify(verify) => verify.run(common)?,
            LogCommand::Checkpoint(backup) => backup.run(common)?,
            LogCommand::Repair { execute, drop_damaged, keep_damaged, cut_damage, accept_loss, rebuild_topics } => {
                let drops = *drop_damaged || !(*keep_damaged || *cut_damage);
                let options = RepairOptions::new().dry_run(!execute).drop_damaged(drops).cut_damage(*cut_damage);
                run_repair(
                    common,
                    &options.accept_loss(*accept_loss).rebuild_topics(*rebuild_topics),
                    *execute,
                    drops,
                    &mut out,
                )?;
            }
            LogCommand::Compact => {
                let found = common.change(compact)?;
                let (records, bytes) = (found.records_removed, found.bytes_removed);
                let text = format!("removed {records} records, {}", bytes_text(bytes));
                out.report(&json!({"records_removed": records, "bytes_removed": bytes}), text)?;
            }
        }
        Ok(out.flush()?)
    }
}

/// Continues in the directory's next owner if one closes meanwhile.
fn compact(broker: &Connection) -> Result<Compacted> {
    loop {
        match broker.compact_fully() {
            Err(error) if *error.kind() == ErrorKind::Closed && broker.broker().is_none() => {
                sleep(Duration::from_millis(50))
            }
            found => return Ok(found?),
        }
    }
}

/// Passes the lines of a dump to the output. As JSON, each is an object with the field `line`.
struct DumpedLines<'a> {
    out: &'a mut Output,
    line: Vec<u8>,
}

impl DumpedLines<'_> {
    fn print_line(&mut self) -> io::Result<()> {
        let line = String::from_utf8_lossy(self.line.strip_suffix(b"\n").unwrap_or(&self.line)).into_owned();
        self.line.clear();
        self.out.report(&json!({"line": line}), &line)
    }
}

impl Write for DumpedLines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                self.print_line()?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.line.is_empty() { Ok(()) } else { self.print_line() }
    }
}

fn run_repair(
    common: &GlobalOptions,
    options: &RepairOptions,
    executes: bool,
    drops_damage: bool,
    out: &mut Output,
) -> Result<()> {
    if executes {
        write_for_application(&common.dir)?;
    }
    let report = match common.with_lock(|| repair(&common.dir, options))? {
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryLocked { .. }) && executes => {
            return Err(CommandError::Failed(format!("{error}: stop the application before a repair")));
        }
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryLocked { .. }) => {
            notice("the application is running, so this shows only the damage; stop it to see the steps of the repair");
            return Verify {}.run(common);
        }
        report => report?,
    };
    let describe = |steps: &[RepairStep]| -> Vec<_> {
        let partition = |step: &RepairStep| step.partition.as_ref().map(ToString::to_string);
        let describe =
            |step| json!({"partition": partition(step), "file": step.file.to_string_lossy(), "what": step.what});
        steps.iter().map(describe).collect()
    };
    let lost = report.lost.iter().map(|lost| {
        json!({"partition": lost.partition.to_string(), "first": lost.offsets.start, "end": lost.offsets.end,
            "records": lost.count, "is_exact": lost.is_exact})
    });
    let object = json!({"executed": !report.dry_run, "steps": describe(&report.steps), "left": describe(&report.left),
        "lost": lost.collect::<Vec<_>>()});
    let printed = out.report(&object, &report);
    let printed = printed.and_then(|()| if report.dry_run { out.preview_note() } else { Ok(()) });
    // A preview also counts as corruption if the repair would drop records.
    let is_damaged = !report.left.is_empty() || (drops_damage && report.dry_run && !report.lost.is_empty());
    if is_damaged { Err(CommandError::Damage(None)) } else { Ok(printed?) }
}
