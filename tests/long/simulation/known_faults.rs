//! The combinations of features that ordinary runs avoid, because the engine is known to get them wrong.
//!
//! `THALWEG_ALLOW=NAME` lets a search use one of them. Delete an entry together with its fault.

use crate::plan::Feature;

/// The name of a fault, and sets of features. The fault needs one feature of each set.
pub(crate) type KnownFault = (&'static str, &'static [&'static [Feature]]);

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[];
