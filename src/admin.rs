//! Administration: statistics and descriptions of a broker and its groups, and tools for a data directory.
//!
//! [`verify`], [`dump()`] and [`repair`] work on a closed directory. [`verify_live`] checks an open one. The other types are the
//! results of methods of [`Broker`](crate::Broker).
//!
//! # Verifying and repairing
//!
//! A missing or unreadable partition or segment is an error, and does not stop the other checks. The result lists whatever could not
//! be checked: `unchecked` in the library and in JSON, and lines that begin with `not checked` in text.
//!
//! A power cut needs no repair. `verify` and the preview of a repair replay the journal in memory, so they see what the next open will
//! see. Sectors of zeros or noise in the unsynced end of a log are a warning, and the open ends the log there. If a device has destroyed those sectors
//! instead, repair with `--accept-loss` before the next open, which keeps the batches after them.
//!
//! A gap between compacted segments counts as a missing segment, unless the log seems to come from Kafka, whose compaction leaves such
//! gaps. Partitions that were copied from Kafka and then compacted here cannot be told apart. `--accept-loss` closes their gaps, and
//! removes no record.
//!
//! Removed bytes are kept next to the log in `.corrupt` files. Dropping batches needs free space for a copy of one segment, and can
//! be repeated after a crash. An empty batch replaces the dropped ones, so consumers, queues and Kafka skip the lost offsets.
//!
//! If a dropped batch held a transaction marker whose outcome cannot be established, the transaction is aborted and the report names
//! it. A loss in an internal topic restores older state, so records and jobs can be delivered again.

pub use crate::broker::{BrokerStats, Compacted, OffsetReset, clear_possible_losses, possible_losses};
pub use crate::check::{
    DumpOptions, Finding, LostRecords, RepairOptions, RepairReport, RepairStep, Severity, Verification, dump, repair,
    verify, verify_live,
};
pub use crate::group::{GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription};
pub use crate::ipc_broker::OwnerKind;
pub use crate::log::{Cut, DamagedFile, PartitionRecovery, PossibleLoss};
pub use crate::schedule::ScheduleStats;
pub use crate::sys::{SyncMethod, SyncStats};
pub use crate::topic::{
    BackupReport, CompactionStats, FailedCompaction, MissedRecords, RecoveryReport, RefusedWrites, TopicDescription,
};
pub use crate::types::MissCause;

/// The older name of [`BackupReport`].
#[doc(hidden)]
pub use crate::topic::BackupReport as CheckpointReport;
