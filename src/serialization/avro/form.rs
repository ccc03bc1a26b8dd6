//! The choice between the human-readable and the binary representation of serde types.

use crate::sync::{Arc, AtomicBool, Ordering};

/// Remembers whether values match their schema in serde's human-readable or binary representation.
///
/// Some types have both. For example, a [`uuid::Uuid`] is a string or 16 bytes, and only one of them matches a given
/// schema. The choice must be made for the whole value before its types are known, so the other representation is tried
/// if the first fails. A value that needs both is rejected. The representation that succeeded last is tried first.
#[derive(Clone, Debug, Default)]
pub(super) struct SerdeRepresentationHint {
    is_human_readable: Arc<AtomicBool>,
}

impl SerdeRepresentationHint {
    /// Calls `attempt` with the preferred representation (`true` for human-readable), and with the other one if that
    /// fails.
    ///
    /// # Errors
    ///
    /// The error of the binary representation, if both fail.
    pub(super) fn try_both_representations<T, E>(&self, mut attempt: impl FnMut(bool) -> Result<T, E>) -> Result<T, E> {
        let is_human_readable = self.is_human_readable.load(Ordering::Relaxed);
        attempt(is_human_readable).or_else(|error| match attempt(!is_human_readable) {
            Ok(done) => {
                self.is_human_readable.store(!is_human_readable, Ordering::Relaxed);
                Ok(done)
            }
            Err(other) => Err(if is_human_readable { other } else { error }),
        })
    }
}
