//! Defects that the fault search has found and that are not fixed yet. Remove an entry when its defect is fixed.

use super::case::{ENOSPC, FaultCase};

pub(crate) struct KnownDefect {
    pub(crate) description: &'static str,
    matches: fn(&FaultCase, &str) -> bool,
}

pub(crate) const KNOWN_DEFECTS: &[KnownDefect] = &[KnownDefect {
    description: "a checkpoint is overwritten in place on a full disk, and is corrupt if that write also fails",
    matches: |case, failure| case.is_permanent && case.errno == ENOSPC && failure.contains("it should start within"),
}];

/// Returns the index of the known defect that explains this failure, if any.
pub(crate) fn find(case: &FaultCase, failure: &str) -> Option<usize> {
    KNOWN_DEFECTS.iter().position(|known| (known.matches)(case, failure))
}
