//! Detection of forked child processes.

use crate::sync::Ordering;
use crate::sync::native::{AtomicBool, AtomicU64, OnceLock};

/// Identifies the process that created this value, in order to detect use after `fork`.
///
/// A forked child inherits all memory but none of the other threads. Their locks stay locked, waits for them never end,
/// and the child's writes would interleave with the parent's. Code that holds this value therefore checks
/// [`is_current`](ForkGuard::is_current) before it locks, waits or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForkGuard(u64);

/// Number of forks between the original process and this one. A child increments it before running any other code.
static FORKS: AtomicU64 = AtomicU64::new(0);

unsafe extern "C" {
    /// The POSIX function, which the `libc` crate does not declare for Linux.
    fn pthread_atfork(
        prepare: Option<unsafe extern "C" fn()>,
        parent: Option<unsafe extern "C" fn()>,
        child: Option<unsafe extern "C" fn()>,
    ) -> libc::c_int;
}

extern "C" fn on_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    unlock_forks();
}

/// The lock that a thread holds while it forks or has a [`ForkDelay`]. It is a plain flag, so that a child can release it.
static IS_FORK_LOCKED: AtomicBool = AtomicBool::new(false);

#[allow(clippy::disallowed_methods, reason = "the lock belongs to the process, not to a simulation")]
extern "C" fn lock_forks() {
    while IS_FORK_LOCKED.swap(true, Ordering::Acquire) {
        std::thread::sleep(std::time::Duration::from_micros(100));
    }
}

extern "C" fn unlock_forks() {
    IS_FORK_LOCKED.store(false, Ordering::Release);
}

/// Makes `fork` in other threads wait until this value is dropped. It is meant for a few system calls on a rare path.
pub(super) struct ForkDelay(());

impl Drop for ForkDelay {
    fn drop(&mut self) {
        unlock_forks();
    }
}

impl ForkGuard {
    /// Returns the identity of the calling process.
    pub(crate) fn current() -> Self {
        static HANDLER_REGISTERED: OnceLock<()> = OnceLock::new();
        HANDLER_REGISTERED.get_or_init(|| {
            // SAFETY: the handlers take no arguments and exist for the life of the program. The child's only changes
            // atomics, which is allowed regardless of what the parent's threads were doing. The call fails only if memory
            // is exhausted, and forks then remain undetected.
            let _ = unsafe { pthread_atfork(Some(lock_forks), Some(unlock_forks), Some(on_fork)) };
        });
        ForkGuard(FORKS.load(Ordering::Relaxed))
    }

    /// Waits for a fork that is in progress, and delays further ones.
    pub(super) fn delay_forks(self) -> ForkDelay {
        lock_forks();
        ForkDelay(())
    }

    /// Returns whether the caller runs in the process that created this value. Costs one atomic load.
    pub(crate) fn is_current(self) -> bool {
        self.0 == FORKS.load(Ordering::Relaxed)
    }

    /// Fails with an explanatory message if the caller runs in a forked child.
    pub(crate) fn check(self) -> Result<(), &'static str> {
        if self.is_current() { Ok(()) } else { Err(FORKED_MESSAGE) }
    }
}

const FORKED_MESSAGE: &str = "the broker cannot be used in a forked child process, which has neither the broker's threads nor its directory \
 lock: fork first, and open the broker in the process that uses it";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_is_never_forked_while_forks_are_delayed() {
        let (is_inside, started) = (AtomicBool::new(true), std::sync::Barrier::new(2));
        let delay = ForkGuard::current().delay_forks();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                started.wait();
                let mut status = -1;
                // SAFETY: the child only reads an atomic and calls `_exit`, and `status` outlives the wait.
                unsafe {
                    match libc::fork() {
                        0 => libc::_exit(i32::from(is_inside.load(Ordering::SeqCst))),
                        child => libc::waitpid(child, &raw mut status, 0),
                    }
                };
                assert_eq!(status, 0);
            });
            started.wait();
            (0..100).for_each(|_| std::thread::yield_now());
            is_inside.store(false, Ordering::SeqCst);
            drop(delay);
        });
    }

    #[test]
    fn forked_child_is_detected() {
        let process = ForkGuard::current();
        assert!(process.is_current() && process.check().is_ok());
        assert_eq!(process, ForkGuard::current());
        // SAFETY: the child only reads memory and then calls `_exit`, so it runs no other test code.
        let child = unsafe { libc::fork() };
        if child == 0 {
            let is_detected = !process.is_current() && process.check().is_err() && ForkGuard::current().is_current();
            // SAFETY: `_exit` has no preconditions and never returns.
            unsafe { libc::_exit(i32::from(is_detected)) }
        }
        let mut status = 0;
        // SAFETY: `status` is a valid location for the one integer that the call writes.
        assert_eq!(unsafe { libc::waitpid(child, &mut status, 0) }, child);
        assert_eq!(libc::WEXITSTATUS(status), 1);
        assert!(process.is_current());
    }
}
