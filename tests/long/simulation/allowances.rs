//! The cases in which a model accepts what would otherwise break a promise. Each has a cause, and applies only with evidence of it.
//!
//! A search prints how often each was needed. One that is common may excuse more than its cause, and one that is never needed can go.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! allowances {
    ($($(#[$cause:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Allowance { $($(#[$cause])* $name,)* }

        const ALL: &[Allowance] = &[$(Allowance::$name),*];
    };
}

allowances! {
    /// A call fails during a close.
    ErrorDuringClose,
    /// A call fails after a disk operation has failed in a part of the directory that the call needs.
    ErrorAfterFault,
    /// A read-only broker reports a torn log as corrupt, because a fault has kept the owner from recovering it.
    TornLogWithoutRecovery,
    /// The store refuses a write, and has too little room for it by its own numbers.
    RefusalOfFullStore,
    /// The store refuses a record although much of it is given up, because other senders have taken what the call has freed.
    RefusalAfterOthersTookSpace,
    /// The same, because a fault has kept the call from freeing space.
    RefusalAfterFault,
    /// A full store accepts a record for which the call has freed space.
    AdmissionAfterFreeing,
    /// A full store accepts a record that has waited for its topic.
    AdmissionBeforeTopicExists,
    /// A full store accepts a record while a handler behind `take` is postponed, whose write it cannot tell from others (D41).
    AdmissionAsFollowUp,
    /// The same, after a full disk has refused the outcome of a job. The broker postpones that job like such a handler.
    AdmissionAfterRefusedOutcome,
    /// The store exceeds its bound by the state of groups, which no compaction frees.
    BoundWithGroupState,
    /// The store exceeds its bound by a new snapshot of the share groups' state, whose parts the lowered caps make many times larger.
    BoundWithSnapshot,
    /// The store exceeds its bound after a fault or during a close.
    BoundAfterFault,
    /// A record waits for longer than it lingers, because of a fault or a missing topic.
    LateRecordAfterFault,
    /// A record misses a sync, because the linger timer has taken its batch during a slow sync or a stall, and has not written it yet.
    RecordTakenByTimer,
    /// A sender compacts a log for a second before a full store refuses its record.
    LateSendAfterCompaction,
    /// An async poll waits for the syncs of its rebalance, which its timeout does not limit, while their thread frees space in a full store.
    LateAsyncPollAfterRebalance,
    /// An aborted record is gone, because `drop-oldest` has trimmed a segment since.
    AbortedRecordOfTrimmedSegment,
    /// An offset has expired.
    ExpiredOffset,
    /// A record is copied again after the offsets of the copiers have expired.
    CopyAfterExpiredOffset,
    /// Two members own a partition, of which one may have been expelled.
    PartitionOfExpelledMember,
    /// A commit is refused during the second round of a cooperative rebalance, which changes nothing for this member.
    CommitInSecondRound,
    /// A classic group exceeds its size by static members that are away.
    GroupWithAbsentMembers,
    /// A scheduled record is delivered again after a fault (D20).
    RepeatedEntryAfterFault,
    /// A scheduled record is late because the clock is wrong or had passed its time, or a failure is retried. The schedule checks once a second.
    LateEntryAfterDisturbance,
    /// A job is late for the same reason, or after the store was full.
    LateJobAfterDisturbance,
    /// A job is late, because a conflict over its key or its schedule has deferred it.
    DeferredJob,
    /// A job waits while a record that two crashes have interrupted waits for the other groups, or runs alone in one of them.
    PauseForSuspect,
    /// One more job starts than the rate limit allows, for each power cut or restore that may have lost earlier starts.
    ExtraStartAfterLoss,
    /// Retries take turns with the new jobs that are ahead of a job, because more of them are due than the queue orders.
    TurnsInRetryBacklog,
    /// A retry is late because a full store has let it share a due time.
    SharedDueTime,
    /// A job is dead with fewer failed runs than attempts, because a crash or a failed write has used some.
    DeathAfterInterruption,
    /// A job that was reported as ended is done, because its handler has overrun and succeeded.
    SuccessAfterTimeout,
    /// A job that was done is cancelled, because a `cancel` that has failed took effect.
    CancellationThatFailed,
    /// A job is done without its result, which the engine has omitted for lack of space (D29).
    OmittedResult,
    /// A full store has given up outcomes since the job has ended (D41).
    OutcomeGivenUp,
    /// A full store has given up windows of keys since the job has succeeded (D41).
    WindowGivenUp,
    /// An outcome expires early by a clock that has jumped.
    OutcomeExpiredByWrongClock,
    /// A job is unknown because it is older than the power cuts that the directory remembers.
    UnknownBeforeHistory,
    /// A delayed or recurring job is unknown because a fault has kept its outcome from being stored.
    UnknownWithoutOutcome,
    /// A job is unknown after a purge that could record only its time.
    UnknownBeforePurge,
    /// A job is unknown because a fault has kept the time of its push from being stored.
    UnknownWithoutPushTime,
    /// A job is unknown because a wrong clock has given it a time that the queue has forgotten.
    UnknownWithWrongTime,
    /// A lost job is done, because a wrong clock gave it a time after the next open, and a lowered cap keeps few times of pushes.
    LostJobFromFutureIsDone,
    /// Recurring jobs overlap, because missed runs are pushed together or the clock has jumped.
    OverlapWhileCatchingUp,
    /// An occurrence has no job, because a purge has removed it.
    OccurrenceRemovedByPurge,
    /// A handler is told to stop, because a fault has made its worker close the queue.
    SignalAfterFault,
    /// A replica lacks the objects of expired points, because a store that accepted no manifest was swept and has no point since.
    ExpiredPointsAreMissing,
}

/// The counts of all runs and branches of this process.
static COUNTS: [AtomicU64; ALL.len()] = [const { AtomicU64::new(0) }; ALL.len()];

impl Allowance {
    /// Returns `has_evidence`, and counts a use if that is true. Call it only once the rule itself has failed.
    pub(crate) fn applies(self, has_evidence: bool) -> bool {
        COUNTS[self as usize].fetch_add(u64::from(has_evidence), Ordering::Relaxed);
        has_evidence
    }
}

/// Returns each allowance with the number of its uses, one per line.
pub(crate) fn describe_uses() -> String {
    ALL.iter().map(|it| format!("{:9} {it:?}\n", COUNTS[*it as usize].load(Ordering::Relaxed))).collect()
}
