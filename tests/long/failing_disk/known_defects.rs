//! Defects that the fault search has found and that are not fixed yet. Remove an entry when its defect is fixed.

use crate::case::{Case, ENOSPC};

pub(crate) struct Known {
    pub(crate) what: &'static str,
    is_it: fn(&Case, &str) -> bool,
}

pub(crate) const KNOWN: &[Known] = &[Known {
    what: "a checkpoint is overwritten in place on a full disk, and is corrupt if that write also fails",
    is_it: |case, wrong| case.for_ever && case.errno == ENOSPC && wrong.contains("it should start within"),
}];

/// Returns the index of the known defect that explains this failure, if any.
pub(crate) fn find(case: &Case, wrong: &str) -> Option<usize> {
    KNOWN.iter().position(|known| (known.is_it)(case, wrong))
}
