//! The reasons for which a reader can miss records.

/// The reason why a reader has [missed records](crate::admin::MissedRecords).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum MissCause {
    /// The topic's `retention.ms` has deleted them.
    RetentionMs,
    /// The topic's `retention.bytes` has deleted them.
    RetentionBytes,
    /// `store.full.policy=drop-oldest` has deleted them.
    DropOldest,
    /// A call of [`delete_records`](crate::Partition::delete_records) or [`release`](crate::Partition::release) has deleted them.
    DeleteRecords,
    /// They were tombstones, which compaction has removed after `delete.retention.ms`.
    TombstoneExpiry,
    /// A consumer's position was no longer in the log, and `auto.offset.reset` has moved it past records that still exist.
    AutoOffsetReset,
    /// The group's committed offset has expired after `offsets.retention.minutes`. The records still exist.
    OffsetExpiry,
    /// They have reached `share.delivery.count.limit` in a group without a dead-letter topic.
    DeliveryLimit,
    /// They were scheduled records or delayed jobs, and their topic has rejected them when they were due.
    RejectedWhenDue,
    /// They were dead jobs, and a purge has removed them while a full disk or store prevented their dead letters.
    PurgeOnFullDisk,
    /// Their batch is corrupt.
    Corruption,
    /// A cluster has deleted them before a mirror had copied them from there. The topic and the offsets are those of the cluster.
    DeletedOnCluster,
    /// They were deleted for a reason that the broker does not know, usually because an earlier process has deleted them.
    Unknown,
    /// They were jobs that have succeeded while the disk or the store was full, so that their results were not stored.
    ResultWithoutSpace,
    /// They were the oldest outcomes of jobs, with their results, and a full store has given them up. The offsets are in `__thalweg_jobs`.
    OutcomeWithoutSpace,
    /// They were the windows of unique keys, and a full store has ended them early. The offsets are in `__thalweg_jobs`.
    UniqueKeyWithoutSpace,
    /// All groups in the topic's `retention.groups` had committed past them, and the reader is not one of those.
    RetentionGroups,
}

impl MissCause {
    pub(crate) const ALL: [MissCause; 17] = [
        MissCause::RetentionMs,
        MissCause::RetentionBytes,
        MissCause::DropOldest,
        MissCause::DeleteRecords,
        MissCause::TombstoneExpiry,
        MissCause::AutoOffsetReset,
        MissCause::OffsetExpiry,
        MissCause::DeliveryLimit,
        MissCause::RejectedWhenDue,
        MissCause::PurgeOnFullDisk,
        MissCause::Corruption,
        MissCause::DeletedOnCluster,
        MissCause::Unknown,
        MissCause::ResultWithoutSpace,
        MissCause::OutcomeWithoutSpace,
        MissCause::UniqueKeyWithoutSpace,
        MissCause::RetentionGroups,
    ];

    /// Returns the stable name that metrics and JSON use. It is the name of the responsible setting, if there is one.
    pub fn name(self) -> &'static str {
        match self {
            MissCause::RetentionMs => "retention.ms",
            MissCause::RetentionBytes => "retention.bytes",
            MissCause::RetentionGroups => "retention.groups",
            MissCause::DropOldest => "store.full.policy",
            MissCause::DeleteRecords => "delete_records",
            MissCause::TombstoneExpiry => "delete.retention.ms",
            MissCause::AutoOffsetReset => "auto.offset.reset",
            MissCause::OffsetExpiry => "offsets.retention.minutes",
            MissCause::DeliveryLimit => "share.delivery.count.limit",
            MissCause::RejectedWhenDue => "rejected",
            MissCause::PurgeOnFullDisk => "purge",
            MissCause::ResultWithoutSpace => "result",
            MissCause::OutcomeWithoutSpace => "outcome",
            MissCause::UniqueKeyWithoutSpace => "unique_key",
            MissCause::Corruption => "corruption",
            MissCause::DeletedOnCluster => "cluster",
            MissCause::Unknown => "unknown",
        }
    }

    /// Returns whether the records were deleted from the log. Otherwise a reader has passed them.
    pub(crate) fn is_deletion(self) -> bool {
        !matches!(
            self,
            MissCause::AutoOffsetReset | MissCause::OffsetExpiry | MissCause::DeliveryLimit | MissCause::Corruption
        )
    }

    /// Returns what has happened, and the remedy.
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            MissCause::RetentionMs => {
                "they were older than the topic's retention.ms; raise that setting, or set it to -1"
            }
            MissCause::RetentionBytes => {
                "the partition was larger than the topic's retention.bytes; raise that setting, or set it to -1"
            }
            MissCause::DropOldest => {
                "the store was full, and store.full.policy is drop-oldest; raise store.max.bytes, or choose the policy \
                 refuse or block"
            }
            MissCause::DeleteRecords => {
                "delete_records or release was called; pass it an offset that every reader has reached"
            }
            MissCause::RetentionGroups => {
                "the groups in the topic's retention.groups had committed past them; name every reader in that setting"
            }
            MissCause::TombstoneExpiry => {
                "they were tombstones older than the topic's delete.retention.ms, so the reader may keep deleted keys; \
                 read the topic again from its start, and raise that setting"
            }
            MissCause::AutoOffsetReset => {
                "the consumer's position was no longer in the log, and auto.offset.reset has moved it past these records; \
                 seek back to read them, and set auto.offset.reset=earliest"
            }
            MissCause::OffsetExpiry => {
                "the group was idle for offsets.retention.minutes, so its offset has expired, and it reads them only \
                 with auto.offset.reset=earliest; reset its offsets, and raise that setting or delete unused groups"
            }
            MissCause::DeliveryLimit => {
                "they have reached share.delivery.count.limit, and the group has no dead-letter topic; set \
                 errors.deadletterqueue.topic.name to keep such records"
            }
            MissCause::RejectedWhenDue => {
                "their topic rejected them when they were due; restore the setting that the error names, and schedule \
                 them again"
            }
            MissCause::PurgeOnFullDisk => {
                "a purge has removed dead jobs whose letters did not fit on the disk or in the store; free some space \
                 before a purge to keep such letters"
            }
            MissCause::ResultWithoutSpace => {
                "the jobs have succeeded, but there was no space for their results; free some space, shorten the queue's \
                 outcome_retention, or raise store.max.bytes"
            }
            MissCause::OutcomeWithoutSpace => {
                "the store was full, so these and older jobs have the status unknown and no result; dead letters stay, and no \
                 job runs again; shorten the queue's outcome_retention, or raise store.max.bytes"
            }
            MissCause::UniqueKeyWithoutSpace => {
                "the store was full of them, so a push with such a key now adds a second job; shorten the windows of \
                 unique_for, or raise store.max.bytes"
            }
            MissCause::Corruption => {
                "they cannot be read; run `thalweg verify`, and send them again or restore a backup"
            }
            MissCause::DeletedOnCluster => {
                "the cluster has deleted them before the mirror had copied them; raise retention.ms and retention.bytes \
                 of its topic above the mirror's longest pause"
            }
            MissCause::Unknown => {
                "an earlier process has deleted them; check the topic's retention.ms and retention.bytes, and \
                 store.full.policy"
            }
        }
    }
}
