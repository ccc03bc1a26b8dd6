//! The `thalweg verify` command.

use std::collections::HashSet;
use std::io;

use clap::Args;
use serde_json::json;
use thalweg::admin::{Finding, OffsetReset, Severity, TopicDescription, Verification, verify, verify_live};
use thalweg::{Connection, ErrorKind, Offset, TopicPartition};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::hint::hint;
use crate::output::Output;

/// Read all data and report corruption. The output also names whatever could not be checked
#[derive(Args, Debug)]
pub(crate) struct Verify {}

impl Verify {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let found = match verify(&common.dir) {
            Err(error) if matches!(error.kind(), ErrorKind::DirectoryLocked { .. }) => {
                verify_beside_application(common)?
            }
            found => found?,
        };
        let printed = Verify::print(&found, &mut common.output()); // a closed pipe must not hide corruption
        if found.worst() == Some(Severity::Error) { Err(CommandError::Damage(None)) } else { Ok(printed?) }
    }

    fn print(found: &Verification, out: &mut Output) -> io::Result<()> {
        for finding in &found.findings {
            let partition = finding.partition.as_ref().map(ToString::to_string);
            out.json(&json!({"severity": finding.severity.to_string(), "partition": partition,
                "file": finding.file.to_string_lossy(), "byte": finding.file_pos, "offset": finding.offset,
                "finding": finding.what}))?;
        }
        let totals = json!({"clean": found.clean, "topics": found.topics, "segments": found.segments,
            "records": found.records, "bytes": found.bytes, "findings": found.findings.len(), "live": found.live,
            "complete": found.unchecked.is_empty(), "unchecked": found.unchecked});
        out.report(&totals, found)?;
        if found.worst() == Some(Severity::Error) {
            out.text(format!("to see what a repair would do, run {}", hint("log repair")))?;
        }
        out.flush()
    }
}

fn verify_beside_application(common: &GlobalOptions) -> Result<Verification> {
    let state = ApplicationState::query(common); // first, so that the files must have all records that it reports
    let mut found = verify_live(&common.dir)?;
    if let Err(error) = state.and_then(|state| state.compare_with_files(common, &mut found)) {
        found.unchecked.push(format!(
            "offline partitions and the ends of the logs, because the application did not answer: {error}"
        ));
    }
    Ok(found)
}

/// The high watermark of each partition of a topic.
type HighWatermarks = Vec<(TopicPartition, Offset)>;

/// The facts that the files do not show: a failed sync, a partition that was missing only while the application started, and
/// the records since the last checkpoint.
struct ApplicationState {
    connection: Connection,
    topics: Vec<(TopicDescription, thalweg::Result<HighWatermarks>)>,
}

impl ApplicationState {
    fn query(common: &GlobalOptions) -> thalweg::Result<Self> {
        let (connection, mut topics) = (common.connect()?, Vec::new());
        for topic in connection.topics()? {
            let names: Vec<_> =
                (0..topic.partitions()).map(|number| TopicPartition::new(topic.name(), number)).collect();
            // This preview changes nothing, and every release answers it.
            match connection.plan_group_offsets("thalweg-verify", &names, OffsetReset::Latest) {
                Err(error) if matches!(error.kind(), ErrorKind::Timeout { .. } | ErrorKind::ConnectionLost { .. }) => {
                    return Err(error);
                }
                ends => topics.push((topic, ends)),
            }
        }
        Ok(ApplicationState { connection, topics })
    }

    fn compare_with_files(self, common: &GlobalOptions, found: &mut Verification) -> thalweg::Result<()> {
        let remaining: HashSet<_> = self.connection.topics()?.iter().map(TopicDescription::id).collect();
        for (topic, ends) in self.topics.into_iter().filter(|(topic, _)| remaining.contains(&topic.id())) {
            let ends = ends
                .map_err(|error| found.unchecked.push(format!("the ends of the logs of {}: {error}", topic.name())));
            for (name, expected) in ends.into_iter().flatten() {
                let Some(end) = found.log_ends.get(&name).copied().filter(|end| *end < expected) else { continue };
                let what =
                    format!("the files end at offset {end}, but the application has appended up to offset {expected}");
                let mut finding = Finding::new(Severity::Error, common.dir.join(name.to_string()), what);
                (finding.partition, finding.offset) = (Some(name), Some(end));
                found.findings.push(finding);
            }
        }
        let metrics = self.connection.metrics()?;
        let count =
            metrics.lines().find_map(|line| line.strip_prefix("kafka_server_replicamanager_offlinereplicacount "));
        if let Some(count) = count.filter(|count| *count != "0") {
            let what = format!(
                "the application has offline partitions ({count}), so remove the cause and restart it; its log names any \
                 disk failure, and its recovery reported: {}",
                self.connection.recovery_report()?.lines().map(str::trim).collect::<Vec<_>>().join("; ")
            );
            found.findings.push(Finding::new(Severity::Error, &common.dir, what));
        }
        Ok(())
    }
}
