//! The list of all syncs that the engine performs, each with the reason why it is needed.

/// Defines the `SyncPoint` enum, which has one variant for each purpose for which the engine calls fsync. Every sync
/// call takes its variant as an argument, so that a test can disable one kind of sync and check that data is then lost.
macro_rules! sync_points {
    ($($(#[doc = $doc:literal])+ $point:ident,)+) => {
        /// Identifies one of the engine's syncs. Each variant documents why that sync is needed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        #[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, reason = "public only with this feature"))]
        #[doc(hidden)] // only the engine's own tests skip syncs
        pub enum SyncPoint {
            $($(#[doc = $doc])+ $point,)+
        }

        impl SyncPoint {
            /// All sync points.
            #[cfg(any(test, feature = "simulation"))]
            pub const ALL: &[SyncPoint] = &[$(SyncPoint::$point),+];

            /// Returns a description of why this sync is needed.
            #[cfg(any(test, feature = "simulation"))]
            pub fn reason(self) -> &'static str {
                match self {
                    $(SyncPoint::$point => concat!($($doc),+).trim_ascii_start(),)+
                }
            }
        }
    };
}

sync_points! {
    /// Syncs segments before their records are acknowledged. Without it, acknowledged records can be lost.
    Commit,
    /// Syncs the name of a new segment before any of its records is acknowledged. Without it, the file can disappear.
    SegmentName,
    /// Syncs a finished segment before the recovery point passes it. Recovery does not check that segment again.
    SealedSegment,
    /// Syncs the active segment before a checkpoint. Without it, the checkpoint can cover missing records.
    CheckpointedSegment,
    /// Syncs a segment before its file handle is closed for reuse. A later handle would not report a failed write.
    EvictedSegment,
    /// Syncs a checkpoint before it replaces the old one. Without it, the log can end up with no checkpoint.
    Checkpoint,
    /// Syncs the name of a checkpoint before data that it no longer covers is deleted, and before later records are
    /// acknowledged.
    CheckpointName,
    /// Syncs a checkpoint that was overwritten in place, on a full disk or as the second copy. Without it, deleted records
    /// can reappear.
    CheckpointInPlace,
    /// Syncs the list of leader epochs before it replaces the old one.
    LeaderEpochs,
    /// Syncs the name of the list of leader epochs before a truncation. Without it, offsets can be reused within one
    /// epoch.
    LeaderEpochsName,
    /// Syncs the deletion of segments. Without it, deleted records can take up space again until the next open.
    RemovedSegment,
    /// Syncs the copy of a segment that is shared with a backup, before the copy replaces it.
    UnsharedSegment,
    /// Syncs the name of the copy of a shared segment before anything is appended to it.
    UnsharedSegmentName,
    /// Syncs the metadata files of a new partition before its topic exists.
    PartitionFile,
    /// Syncs the names of new partition directories before their topic exists. Without it, the topic can lose them.
    PartitionName,
    /// Syncs a topic file before it replaces the old one. Without it, the topic can lose its settings.
    TopicFile,
    /// Syncs the name of a topic file before the next step of a creation, change or deletion.
    TopicFileName,
    /// Syncs the deletion of a topic file. Without it, a topic that is copied in later can be mistaken for a leftover.
    TopicFileRemoved,
    /// Syncs the renaming of a deleted topic's directories. Without it, they can collide with a new topic of that name.
    PartitionRenamed,
    /// Syncs the removal of partitions after a failed creation, before the topic file is deleted. Without it, they can be
    /// adopted as a topic.
    CreationTakenBack,
    /// Syncs segments before recovery reads them back. Data that is only in the page cache is not durable.
    RecoveredSegment,
    /// Syncs the copy of a segment that recovery could not read back from the device, before the copy replaces it.
    RecoveredCopy,
    /// Syncs the directory of a recovered log, including the names of copies that replaced segments.
    RecoveredNames,
    /// Syncs a truncated file before anything is appended. Without it, the removed bytes can reappear after new records.
    CutSegment,
    /// Syncs the kept part of a truncated segment before it replaces the segment.
    CutCopy,
    /// Syncs the bytes that are saved in a `.corrupt` file before they are removed from their segment.
    SideFile,
    /// Syncs the name of a `.corrupt` file before its bytes are removed from their segment.
    SideFileName,
    /// Syncs a compacted segment before it supersedes the old segments.
    CleanedSegment,
    /// Syncs the name that makes a compacted segment valid, before the old segments are deleted.
    CleanedSegmentName,
    /// Syncs one step of replacing segments before the next step that depends on it.
    ReplacementStep,
    /// Syncs the properties file of a new data directory.
    MetaProperties,
    /// Syncs the name of the properties file. Without it, the directory is not recognised as a data directory.
    MetaPropertiesName,
    /// Syncs the names of a new data directory and of the parents that were created with it.
    DataDirectory,
    /// Syncs the file of producer ids. Without it, the file can be torn and the next id lost.
    ProducerIds,
    /// Syncs the name of the file of producer ids before the next id is issued.
    ProducerIdsName,
    /// Syncs the file that records a jump of the wall clock, before anything can expire by the new time.
    Clocks,
    /// Syncs the name of the file that records a jump of the wall clock, before anything can expire by the new time.
    ClocksName,
    /// Syncs the file that marks a clean close.
    CleanMark,
    /// Syncs the name of the file that marks a clean close. The next open relies on it.
    CleanMarkName,
    /// Syncs the deletion of that mark before any log is opened. Without it, a crash can be mistaken for a clean close.
    CleanMarkRemoved,
    /// Syncs a file of a backup.
    Backup,
    /// Syncs data that another process wrote, before a read-only broker returns it in a topic that exposes only durable
    /// records.
    FollowedSegment,
    /// Syncs the name of a segment that another process created, before a read-only broker returns its records in such a
    /// topic.
    FollowedSegmentName,
    /// Syncs a file that a repair has written.
    Repair,
    /// Syncs the names of files that a repair has written, renamed or deleted.
    RepairName,
    /// Syncs an entry of the index of aborted transactions before its marker. Without it, a Kafka broker that takes over
    /// the log can return aborted records.
    AbortedIndex,
    /// Syncs the names of the files of a new partition before its topic exists. Without it, the partition can lose them.
    PartitionFileName,
    /// Syncs a producer snapshot and its name before the segments that it covers are deleted. Without it, a retried batch
    /// can be stored twice.
    ProducerSnapshot,
    /// Syncs the journal before the records in it are acknowledged. Without it, acknowledged records can be lost.
    Journal,
    /// Syncs the names of the journal's directory and files before they are used. Without it, the journal can disappear.
    JournalName,
    /// Syncs a segment before the journal reuses or removes the space that holds its records.
    JournaledSegment,
    /// Syncs the removal of the journal. Without it, a part of the journal can reappear, even after a clean close.
    JournalRemoved,
    /// Syncs a segment that was restored from the journal, before the journal is removed.
    ReplayedSegment,
    /// Syncs the name of a segment that was restored from the journal, before the journal is removed.
    ReplayedSegmentName,
    /// Syncs the list of partitions into which a journal must still be replayed. Without it, their records can be lost.
    DeferredJournal,
    /// Syncs the log ends that are kept for unavailable groups after a crash. Without it, those groups can skip records.
    RecoveredEnds,
    /// Syncs the record of a possible loss before recovery removes the evidence. Without it, the loss can go unreported.
    PossibleLoss,
    /// Syncs an object of a replica in a directory before it gets its name. Without it, a point can have a damaged object.
    ReplicaObject,
    /// Syncs the name of an object of a replica before another object names it. Without it, a flushed point can be lost.
    ReplicaObjectName,
}

impl std::fmt::Display for SyncPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sync_point_documents_why_it_is_needed() {
        for point in SyncPoint::ALL {
            assert!(point.reason().len() > 20 && !point.reason().starts_with(' '), "{point}: {}", point.reason());
        }
    }
}
