//! The crate's only source of randomness. In a simulation, all of it follows from the seed.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module is the seam")]

use std::hash::{BuildHasher, RandomState};

use uuid::Uuid;

/// Returns a version 4 UUID from the operating system's generator.
pub(crate) fn random_uuid() -> Uuid {
    #[cfg(feature = "_scheduler")]
    if crate::scheduler::is_active() {
        return uuid::Builder::from_random_bytes(Uuid::from_u64_pair(random_u64(), random_u64()).into_bytes())
            .into_uuid();
    }
    Uuid::new_v4()
}

/// Returns a random number without a system call. It is not suitable for secrets.
pub(crate) fn random_u64() -> u64 {
    #[cfg(feature = "_scheduler")]
    if crate::scheduler::is_active() {
        return crate::scheduler::random();
    }
    RandomState::new().hash_one(0)
}
