//! Several file operations in subdirectories of the data directory, with one set of checks.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use crate::sync::Arc;

/// Number of changes that one check of the ownership covers. They take a few milliseconds.
const CHANGES_PER_OWNERSHIP_CHECK: u32 = 64;

/// A guard under which the calling thread opens a subdirectory only once for consecutive operations in it, and checks the
/// ownership of the data directory only once for many changes. Those checks otherwise take five times as many system calls as the operations.
///
/// The thread must not rename or remove the subdirectory, use another broker, or wait for long while it holds the guard.
/// A file sync still checks the ownership.
#[derive(Debug)]
pub(crate) struct DirectoryScope(PhantomData<*const ()>);

#[derive(Default)]
struct ScopeState {
    subdir: Option<(PathBuf, Arc<File>)>,
    /// Number of further changes that the last check of the ownership covers.
    covered_changes: u32,
}

thread_local! {
    static SCOPE: RefCell<Option<ScopeState>> = const { RefCell::new(None) };
}

impl DirectoryScope {
    pub(crate) fn enter() -> Self {
        let _ = SCOPE.try_with(|scope| scope.replace(Some(ScopeState::default())));
        DirectoryScope(PhantomData)
    }

    /// Calls `open`, unless the thread's scope has already opened the subdirectory `name`.
    pub(super) fn open_once(name: &Path, open: impl FnOnce() -> io::Result<File>) -> io::Result<Arc<File>> {
        let known = with_scope(|scope| scope.subdir.take()).flatten().filter(|(opened, _)| opened == name);
        let dir = known.map_or_else(|| open().map(Arc::new), |(_, dir)| Ok(dir))?;
        with_scope(|scope| scope.subdir = Some((name.to_owned(), Arc::clone(&dir))));
        Ok(dir)
    }

    /// Calls `check` before a change, unless it has recently succeeded in the thread's scope.
    pub(super) fn check_ownership_once(check: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut covered = with_scope(|scope| scope.covered_changes).unwrap_or(0);
        if covered == 0 {
            check()?;
            covered = CHANGES_PER_OWNERSHIP_CHECK;
        }
        with_scope(|scope| scope.covered_changes = covered - 1);
        Ok(())
    }
}

impl Drop for DirectoryScope {
    fn drop(&mut self) {
        let _ = SCOPE.try_with(RefCell::take);
    }
}

fn with_scope<T>(access: impl FnOnce(&mut ScopeState) -> T) -> Option<T> {
    SCOPE.try_with(|scope| scope.borrow_mut().as_mut().map(access)).ok().flatten()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn checks_are_repeated_only_outside_a_scope_or_for_another_directory() {
        let calls = Cell::new(0);
        let operate = |name: &str| {
            let count = || calls.set(calls.get() + 1);
            DirectoryScope::open_once(Path::new(name), || File::open("/").inspect(|_| count())).unwrap();
            DirectoryScope::check_ownership_once(|| Ok(()).inspect(|()| count())).unwrap();
            calls.take()
        };
        let scope = DirectoryScope::enter();
        assert_eq!(["a", "a", "b", "b"].map(operate), [2, 0, 1, 0]);
        drop(scope);
        assert_eq!(["b", "b"].map(operate), [2, 2]);
    }

    #[test]
    fn long_scope_notices_a_lost_ownership() {
        let _scope = DirectoryScope::enter();
        DirectoryScope::check_ownership_once(|| Ok(())).unwrap();
        let lost = || DirectoryScope::check_ownership_once(|| Err(io::ErrorKind::NotFound.into()));
        assert_eq!((0..1000).filter(|_| lost().is_ok()).count(), 63);
    }
}
