//! The kinds of workloads, each a weighted mix of steps.

use crate::random::Random;

/// One action of the simulated application or its environment.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkloadStep {
    Send,
    SendMany,
    SendAsync,
    WaitForAcks,
    Flush,
    Timers,
    Retain,
    DeleteRecords,
    Commit,
    CreateTopic,
    DeleteTopic,
    AlterTopic,
    CreatePartitions,
    BackUp,
    Reopen,
    Kill,
    /// Fails a writeback, lets another process consume the error, and then kills the broker.
    KillAfterLostWritebackError,
    Tick,
    Compact,
    ExhaustInodes,
    Large,
    /// A share group member acquires records and accepts some of them.
    Share,
}

/// The focus of a workload, which determines the weights of its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadKind {
    /// A mix of most steps.
    Mixed,
    /// Frequent creation, alteration and deletion of topics.
    Topics,
    /// Frequent process kills.
    Kills,
    /// Frequent process kills with topics that do not sync on append, so that recovery trusts the page cache.
    UnsyncedKills,
    /// Frequent clean restarts.
    Reopens,
    /// Frequent backups.
    Backups,
    /// Periods in which no file can be created.
    InodeExhaustion,
    /// Large appends to a segment that does not roll.
    Large,
    /// Mostly compacted topics.
    Compacted,
    /// A share group consumes the records.
    ShareGroup,
}

impl WorkloadKind {
    pub(crate) const ALL: [WorkloadKind; 10] = [
        WorkloadKind::Mixed,
        WorkloadKind::Topics,
        WorkloadKind::Kills,
        WorkloadKind::UnsyncedKills,
        WorkloadKind::Reopens,
        WorkloadKind::Backups,
        WorkloadKind::InodeExhaustion,
        WorkloadKind::Large,
        WorkloadKind::Compacted,
        WorkloadKind::ShareGroup,
    ];

    /// Returns the percentage of topics that are compacted.
    pub(crate) fn compacted_percent(self) -> usize {
        match self {
            WorkloadKind::Mixed => 30,
            WorkloadKind::Compacted => 90,
            _ => 0,
        }
    }

    /// Returns the possible steps with their weights.
    fn steps(self) -> &'static [(WorkloadStep, usize)] {
        use WorkloadStep::*;
        match self {
            WorkloadKind::Mixed => &[
                (Send, 30),
                (SendMany, 12),
                (SendAsync, 13),
                (WaitForAcks, 6),
                (Flush, 8),
                (Timers, 4),
                (Retain, 3),
                (DeleteRecords, 4),
                (Commit, 6),
                (CreateTopic, 2),
                (DeleteTopic, 2),
                (AlterTopic, 2),
                (CreatePartitions, 2),
                (BackUp, 1),
                (Reopen, 2),
                (Kill, 2),
                (Tick, 1),
                (Compact, 4),
            ],
            WorkloadKind::Topics => &[
                (Send, 20),
                (CreateTopic, 25),
                (DeleteTopic, 15),
                (AlterTopic, 10),
                (CreatePartitions, 15),
                (Commit, 5),
                (Reopen, 5),
                (Kill, 5),
            ],
            WorkloadKind::Kills => &[(Send, 5), (SendAsync, 50), (Timers, 15), (Commit, 3), (Flush, 5), (Kill, 15)],
            WorkloadKind::UnsyncedKills => &[
                (Send, 20),
                (SendMany, 10),
                (SendAsync, 20),
                (Timers, 5),
                (Flush, 4),
                (Tick, 2),
                (DeleteRecords, 2),
                (BackUp, 1),
                (Reopen, 2),
                (Kill, 8),
                (KillAfterLostWritebackError, 8),
            ],
            WorkloadKind::Reopens => {
                &[(Send, 20), (SendMany, 15), (SendAsync, 10), (Commit, 20), (Reopen, 15), (Kill, 2)]
            }
            WorkloadKind::Backups => &[
                (Send, 20),
                (SendMany, 10),
                (SendAsync, 20),
                (Commit, 5),
                (BackUp, 15),
                (Flush, 5),
                (Reopen, 5),
                (Kill, 5),
            ],
            WorkloadKind::InodeExhaustion => &[(Send, 20), (SendMany, 15), (ExhaustInodes, 20), (Commit, 5), (Kill, 5)],
            WorkloadKind::Large => &[(Large, 10), (Send, 20), (Commit, 5), (Tick, 10)],
            WorkloadKind::Compacted => &[
                (Send, 10),
                (SendMany, 30),
                (SendAsync, 10),
                (Compact, 15),
                (Flush, 4),
                (Retain, 3),
                (DeleteRecords, 2),
                (Commit, 4),
                (AlterTopic, 1),
                (BackUp, 2),
                (Reopen, 3),
                (Kill, 3),
            ],
            WorkloadKind::ShareGroup => &[
                (Share, 40),
                (Send, 10),
                (SendMany, 10),
                (SendAsync, 15),
                (WaitForAcks, 4),
                (Flush, 4),
                (Timers, 4),
                (DeleteRecords, 3),
                (CreateTopic, 1),
                (DeleteTopic, 1),
                (CreatePartitions, 2),
                (BackUp, 2),
                (Reopen, 3),
                (Kill, 5),
            ],
        }
    }

    /// Picks a random step according to the weights.
    pub(crate) fn pick(self, random: &mut Random) -> WorkloadStep {
        let weights: usize = self.steps().iter().map(|(_, weight)| weight).sum();
        let mut remaining = random.below(weights);
        for (step, weight) in self.steps() {
            if remaining < *weight {
                return *step;
            }
            remaining -= weight;
        }
        WorkloadStep::Send
    }
}
