//! Administration: statistics and descriptions of a broker and its groups, and tools for a data directory.
//!
//! [`verify`], [`dump()`] and [`repair`] work on a closed directory. [`verify_live`] checks an open one. The other types are the
//! results of methods of [`Broker`](crate::Broker).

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
pub use crate::topic::{CheckpointReport, CompactionStats, FailedCompaction, RecoveryReport, TopicDescription};
