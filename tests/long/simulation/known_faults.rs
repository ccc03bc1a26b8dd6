//! The combinations of features that ordinary runs avoid, because the engine is known to get them wrong.
//!
//! `THALWEG_ALLOW=NAME` lets a search use one of them. Delete an entry together with its fault.

use crate::plan::ENDINGS;
use crate::plan::Feature::{self, *};

/// The name of a fault, and sets of features. The fault needs one feature of each set.
pub(crate) type KnownFault = (&'static str, &'static [&'static [Feature]]);

const JOB_KEYS: &[Feature] = &[UniqueKeys, KeyWindows, Replacement];
const INTERRUPTIONS: &[Feature] = &[Kills, PowerCuts, Restores, IoErrors, FullDisk];
const LOST_WRITES: &[Feature] = &[PowerCuts, IoErrors];

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[
    // A job is done only if a handler has succeeded, and is remembered then.
    ("compaction_drops_unfinished_jobs", &[&[CompactedQueue]]),
    ("purged_job_reported_done", &[&[Purge], INTERRUPTIONS]),
    ("purged_job_reported_done", &[&[Purge], &[Delays, Recurring, Redrive, ClockJumps]]),
    ("purged_running_job_reported_done", &[&[Purge], &[Failures, Overruns, StopSignal, Cancellation, Replacement]]),
    ("unsynced_lost_job_reported_done", &[&[UnsyncedQueue], LOST_WRITES]),
    ("restored_recurring_job_unknown", &[&[Restores], &[Recurring]]),
    // An ending is final.
    ("redrive_prefers_replaced_version", &[&[Redrive], &[Replacement]]),
    ("redrive_revives_ended_job", &[&[Redrive], INTERRUPTIONS]),
    (
        "expired_cancellation_is_undone",
        &[&[Cancellation, Replacement], &[ShortRetention, ClockJumps], &[Rewind, Delays]],
    ),
    ("expired_success_is_undone", &[&[ShortRetention], &[Results, Cancellation], &[IoErrors]]),
    ("dead_job_becomes_replaced", &[&[Replacement], &[Kills, Restores]]),
    ("reset_runs_redriven_job_twice", &[&[Rewind], &[Redrive]]),
    ("scheduled_job_is_stored_twice", &[&[Delays], &[IoErrors, UnavailablePartitions]]),
    // One handler runs for a key.
    ("high_priority_starves_behind_key", &[&[Priorities], &[KeyLimit]]),
    ("overrun_loses_unique_key", &[&[Overruns], JOB_KEYS]),
    ("recurring_overlaps_unfinished_job", &[&[Triggers]]),
    ("reset_runs_key_twice", &[&[Rewind], JOB_KEYS]),
    ("unique_key_twice_after_power_cut", &[JOB_KEYS, LOST_WRITES]),
    ("unique_push_after_cancel_lost", &[&[UniqueKeys, KeyWindows], &[Cancellation]]),
    // A handler that stops on the signal is right for every cause.
    ("async_timeout_not_counted", &[&[StopSignal], &[Overruns], &[AsyncWorkers]]),
    ("stop_signal_has_no_cause", &[&[StopSignal], &[Overruns], &[ThreadedWorkers]]),
    ("stop_signal_has_no_cause", &[&[StopSignal], &[Closes]]),
    // A wrong clock does no lasting harm.
    ("clock_ahead_drops_results_and_windows", &[&[ClockJumps], &[Results, KeyWindows]]),
    ("clock_ahead_stops_recurring", &[&[ClockJumps], &[Recurring]]),
    ("clock_ahead_hides_job_lost_by_restore", &[&[ClockJumps], &[Restores], &[ThreadedWorkers, AsyncWorkers]]),
    ("schedule_lags_after_clock_is_set_back", &[&[ClockJumps], &[Delays, ScheduledRecords]]),
    // Limits and settings hold.
    ("missed_run_has_old_payload", &[&[NewPayloads]]),
    ("new_job_timeout_ignored", &[&[NewTimeouts]]),
    ("rate_limit_resets_at_restart", &[&[RateLimit], ENDINGS]),
    ("traceparent_keeps_old_parent", &[&[ForwardedTraces]]),
];
