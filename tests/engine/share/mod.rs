//! Share groups (KIP-932).

pub(crate) mod delivery;
mod failures;
