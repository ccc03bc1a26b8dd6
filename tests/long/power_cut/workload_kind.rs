//! The kinds of workloads, each a weighted mix of steps. The simulation covers all other mixes.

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
    DeleteRecords,
    Commit,
    CreateTopic,
    DeleteTopic,
    CreatePartitions,
    BackUp,
    Reopen,
    Kill,
    /// A share group member acquires records and accepts some of them.
    Share,
}

/// The focus of a workload, which determines the weights of its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadKind {
    /// Frequent process kills.
    Kills,
    /// A `ShareConsumer` consumes the records. The simulation uses share groups only through queues.
    ShareGroup,
}

impl WorkloadKind {
    /// Returns the possible steps with their weights.
    fn steps(self) -> &'static [(WorkloadStep, usize)] {
        use WorkloadStep::*;
        match self {
            WorkloadKind::Kills => &[(Send, 5), (SendAsync, 50), (Timers, 15), (Commit, 3), (Flush, 5), (Kill, 15)],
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
