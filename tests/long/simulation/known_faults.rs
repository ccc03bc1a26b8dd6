//! The combinations of features that ordinary runs avoid, because the engine is known to get them wrong.
//!
//! `THALWEG_ALLOW=NAME` lets a search use one of them. Delete an entry together with its fault.

use crate::plan::Feature::{self, *};

/// The name of a fault, and sets of features. The fault needs one feature of each set.
pub(crate) type KnownFault = (&'static str, &'static [&'static [Feature]]);

const INTERRUPTIONS: &[Feature] = &[Kills, PowerCuts, Restores, IoErrors, TransientErrors, FullDisk];

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[
    // A job is done only if a handler has succeeded, and is remembered then.
    ("purged_job_reported_done", &[&[Purge], INTERRUPTIONS]),
    ("purged_job_reported_done", &[&[Purge], &[Delays, Recurring, Redrive, ClockJumps]]),
    // An ending is final.
    ("redrive_revives_ended_job", &[&[Redrive], INTERRUPTIONS]),
    ("reset_leaves_stale_dead_letter", &[&[Redrive], &[Rewind]]),
    ("unavailable_job_misses_its_replacement", &[&[Replacement], &[UnavailablePartitions]]),
    // A reset respects the keys of the jobs that it revives.
    ("revived_job_gets_no_window", &[&[Rewind], &[KeyWindows], &[Failures, Redrive]]),
    // A wrong clock does no lasting harm.
    ("clock_ahead_drops_results_and_windows", &[&[ClockJumps], &[Results, KeyWindows]]),
    ("wrong_clock_hides_lost_job", &[&[ClockJumps], &[Restores], &[ThreadedWorkers, AsyncWorkers]]),
    ("wrong_clock_hides_lost_job", &[&[ClockJumps], &[UnsyncedQueue], &[PowerCuts, IoErrors]]),
];
