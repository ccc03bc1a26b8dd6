//! The mark of a thread that runs a job's handler.
//!
//! A handler writes through ordinary queues and producers, which know nothing of its job. So the thread carries that knowledge.

use std::cell::Cell;

use super::WriteKind;
use crate::error::{Error, ErrorKind};

/// How the messages of `StoreFull` and `StorageFull` begin.
const STORE_IS_FULL: &str = "the store is full";
const DISK_IS_FULL: &str = "the disk is full";

/// The text that a scope adds to the reason for a failure, before one of those messages.
const REFUSED_IN_SCOPE: &str = "; a write of the handler has failed because ";

thread_local! {
    static CURRENT: Cell<Option<HandlerScope>> = const { Cell::new(None) };
}

/// One run of a handler. An async one enters it at each poll.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandlerScope {
    /// Why the last write that lacked space has failed.
    refusal: Option<&'static str>,
}

impl HandlerScope {
    /// Runs `call` as a part of this handler.
    #[inline]
    pub(crate) fn enter<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(*self));
        let _exit = ScopeExit { scope: self, outer };
        call()
    }

    /// Runs a write that another thread may have begun, so that its error does not count as that of this thread's handler.
    pub(crate) fn without_notes<T>(write: impl FnOnce() -> T) -> T {
        let _exit = ScopeExit { scope: &mut HandlerScope::default(), outer: CURRENT.get() };
        write()
    }

    /// Notes an error that the running handler is about to get, if there is such a handler.
    #[cold]
    pub(crate) fn note_error(error: &Error) {
        let refusal = match error.kind() {
            ErrorKind::StoreFull { .. } => STORE_IS_FULL,
            ErrorKind::StorageFull => DISK_IS_FULL,
            _ => return,
        };
        CURRENT.set(CURRENT.get().map(|_| HandlerScope { refusal: Some(refusal) }));
    }

    /// Adds a refused write to the `reason` for the handler's failure, because the handler may have replaced that error with its own.
    pub(crate) fn add_refusal_to(self, reason: &mut String) {
        if let Some(refusal) = self.refusal {
            reason.push_str(REFUSED_IN_SCOPE);
            reason.push_str(refusal);
        }
    }
}

struct ScopeExit<'a> {
    scope: &'a mut HandlerScope,
    outer: Option<HandlerScope>,
}

impl Drop for ScopeExit<'_> {
    #[inline]
    fn drop(&mut self) {
        *self.scope = CURRENT.replace(self.outer).unwrap_or_default();
    }
}

impl WriteKind {
    /// Returns the kind of the records and jobs that the calling thread writes.
    #[inline]
    pub(crate) fn of_new_data() -> Self {
        if CURRENT.get().is_some() { WriteKind::FollowUp } else { WriteKind::New }
    }
}

/// Returns whether the reason for a failure contains the message of `StoreFull` or `StorageFull`. A reason is all that the broker learns
/// from a worker, which can be in another process.
pub(super) fn names_lack_of_space(reason: &str) -> bool {
    reason.contains(STORE_IS_FULL) || reason.contains(DISK_IS_FULL)
}

pub(super) fn names_refusal_in_scope(reason: &str) -> bool {
    reason.contains(REFUSED_IN_SCOPE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_a_full_store_and_a_full_disk_are_recognised() {
        let errors = [ErrorKind::StoreFull { used: 2, limit: 1 }, ErrorKind::StorageFull, ErrorKind::Closed];
        assert_eq!(errors.map(|kind| names_lack_of_space(&Error::new(kind).to_string())), [true, true, false]);
    }

    #[test]
    fn scope_keeps_its_refusal_between_polls_and_ends_with_a_panic() {
        let mut scope = HandlerScope::default();
        scope.enter(|| HandlerScope::note_error(&Error::new(ErrorKind::StorageFull)));
        assert_eq!(scope.enter(WriteKind::of_new_data), WriteKind::FollowUp);
        assert!(std::panic::catch_unwind(|| HandlerScope::default().enter(|| panic!("a handler fails"))).is_err());
        assert_eq!(WriteKind::of_new_data(), WriteKind::New);
        let mut reason = "cannot continue".to_owned();
        scope.add_refusal_to(&mut reason);
        assert_eq!(reason, "cannot continue; a write of the handler has failed because the disk is full");
    }
}
