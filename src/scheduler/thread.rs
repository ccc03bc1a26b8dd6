//! Threads that belong to the simulation of the thread that starts them, if there is one.

#![allow(missing_docs, reason = "each item behaves like that of std::thread with the same name")]

use std::cell::RefCell;
use std::time::Duration;
use std::{io, thread};

use super::state::{Event, ThreadNumber};
use super::turns::{Admission, add_thread, is_active, wait_for, with_state};

#[derive(Debug)]
pub struct Builder(thread::Builder);

#[derive(Debug)]
pub struct Handle<H> {
    inner: H,
    number: Option<ThreadNumber>,
}

pub type JoinHandle<T> = Handle<thread::JoinHandle<T>>;
pub type ScopedJoinHandle<'scope, T> = Handle<thread::ScopedJoinHandle<'scope, T>>;

#[derive(Debug)]
pub struct Scope<'scope, 'env> {
    inner: &'scope thread::Scope<'scope, 'env>,
    started: RefCell<Vec<ThreadNumber>>,
}

impl Builder {
    #[expect(clippy::new_without_default, reason = "the original has none")]
    pub fn new() -> Self {
        Builder(thread::Builder::new())
    }

    pub fn name(self, name: String) -> Self {
        Builder(self.0.name(name))
    }

    pub fn stack_size(self, bytes: usize) -> Self {
        Builder(self.0.stack_size(bytes))
    }

    pub fn spawn<T: Send + 'static>(self, run: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
        let inner = self.0.spawn(in_callers_simulation(run))?;
        Ok(Handle { number: add_thread(inner.thread()), inner })
    }

    pub fn spawn_scoped<'scope, T: Send + 'scope>(
        self,
        scope: &Scope<'scope, '_>,
        run: impl FnOnce() -> T + Send + 'scope,
    ) -> io::Result<ScopedJoinHandle<'scope, T>> {
        let inner = self.0.spawn_scoped(scope.inner, in_callers_simulation(run))?;
        let number = add_thread(inner.thread());
        scope.started.borrow_mut().extend(number);
        Ok(Handle { inner, number })
    }
}

fn in_callers_simulation<T>(run: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let admission = Admission::prepare();
    move || {
        if let Some(admission) = admission {
            admission.enter();
        }
        run()
    }
}

fn is_live(number: ThreadNumber) -> bool {
    with_state(|state| state.live_threads().any(|live| live == number))
}

fn wait_for_exit(number: ThreadNumber) {
    if is_live(number) {
        wait_for(Event::Exit(number), None);
    }
}

impl<T> JoinHandle<T> {
    pub fn thread(&self) -> &thread::Thread {
        self.inner.thread()
    }

    pub fn is_finished(&self) -> bool {
        self.number.map_or_else(|| self.inner.is_finished(), |number| !is_live(number))
    }

    pub fn join(self) -> thread::Result<T> {
        self.number.into_iter().for_each(wait_for_exit);
        self.inner.join()
    }
}

impl<T> ScopedJoinHandle<'_, T> {
    pub fn is_finished(&self) -> bool {
        self.number.map_or_else(|| self.inner.is_finished(), |number| !is_live(number))
    }

    pub fn join(self) -> thread::Result<T> {
        self.number.into_iter().for_each(wait_for_exit);
        self.inner.join()
    }
}

impl<'scope> Scope<'scope, '_> {
    pub fn spawn<T: Send + 'scope>(&self, run: impl FnOnce() -> T + Send + 'scope) -> ScopedJoinHandle<'scope, T> {
        Builder::new().spawn_scoped(self, run).expect("cannot start a thread")
    }
}

impl Drop for Scope<'_, '_> {
    fn drop(&mut self) {
        self.started.take().into_iter().for_each(wait_for_exit);
    }
}

pub fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Builder::new().spawn(run).expect("cannot start a thread")
}

pub fn scope<'env, T>(run: impl for<'scope> FnOnce(&Scope<'scope, 'env>) -> T) -> T {
    thread::scope(|inner| run(&Scope { inner, started: RefCell::default() }))
}

pub fn sleep(time: Duration) {
    if is_active() { _ = wait_for(Event::Timeout, super::now().checked_add(time)) } else { thread::sleep(time) }
}

/// In a simulation this takes a moment, because the thread that the caller waits for may need time to pass.
pub fn yield_now() {
    if is_active() { sleep(Duration::from_micros(10)) } else { thread::yield_now() }
}
