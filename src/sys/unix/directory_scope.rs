//! Several file operations in one subdirectory of the data directory, with one set of checks.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use crate::sync::Arc;

/// A guard under which the calling thread opens a subdirectory only once, and checks the ownership of the data directory
/// only before its first change. Those checks otherwise take five times as many system calls as the operations.
///
/// The thread must not rename or remove the subdirectory, use another broker, or wait for long while it holds the guard.
/// A file sync still checks the ownership.
#[derive(Debug)]
pub(crate) struct DirectoryScope(PhantomData<*const ()>);

#[derive(Default)]
struct ScopeState {
    subdir: Option<(PathBuf, Arc<File>)>,
    is_ownership_checked: bool,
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

    /// Calls `check`, unless it has already succeeded in the thread's scope.
    pub(super) fn check_ownership_once(check: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if with_scope(|scope| scope.is_ownership_checked) != Some(true) {
            check()?;
            with_scope(|scope| scope.is_ownership_checked = true);
        }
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
}
