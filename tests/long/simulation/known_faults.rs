//! The faults that the engine is known to have, and that random workloads find.
//!
//! A model that sees a broken rule together with the cause of one of these faults counts it instead of failing, so that the run still
//! checks everything else. `THALWEG_FAIL_ON=NAME` makes the fault fail its run. A long search fails if it finds no case of one of
//! them. Delete an entry together with its fault; the compiler then shows the allowance that has to go.

use std::fmt::Display;

use thalweg::scheduler::reach;

macro_rules! known_faults {
    ($($(#[$description:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum KnownFault { $($(#[$description])* $name,)* }

        /// The names of all known faults, in the order of their variants.
        pub(crate) const KNOWN_FAULTS: &[&str] = &[$(stringify!($name)),*];
    };
}

known_faults! {
    /// A job is forgotten as soon as it ends, because too many ranges of finished jobs were forgotten around it.
    ScatteredJobsAreForgottenEarly,
    /// Due records wait while the schedule's index is full of records that a wrong clock has passed, and that are not due yet.
    WrongClockFillsScheduleIndex,
}

impl KnownFault {
    /// Counts a case of this fault, which `symptom` describes.
    #[track_caller]
    pub(crate) fn report(self, symptom: impl Display) {
        let name = KNOWN_FAULTS[self as usize];
        let fails = std::env::var("THALWEG_FAIL_ON").is_ok_and(|names| names.split(',').any(|chosen| chosen == name));
        assert!(!fails, "{name}: {symptom}");
        reach(name);
    }
}
