//! The consistent cut: a state of all topics, including internal ones, that killing the process could have left.
//!
//! If one append or deletion finished before another began, no cut has only the second. Topic changes wait while the logs join
//! the cut, which does no I/O. Nothing waits while the cut is read. `log::cut` explains how a log takes part.

use super::directory::restores::ends_with_job_ids;
use super::directory::topic_file::TopicFile;
use super::{Partition, RestoreHistory, Topics, none_if_unknown};
use crate::error::{Error, ErrorKind, ReplicaFailure, Result};
use crate::log::{CutInstant, DeletedSegments, Log, LogCut};
use crate::sync::Arc;

/// How many cuts are taken before it is an error that deletions overtake them.
const ATTEMPTS_MAX: usize = 5;

/// The state of all topics at one instant.
#[derive(Debug)]
pub(crate) struct ConsistentCut {
    pub(super) topics: Vec<(Arc<str>, TopicFile)>,
    /// The partitions that have a directory, by topic and number.
    pub(super) partitions: Vec<(Arc<Partition>, LogCut)>,
}

impl ConsistentCut {
    /// Returns the content of `thalweg.restores` for a copy of this cut. `history` is that of the original.
    pub(crate) fn restores_text(&self, history: &RestoreHistory) -> Result<String> {
        let ends = self.partitions.iter().map(|(partition, log)| (partition.name(), log.end()));
        history.text_for_backup(ends_with_job_ids(&self.topics, ends))
    }

    pub(crate) fn topic_names(&self) -> Vec<Arc<str>> {
        self.topics.iter().map(|(name, _)| Arc::clone(name)).collect()
    }
}

impl Topics {
    /// Takes a cut, makes it durable in every durability mode, and passes it to `read`. Starts again with a new cut if that fails
    /// because a file was deleted and could not be kept.
    ///
    /// # Errors
    ///
    /// - A disk error, or the error of a topic or partition that is unavailable, corrupt or has failed.
    /// - `IllegalState` while a topic deletion is unfinished, because the cut would contain that topic's committed offsets
    ///   without the topic file that marks them as deleted.
    /// - `Closed` after shutdown.
    pub(crate) fn with_consistent_cut<T>(
        &self,
        deleted_segments: DeletedSegments,
        read: &mut dyn FnMut(ConsistentCut) -> Result<T>,
    ) -> Result<T> {
        let mut attempt = 1;
        loop {
            let instant = Arc::new(CutInstant::new(deleted_segments));
            match self.take_cut(&instant).and_then(|cut| self.sync_cut(&cut).and_then(|()| read(cut))) {
                Err(_) if instant.is_overtaken() && attempt < ATTEMPTS_MAX => attempt += 1,
                Err(error) if instant.is_overtaken() && deleted_segments == DeletedSegments::Released => {
                    let reason = format!("the replica does not keep up with deletions: {error}");
                    return Err(Error::new(ErrorKind::Replica { failure: ReplicaFailure::Unavailable, reason }));
                }
                outcome => return outcome,
            }
        }
    }

    fn take_cut(&self, instant: &Arc<CutInstant>) -> Result<ConsistentCut> {
        let admin = self.lock_admin()?;
        if let Some(name) = admin.deletions.keys().min() {
            return Err(Error::illegal_state(format!(
                "cannot create a checkpoint while files of the deleted topic {name} remain: delete it again, or \
                 reopen the broker"
            )));
        }
        if let Some((_, error)) = self.unreadable().first() {
            return Err(Error::clone(error));
        }
        let creation = self.on_demand_creation.lock();
        let (all, mut joined) = (self.all(), Vec::new());
        for (partition, log) in all.iter().flat_map(|topic| topic.logs()) {
            let log = log.loaded()?;
            if partition.has_directory() {
                joined.push((partition, log, log.join_cut(instant)));
            }
        }
        let topics = all.iter().map(|topic| (Arc::clone(topic.name()), topic.to_topic_file())).collect();
        instant.begin();
        drop((creation, admin));
        let partitions =
            joined.into_iter().map(|(partition, log, cut)| Ok((Arc::clone(partition), log.collect_cut(cut)?)));
        Ok(ConsistentCut { topics, partitions: partitions.collect::<Result<_>>()? })
    }

    /// Syncs the logs up to the cut, so that a power cut cannot leave a copy ahead of them. Deleted topics need no sync.
    fn sync_cut(&self, cut: &ConsistentCut) -> Result<()> {
        let ends: Vec<_> = cut.partitions.iter().map(|(partition, log)| (Arc::clone(partition), log.end())).collect();
        let synced = self.flusher().sync_thread.sync_to_with_callback(&ends, &Partition::handle_sync_result_under_lock);
        ends.iter().zip(synced).try_for_each(|((partition, _), synced)| {
            none_if_unknown(partition.log().and_then(Log::check_not_failed).and(synced)).map(drop)
        })
    }
}
