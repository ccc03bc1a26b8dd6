//! Verification of a data directory that a broker may have open.
//!
//! At any moment, the files are in a state that a killed process could have left, so the checks of a closed directory apply.
//! But a check does not see all files at the same moment. A problem is therefore reported only if a repetition confirms it.

use std::path::{Path, PathBuf};

use super::directory::DirectoryCheck;
use super::partition::{IntactSegments, PartitionCheckContext, verify_partition};
use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::collections::SortedSet;
use crate::entries::topic_file_name;
use crate::error::Result;
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, RealDisk};
use crate::topic::{TopicFile, TopicState, list_data_directory, read_text};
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
    verify_with_listing(&disk, path, &|| list_data_directory(&*disk, path))
}

/// Lists a directory. That is not atomic: it can have the partitions of a topic that is created or deleted, but not its topic file.
type List<'a> = &'a dyn Fn() -> Result<Vec<DiskEntry>>;

fn verify_with_listing(disk: &Arc<dyn Disk>, path: &Path, list: List<'_>) -> Result<Verification> {
    let mut partitions = Vec::new();
    let mut verification = repeat_until_confirmed(path, list, &mut |entries| {
        let (found, listed) = DirectoryCheck::new(disk, path, entries, true).run();
        partitions = listed;
        if partitions.iter().any(|context| context.topic_id.is_none()) {
            let later = list()?;
            partitions.retain(|context| context.topic_id.is_some() || is_listed_alike(context, [entries, &later]));
        }
        Ok(found)
    })?;
    for context in &partitions {
        let mut intact = IntactSegments::default();
        let list = || Ok(disk.list(&context.dir).unwrap_or_default()); // the check reports an error
        let found = repeat_until_confirmed(&context.dir, &list, &mut |_| Ok(verify_partition(context, &mut intact)))?;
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
    dir: &Path,
    list: List<'_>,
    check: &mut dyn FnMut(&[DiskEntry]) -> Result<Verification>,
) -> Result<Verification> {
    let files_of = |entries: Vec<DiskEntry>| SortedSet::from_iter(entries.into_iter().map(|it| (it.name, it.inode)));
    let mut attempts: Vec<SortedSet<_>> = Vec::new();
    let mut files_before_previous = SortedSet::new();
    loop {
        let entries = list()?;
        let mut found = check(&entries)?;
        let files_before = files_of(entries);
        found.findings.retain(|finding| finding.severity > Severity::Note);
        let problems: SortedSet<_> = found.findings.iter().map(location).collect();
        let is_unchanged = || {
            files_before_previous.is_subset(&files_before)
                && list().is_ok_and(|after| files_before.is_subset(&files_of(after)))
        };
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

/// Returns whether two listings agree on the partition's directory and on its topic file.
fn is_listed_alike(context: &PartitionCheckContext, listings: [&[DiskEntry]; 2]) -> bool {
    [context.name.to_string(), topic_file_name(context.name.topic())].iter().all(|name| {
        let [first, second] = listings.map(|entries| {
            entries.binary_search_by(|entry| entry.name.cmp(name)).ok().and_then(|at| Some(entries.get(at)?.inode))
        });
        first == second
    })
}

/// Returns whether the partition's topic was deleted after its topic file had been checked.
fn is_topic_deleted(context: &PartitionCheckContext) -> bool {
    let Some(id) = context.topic_id else { return false };
    let path = context.dir.with_file_name(topic_file_name(context.name.topic()));
    match read_text(&*context.disk, &path) {
        Ok(text) => TopicFile::from_text(&text).is_ok_and(|file| file.id != id || file.state != TopicState::Live),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::{Broker, TopicConfig};

    #[test]
    fn topic_that_is_deleted_in_the_middle_of_a_listing_is_not_reported() {
        let (dir, disk): (_, Arc<dyn Disk>) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk::default()));
        let (broker, is_first) = (Broker::open(dir.path()).unwrap(), Cell::new(true));
        broker.create_topic("brief", 2, TopicConfig::new()).unwrap();
        let list = || {
            let mut entries = list_data_directory(&*disk, dir.path())?;
            if is_first.replace(false) {
                broker.delete_topic("brief")?;
                entries.retain(|entry| entry.name != "brief.topic");
            }
            Ok(entries)
        };
        let found = verify_with_listing(&disk, dir.path(), &list).unwrap();
        assert!(found.findings.is_empty(), "{found}");
    }
}
