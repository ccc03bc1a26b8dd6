//! A no-op stand-in for fork detection, for platforms without `fork`.

/// Identifies the process that created this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForkGuard;

impl ForkGuard {
    /// Returns the identity of the calling process.
    pub(crate) fn current() -> Self {
        ForkGuard
    }

    /// Always returns true.
    pub(crate) fn is_current(self) -> bool {
        true
    }

    /// Always succeeds. The Unix implementation fails in a forked child.
    pub(crate) fn check(self) -> Result<(), &'static str> {
        Ok(())
    }
}
