//! Verification of a data directory that a broker may have open.
//!
//! At any moment, the files are in a state that a killed process could have left, so the checks of a closed directory apply.
//! But a check does not see all files at the same moment. A problem is therefore reported only if a repetition confirms it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::directory::DirectoryCheck;
use super::partition::{IntactSegments, PartitionCheckContext, verify_partition};
use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::locked_directory::list_data_directory;
use crate::error::Result;
use crate::sync::Arc;
use crate::sys::{Disk, RealDisk};
use crate::topic::{TOPIC_FILE_EXTENSION, TopicFile, TopicState, read_text};
use crate::types::Offset;

/// Maximum number of attempts to check a directory whose files keep changing.
const MAX_VERIFY_ATTEMPTS: usize = 16;

/// Verifies a data directory even while a broker has it open. The call takes no lock and changes nothing.
///
/// It checks the topic files, that no partition or segment is missing, and the checksum and records of every completely
/// written batch. Concurrent appends, retention, compaction and topic changes cause no findings, and notes are omitted.
/// [`Verification::unchecked`] lists what only [`verify`](crate::verify()) can check, on the closed directory.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// let broker = thalweg::Broker::open(dir)?;
/// let found = thalweg::admin::verify_live(dir)?;
/// assert!(found.findings.is_empty(), "{found}");
/// # broker.close()
/// # }
/// ```
///
/// # Errors
///
/// [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory), and [`Io`](crate::ErrorKind::Io) if the directory itself cannot
/// be listed.
pub fn verify_live(directory: impl AsRef<Path>) -> Result<Verification> {
    let (path, disk): (_, Arc<dyn Disk>) = (directory.as_ref(), Arc::new(RealDisk::default()));
    let mut partitions = Vec::new();
    let mut verification = repeat_until_confirmed(&*disk, path, || {
        let entries = list_data_directory(&*disk, path)?;
        let (found, listed) = DirectoryCheck::new(&disk, path, &entries, true).run();
        partitions = listed;
        Ok(found)
    })?;
    for context in &partitions {
        let mut intact = IntactSegments::default();
        let found = repeat_until_confirmed(&*disk, &context.dir, || Ok(verify_partition(context, &mut intact)))?;
        if found.findings.is_empty() || !is_topic_deleted(context) {
            verification.add_partition(found);
        }
    }
    verification.unchecked.push(
        "the journal, batches that are being appended, the newest index entries, producer snapshots and transaction \
         indexes, because an application may be writing them; stop it for a complete check"
            .to_owned(),
    );
    verification.sort();
    Ok(verification)
}

/// Runs `check` until it finds no problem, or the same problems twice while no file in `dir` was removed or replaced. If
/// that does not happen, the result has the problems that all attempts found, and says that it is incomplete.
fn repeat_until_confirmed(
    disk: &dyn Disk,
    dir: &Path,
    mut check: impl FnMut() -> Result<Verification>,
) -> Result<Verification> {
    // `check` reports a directory that cannot be listed.
    let list = || -> BTreeSet<_> { disk.list(dir).into_iter().flatten().map(|file| (file.name, file.inode)).collect() };
    let mut attempts: Vec<BTreeSet<_>> = Vec::new();
    let mut files_before_previous = BTreeSet::new();
    loop {
        let files_before = list();
        let mut found = check()?;
        found.findings.retain(|finding| finding.severity > Severity::Note);
        let problems: BTreeSet<_> = found.findings.iter().map(location).collect();
        let is_unchanged = || files_before_previous.is_subset(&files_before) && files_before.is_subset(&list());
        if problems.is_empty() && found.unchecked.is_empty() || attempts.last() == Some(&problems) && is_unchanged() {
            return Ok(found);
        }
        attempts.push(problems);
        if attempts.len() == MAX_VERIFY_ATTEMPTS {
            found.findings.retain(|finding| attempts.iter().all(|problems| problems.contains(&location(finding))));
            found.log_ends.clear();
            found.has_unreadable_batches &= !found.findings.is_empty();
            found.unchecked.push(format!("the files in {} that kept changing during the check", dir.display()));
            return Ok(found);
        }
        files_before_previous = files_before;
    }
}

/// Identifies a problem across attempts. Its text can change as the log grows.
fn location(finding: &Finding) -> (PathBuf, Option<u64>, Option<Offset>) {
    (finding.file.clone(), finding.file_pos, finding.offset)
}

/// Returns whether the partition's topic was deleted after its topic file had been checked.
fn is_topic_deleted(context: &PartitionCheckContext) -> bool {
    let Some(id) = context.topic_id else { return false };
    let path = context.dir.with_file_name(format!("{}{TOPIC_FILE_EXTENSION}", context.name.topic()));
    match read_text(&*context.disk, &path) {
        Ok(text) => TopicFile::from_text(&text).is_ok_and(|file| file.id != id || file.state != TopicState::Live),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}
