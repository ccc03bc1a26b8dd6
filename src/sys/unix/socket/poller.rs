//! A thread's wait for one socket, which other threads can interrupt.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::task::Wake;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Listener, Stream};
use crate::sync::{Arc, AtomicU32, Ordering};

const RUNNING: u32 = 0;
const NOTIFIED: u32 = 1;
const SLEEPING: u32 = 2;

/// The longest single wait. Some systems take the timeout as an `i32` of milliseconds.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The wait of one thread. Every wait can end early, so the thread must check its conditions again.
#[derive(Debug)]
pub(crate) struct Poller {
    /// Any thread sets `NOTIFIED`, and the waiting thread sets the other values. Only a notification that replaces
    /// `SLEEPING` needs a system call.
    state: AtomicU32,
    receiver: OwnedFd,
    /// `None` for an eventfd, which is written through `receiver`.
    sender: Option<OwnedFd>,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        #[cfg(target_os = "linux")]
        let (receiver, sender) = (rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC)?, None);
        #[cfg(not(target_os = "linux"))]
        let (receiver, sender) = io::pipe().map(|(receiver, sender)| (receiver.into(), Some(sender.into())))?;
        Ok(Arc::new(Poller { state: AtomicU32::new(RUNNING), receiver, sender }))
    }

    /// Ends the current wait, or the next one.
    pub(crate) fn notify(&self) {
        if self.state.swap(NOTIFIED, Ordering::AcqRel) == SLEEPING {
            let sender = self.sender.as_ref().unwrap_or(&self.receiver);
            let _ = rustix::io::retry_on_intr(|| rustix::io::write(sender, &[1, 0, 0, 0, 0, 0, 0, 1]));
        }
    }

    /// Waits for a notification or the timeout.
    pub(crate) fn sleep(&self, timeout: Duration) {
        self.wait(None, timeout);
    }

    /// Also waits for a connection.
    pub(crate) fn wait_for_connection(&self, listener: &Listener, timeout: Duration) {
        self.wait(Some((listener.socket.as_fd(), PollFlags::IN)), timeout);
    }

    /// Also waits until `stream` can be read or written, as far as that is wanted. Returns whether it may have data.
    pub(crate) fn wait_for_stream(&self, stream: &Stream, reads: bool, writes: bool, timeout: Duration) -> bool {
        let mut interest = PollFlags::empty();
        interest.set(PollFlags::IN, reads);
        interest.set(PollFlags::OUT, writes);
        let events = self.wait((reads || writes).then(|| (stream.0.as_fd(), interest)), timeout);
        reads && !events.difference(PollFlags::OUT).is_empty()
    }

    fn wait(&self, socket: Option<(BorrowedFd<'_>, PollFlags)>, timeout: Duration) -> PollFlags {
        let is_notified = self.state.compare_exchange(RUNNING, SLEEPING, Ordering::AcqRel, Ordering::Acquire).is_err();
        let timeout = Timespec::try_from(if is_notified { Duration::ZERO } else { timeout.min(TIMEOUT_MAX) }).ok();
        let (socket, interest) = socket.unwrap_or((self.receiver.as_fd(), PollFlags::empty()));
        let mut descriptors = [PollFd::from_borrowed_fd(socket, interest), PollFd::new(&self.receiver, PollFlags::IN)];
        let _ = poll(&mut descriptors, timeout.as_ref()); // a signal ends the wait early
        self.state.swap(RUNNING, Ordering::AcqRel);
        let [events, notifications] = descriptors.map(|descriptor| descriptor.revents());
        if notifications.contains(PollFlags::IN) {
            let _ = rustix::io::read(&self.receiver, &mut [0; 64]);
        }
        events
    }
}

impl Wake for Poller {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}
