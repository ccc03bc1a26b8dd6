//! The check by which a read-only broker, which cannot replay a journal, refuses the partitions that need a replay.

use std::path::Path;

use uuid::Uuid;

use super::journal_replay::LOST_JOURNAL_MESSAGE;
use crate::collections::{HashMap, SortedMap};
use crate::error::{Error, Result};
use crate::log::{JournalContent, JournalDirectory, JournalScope, Log, LogId};
use crate::segment::SegmentEnd;
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, RunningMarker, if_exists};
use crate::types::Offset;

/// The offsets up to which the logs of a directory must reach according to its journals.
#[derive(Debug, Default)]
pub(crate) struct JournaledEnds {
    /// For each log, the journaled end of each segment, and the journal with its id.
    ends: HashMap<LogId, (SortedMap<Offset, SegmentEnd>, JournalDirectory, u64)>,
    /// The journals that cannot be read completely, so that the ends of their logs are unknown.
    incomplete: Vec<IncompleteJournal>,
    /// The location of a journal that was deleted before its replay. Any log may lack records then.
    lost: Option<JournalDirectory>,
}

#[derive(Debug)]
struct IncompleteJournal {
    directory: JournalDirectory,
    id: Option<u64>,
    scope: JournalScope,
    problem: String,
}

impl JournaledEnds {
    /// Reads the journals, unless the page cache is known to hold everything that they cover.
    pub(crate) fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self> {
        let mut found = JournaledEnds::default();
        if RunningMarker::is_page_cache_intact(&**disk, dir) {
            return Ok(found);
        }
        let last = JournalDirectory::new(Arc::clone(disk), dir);
        // A journal that cannot be listed is found below. After any other error, each log looks again.
        found.lost = last.is_lost().unwrap_or_else(|_| !last.is_unidentified()).then_some(last);
        for journal in JournalDirectory::find_all(disk, dir)? {
            let Some(content) = JournalContent::read(&journal)? else { continue };
            if let Some(id) = content.id() {
                found
                    .ends
                    .extend(content.logs().iter().map(|log| (log.id(), (log.segment_ends(), journal.clone(), id))));
            }
            // A journal that its owner is writing or removing can seem damaged, but not twice in the same state.
            if let Some(problem) = content.damage()
                && JournalContent::read(&journal)?.is_some_and(|again| again.is_same_state(&content))
            {
                let (id, scope) = (content.id(), journal.scope());
                found.incomplete.push(IncompleteJournal { directory: journal, id, scope, problem });
            }
        }
        Ok(found)
    }

    /// Fails if a journal has or may have records that `log` lacks, and no broker has dealt with that since.
    pub(super) fn check_log_is_complete(&self, log: &Log, topic_id: Uuid) -> Result<()> {
        let log_id = (topic_id, log.partition().partition());
        let refuse = |journal: &JournalDirectory, reason: String| {
            let reason = format!("{reason}, open the directory with a broker or repair it");
            Err(Error::storage(reason).at_file(journal.path()).in_partition(log.partition()))
        };
        // Check again, because a running owner can remove its journal between the two steps of one check.
        if let Some(journal) = &self.lost
            && is_lost(journal)?
        {
            return refuse(journal, format!("{LOST_JOURNAL_MESSAGE}; to read the remaining ones"));
        }
        for IncompleteJournal { directory, id, scope, problem } in &self.incomplete {
            let remains = || id.map_or_else(|| directory.is_unidentified(), |id| directory.contains(id));
            if scope.contains(log_id) && remains() {
                return refuse(
                    directory,
                    format!("{problem}, so the partition may lack its newest records; to find out"),
                );
            }
        }
        let Some((ends, journal, id)) = self.ends.get(&log_id) else { return Ok(()) };
        let last = ends.values().next_back().map_or(0, |end| end.offset);
        let mut missing =
            (log.log_end() < last).then(|| format!("the records from offset {} to {}", log.log_end(), last - 1));
        for (base, end) in ends {
            if missing.is_none() && log.is_rolled_segment_short(*base, *end)? {
                missing = Some(format!("some records before offset {}", end.offset));
            }
        }
        missing.filter(|_| journal.contains(*id)).map_or(Ok(()), |records| {
            refuse(journal, format!("after a crash, {records} are only in the journal; to restore them"))
        })
    }
}

/// Like [`JournalDirectory::is_lost`], for a reader beside an owner that may be removing its journal.
fn is_lost(journal: &JournalDirectory) -> Result<bool> {
    let is_lost = if_exists(journal.is_lost());
    Ok(is_lost.context("look for the journal", journal.path())?.unwrap_or(false))
}
