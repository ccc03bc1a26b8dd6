//! The table of all kinds of entry.
//!
//! A row is `CONSTANT = ["pattern"]: owner, format, use, backup;`. The owner is the module that writes the entry, or `other` for another
//! program. The first paragraph of a row's comment says what the entry holds, and the second what its loss means. An entry without
//! a second paragraph can be deleted from a closed directory. Both go into the manual.
//!
//! The first row that matches a name describes it.

use super::{Backup, EntryKind, Format, Use};

macro_rules! entry_kinds {
    ($($(#[$attribute:meta])* $table:ident {
        $($(#[doc = $doc:literal])+ $($name:ident =)? [$pattern:expr]: $owner:ident, $format:ident, $usage:ident, $backup:ident;)+
    })+) => {$(
        $(entry_kinds!(@name $(#[doc = $doc])+ $($name)? [$pattern]);)+

        $(#[$attribute])*
        pub(crate) static $table: &[EntryKind] = &[$(EntryKind {
            name: $pattern,
            format: Format::$format,
            usage: Use::$usage,
            backup: Backup::$backup,
            #[cfg(test)]
            owner_and_description: (stringify!($owner), concat!($($doc, "\n"),+)),
        }),+];
    )+};
    (@name $(#[$doc:meta])+ $name:ident [$pattern:expr]) => { $(#[$doc])+ pub(crate) const $name: &str = $pattern; };
    (@name $(#[$doc:meta])+ [$pattern:expr]) => {};
}

entry_kinds! {
    DATA_DIRECTORY {
        /// The log of one partition, as in Kafka.
        ///
        /// If lost: Its records are lost, and the partition is unavailable.
        PARTITION_DIRECTORY = ["<topic>-<partition>"]: topic, Directory, Regular, Rewritten;
        /// The id, partition count and settings of a topic. It decides whether the topic exists.
        ///
        /// If lost: The partitions are adopted as a topic with unlimited retention.
        ["<topic>.topic"]: topic, Checksummed, Regular, FromCut;
        /// The offsets up to which Kafka has compacted its logs.
        ///
        /// If lost: `verify` can take the gaps of Kafka's compaction for missing segments.
        KAFKA_CLEANER_CHECKPOINT = ["cleaner-offset-checkpoint"]: other, Text, Foreign, Copied;
        /// Kafka's mark of a data directory: the lines `version=1`, `node.id=0`, `cluster.id=<id>` and `directory.id=<id>`.
        ///
        /// If lost: It is rewritten with new ids.
        META_PROPERTIES = ["meta.properties"]: broker, Text, Regular, Copied;
        /// Locked while a broker has the directory open, as in Kafka. thalweg writes its process id into it.
        ///
        /// If lost: It is recreated.
        LOCK = [".lock"]: topic, Opaque, Regular, Incidental;
        /// Exists from a clean close until the next open, as in Kafka: `{"version":0,"brokerEpoch":-1}`. While a journal is
        /// needed, it is an empty directory.
        ///
        /// If lost: The logs are recovered as after a crash.
        CLEAN_SHUTDOWN = [".kafka_cleanshutdown"]: broker, Text, Regular, Rewritten;
        /// The first id of the next block of 1000 producer ids.
        ///
        /// If lost: Ids continue from a random number.
        PRODUCER_IDS = ["producer-ids"]: broker, Checksummed, Regular, Omitted;
        /// Shows that `__thalweg_jobs` has been created, so that the absence of that topic is an error.
        ///
        /// If lost: It is recreated.
        JOBS_MARKER = ["thalweg.has-jobs"]: topic, Empty, Regular, Rewritten;
        /// Shows that `__schedule` has been created, so that the absence of that topic is an error.
        ///
        /// If lost: It is recreated.
        SCHEDULE_MARKER = ["thalweg.has-schedule"]: topic, Empty, Regular, Rewritten;
        /// Log ends after a crash, kept only for groups that were unavailable then.
        ///
        /// If lost: The copy is used. Without both, those groups can skip records.
        RECOVERED_ENDS = ["thalweg.recovered-ends"]: topic, Checksummed, Regular, Copied;
        /// A second copy of `thalweg.recovered-ends`.
        ///
        /// If lost: The original is used.
        RECOVERED_ENDS_COPY = ["thalweg.recovered-ends.copy"]: topic, Checksummed, Regular, Copied;
        /// Clock readings, to detect jumps across restarts.
        ///
        /// If lost: An earlier jump is forgotten, so data can expire too early.
        WALL_CLOCK_FILE = ["wall-clock"]: topic, Checksummed, Regular, Copied;
        /// Exists while a broker writes: boot id, mount, device, inode and creation time of the directory and of this file, one
        /// line each. It is never synced.
        ///
        /// If lost: The logs are recovered as after a power cut.
        RUNNING_MARKER_FILE = ["thalweg.running"]: sys, Text, Regular, Incidental;
        /// The partitions in which an operator has given up records, or the schedule has found corrupt ones. Those may be jobs
        /// or their outcomes. Each line has milliseconds since the Unix epoch, partition and end offset, separated by tabs. If
        /// a record is newer than the line, its timestamp and the first group of the queue's job ids follow, after spaces.
        ///
        /// If lost: Dropped jobs can be reported as done.
        DROPPED_JOBS_FILE = ["thalweg.dropped-jobs"]: jobs, Text, Regular, Copied;
        /// The possible losses that no operator has cleared, one per line: milliseconds since the Unix epoch, file and
        /// description, separated by tabs.
        ///
        /// If lost: Those losses are no longer reported.
        LOSSES_FILE = ["thalweg.losses"]: log, Text, Regular, Copied;
        /// The journal, which exists under load and after a crash.
        ///
        /// If lost: Acknowledged records may be lost, which the next open reports.
        JOURNAL_DIRECTORY = ["thalweg.journal"]: log, Directory, Regular, Omitted;
        /// A journal that must still be replayed into some partitions. thalweg inserts a dot and 8 hex digits into the name.
        ///
        /// If lost: Acknowledged records of those partitions may be lost.
        DEFERRED_JOURNAL = ["thalweg.journal<any>.deferred"]: log, Directory, Regular, Omitted;
        /// Exists in a backup with transactions, until the first open has aborted the open ones.
        ///
        /// If lost: The open treats transactions as after a restart.
        BACKUP_MARKER = ["thalweg.backup"]: broker, Empty, Regular, Rewritten;
        /// For each restore of a backup, its time and where the queues and the schedule ended. The same for each power cut, if
        /// a queue does not sync each job.
        ///
        /// If lost: Jobs that a restore has lost can be reported as done.
        RESTORES_FILE = ["thalweg.restores"]: topic, Checksummed, Regular, FromCut;
        /// Exists in a backup until it is whole. Nothing opens, verifies or repairs a directory that has it.
        ///
        /// If lost: A partial backup can pass for a data directory.
        INCOMPLETE_BACKUP_MARKER = ["thalweg.incomplete"]: broker, Empty, Regular, Omitted;
        /// Reserves space for a full disk. The content is ignored.
        ///
        /// If lost: It is recreated.
        RESERVE_FILE = ["thalweg.reserve"]: sys, Opaque, Regular, Incidental;
        /// An empty file that reserves an inode.
        ///
        /// If lost: It is recreated.
        ["thalweg.reserve.<spare>"]: sys, Opaque, Regular, Incidental;
        /// The socket for other processes, while a broker runs. An open removes a stale one.
        ///
        /// If lost: Other processes cannot connect while it is missing.
        SOCKET = ["thalweg.sock"]: ipc_broker, Opaque, Regular, Omitted;
        /// The broker settings that the application last used, as `key=value` lines for commands. It is missing if all are
        /// defaults.
        ///
        /// If lost: Commands use the defaults until the application starts again.
        SETTINGS = ["thalweg.settings"]: topic, Text, Regular, Omitted;
        /// The identity of this directory as the writer of a replica.
        ///
        /// If lost: The directory can claim only an empty replica, until a takeover.
        REPLICA_WRITER_FILE = ["thalweg.replica"]: replica, Checksummed, Regular, Incidental;
        /// That writer's cached state of the replica.
        ///
        /// If lost: A start reads the store instead.
        REPLICA_STATE_FILE = ["thalweg.replica.state"]: replica, Opaque, Regular, Incidental;
        /// The progress of an interrupted sweep of the replica.
        ///
        /// If lost: The sweep repeats its requests.
        REPLICA_SWEEP_FILE = ["thalweg.replica.sweep"]: replica, Opaque, Regular, Omitted;
        /// Metrics in the format of Prometheus, if `metrics.file` is set.
        ///
        /// If lost: It is rewritten.
        METRICS = ["thalweg.prom"]: broker, Text, Regular, Omitted;
        /// Kafka's log start offsets, which an import reads.
        ///
        /// If lost: Deleted records can reappear in logs that are not imported yet.
        KAFKA_LOG_START_CHECKPOINT = ["log-start-offset-checkpoint"]: other, Text, Foreign, Omitted;
        /// Kafka's recovery points, which an import reads.
        ///
        /// If lost: Logs that are not imported yet end at their last intact batch.
        KAFKA_RECOVERY_CHECKPOINT = ["recovery-point-offset-checkpoint"]: other, Text, Foreign, Omitted;
        /// Kafka's high watermarks.
        ["replication-offset-checkpoint"]: other, Text, Foreign, Omitted;
        /// Kafka's first cluster metadata.
        ["bootstrap.checkpoint"]: other, Opaque, Foreign, Omitted;
        /// Belongs to the file system.
        LOST_AND_FOUND = ["lost+found"]: other, Directory, Foreign, Omitted;
        /// A new version of a file, before it is renamed into place. A running broker writes it only under the lock for topic
        /// changes, so all other writers have their own names.
        TEMP_FILE_NAME = ["thalweg.tmp"]: sys, Opaque, Temporary, Incidental;
        /// A new topic file, when a topic or partition is created on first use.
        ON_DEMAND_TOPIC_TEMP = ["offsets-topic.tmp"]: topic, Opaque, Temporary, Incidental;
        /// A new `producer-ids`.
        PRODUCER_IDS_TEMP = ["producer-ids.tmp"]: broker, Opaque, Temporary, Omitted;
        /// A new `wall-clock`.
        WALL_CLOCK_TEMP = ["wall-clock.tmp"]: topic, Opaque, Temporary, Incidental;
        /// A new `thalweg.restores`.
        RESTORES_TEMP = ["thalweg.restores.tmp"]: topic, Opaque, Temporary, Incidental;
        /// A new `thalweg.settings`.
        SETTINGS_TEMP = ["thalweg.settings.tmp"]: topic, Opaque, Temporary, Omitted;
        /// A new version of one of the replica's three files.
        REPLICA_WRITER_TEMP = ["thalweg.replica.tmp"]: replica, Opaque, Temporary, Incidental;
        /// A new `thalweg.prom`.
        METRICS_TEMP = ["thalweg.prom.tmp"]: broker, Opaque, Temporary, Omitted;
        /// A backup that another process is copying. An open removes a stale one.
        ///
        /// If lost: That backup fails.
        BACKUP_EXPORT = ["thalweg.export.<hex>.incomplete.tmp"]: broker, Directory, Temporary, Incidental;
        /// A partition of a deleted topic, about to be removed.
        DELETED_PARTITION = ["<topic>-<partition>.<uuid>-delete"]: topic, Directory, Retired, Omitted;
        /// A partition that Kafka or thalweg has set aside. It is ignored.
        ///
        /// If lost: Any records that only it has are lost.
        ["<topic>-<partition>.<uuid>-stray"]: topic, Directory, Retired, Omitted;
        /// A partition that Kafka was moving. It is ignored.
        ["<topic>-<partition>.<uuid>-future"]: other, Directory, Retired, Omitted;
        /// A journal that could not be replayed completely, kept for inspection. It is named like a deferred one.
        ///
        /// If lost: Any records that only it has are lost.
        QUARANTINED_JOURNAL = ["thalweg.journal<any>.corrupt"]: log, Directory, Quarantined, Omitted;
        /// A corrupt topic file that a repair has replaced, kept for inspection.
        ["<any>.corrupt<any>"]: check, Opaque, Quarantined, Omitted;
    }

    PARTITION {
        /// A segment with record batches, named after its base offset.
        ///
        /// If lost: Its records are lost, which an open, a read or `verify` reports.
        SEGMENT_FILE = ["<offset>.log"]: segment, Batches, Regular, FromCut;
        /// A sparse index from offsets to file positions.
        ///
        /// If lost: It is rebuilt.
        ["<offset>.index"]: segment, OffsetIndex, Regular, Copied;
        /// A sparse index from timestamps to offsets.
        ///
        /// If lost: It is rebuilt.
        ["<offset>.timeindex"]: segment, TimeIndex, Regular, Copied;
        /// Aborted transactions. It is written for Kafka, and not used by thalweg's readers.
        ///
        /// If lost: Kafka lacks it after a takeover, and a repair has less evidence of lost markers.
        TXN_INDEX_FILE = ["<offset>.txnindex"]: log, TxnIndex, Regular, FromCut;
        /// The state of idempotent producers below that offset.
        ///
        /// If lost: The state is rebuilt from an older snapshot and the log.
        SNAPSHOT_FILE = ["<offset>.snapshot"]: log, Snapshot, Regular, FromCut;
        /// The first offset of each leader epoch, as in Kafka.
        ///
        /// If lost: The last batch supplies the current epoch.
        LEADER_EPOCH_FILE = ["leader-epoch-checkpoint"]: log, Text, Regular, FromCut;
        /// Kafka's lines `version: 0` and `topic_id: <id>`. They never change during the life of a partition.
        ///
        /// If lost: Only Kafka needs it.
        PARTITION_METADATA_FILE = ["partition.metadata"]: topic, Text, Regular, Rewritten;
        /// The log start, and how much of the log is durable.
        ///
        /// If lost: The copy supplies the log start, and the whole log is read. Without both, deleted records can reappear.
        CHECKPOINT_FILE = ["thalweg-checkpoint"]: log, Checksummed, Regular, FromCut;
        /// A second copy, used if the first is damaged or missing.
        ///
        /// If lost: It is rewritten.
        CHECKPOINT_COPY_FILE = ["thalweg-checkpoint.copy"]: log, Checksummed, Regular, Rewritten;
        /// How far an interrupted compaction got, and when the next tombstone expires.
        ///
        /// If lost: Some work is repeated.
        COMPACTION_PROGRESS_FILE = ["thalweg-compaction"]: log, Checksummed, Regular, Omitted;
        /// Shows that the application deletes this partition's records itself, so that it has not finished with the others. It is
        /// empty unless the application has called `release`.
        ///
        /// If lost: Retention deletes those without a warning, until the application deletes records again.
        SPOOL_MARKER_FILE = ["thalweg-spool"]: log, Opaque, Regular, Omitted;
        /// A second copy of `<topic>.topic`, in the topic's first existing partition. Beside the original, its name could be
        /// too long.
        ///
        /// If lost: It is rewritten.
        TOPIC_FILE_REDUNDANT_COPY = ["thalweg-topic.copy"]: topic, Checksummed, Regular, Rewritten;
        /// A new version of a small file, before it is renamed into place.
        [TEMP_FILE_NAME]: sys, Opaque, Temporary, Incidental;
        /// A replaced checkpoint, before it becomes the second copy. After a crash it can be a second link to either file, so
        /// nothing is written through this name, and the next open deletes it.
        REPLACED_CHECKPOINT_FILE = ["thalweg-checkpoint.tmp"]: log, Opaque, Temporary, Incidental;
        /// A copy of a segment, before it replaces the original. It has its own name so that an append need not wait for a
        /// checkpoint.
        SEGMENT_COPY_TEMP_FILE_NAME = ["thalweg-segment.tmp"]: sys, Opaque, Temporary, Omitted;
        /// The same, from releases up to 0.1.6. The next open deletes it.
        UNVERIFIED_SEGMENT_TEMP_FILE_NAME = ["thalweg-inherited.tmp"]: log, Opaque, Temporary, Omitted;
        /// Releases up to 0.1.6 marked with it that a copy may have replaced a segment without a sync. The next open syncs the directory and deletes it.
        UNSHARING_MARKER_FILE_NAME = ["thalweg-unsharing.tmp"]: segment, Opaque, Temporary, Omitted;
        /// A segment that compaction is writing. The next open deletes it.
        ["<offset>.<extension>.cleaned"]: segment, Opaque, Replacement, Omitted;
        /// A finished compacted segment. The next open verifies it and replaces the old segments with it.
        ///
        /// If lost: Its records are lost if the old segments are already deleted.
        ["<offset>.<extension>.swap"]: log, Opaque, Replacement, Omitted;
        /// A segment that Kafka has removed from the log. The next open deletes it.
        ["<offset>.<extension>.deleted"]: other, Opaque, Replacement, Omitted;
        /// A segment, or its part from that position on, that was removed from the log and kept for inspection. The last number
        /// makes the name unique.
        ///
        /// If lost: Any records that only it has are lost.
        ["<offset>.log[.<number>].corrupt[.<number>]"]: log, Batches, Quarantined, Omitted;
        /// A leftover of a segment replacement whose records no segment has, kept for inspection.
        ///
        /// If lost: Any records that only it has are lost.
        ["<any>.corrupt[.<number>]"]: log, Opaque, Quarantined, Omitted;
    }

    #[cfg(feature = "_scheduler")] // the tools read a journal only by replaying it
    JOURNAL {
        /// The journal's format version and id.
        ///
        /// If lost: The journal's topics stay closed until it is restored, or a repair accepts the loss.
        ["version-<number>.<hex>"]: log, Empty, Regular, Omitted;
        /// Frames with record batches.
        ///
        /// If lost: The same, if it may have needed frames.
        ["<number>"]: log, Opaque, Regular, Omitted;
        /// The number and length of a file with frames.
        ///
        /// If lost: The loss of that file can go unnoticed.
        ["file-<number>.<number>"]: log, Empty, Regular, Omitted;
        /// The id of a topic that has records in the journal.
        ///
        /// If lost: That topic may open although the journal cannot be replayed.
        ["topic-<uuid>"]: log, Empty, Regular, Omitted;
        /// In a deferred journal, the topic id and number of a partition that awaits its replay.
        ///
        /// If lost: The other of the two files is used.
        ["<uuid>_<partition>[.copy]"]: log, Empty, Regular, Omitted;
    }
}
