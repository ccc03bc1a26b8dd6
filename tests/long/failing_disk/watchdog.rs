//! A watchdog that turns a hanging case into a failure that names the case.

use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The interval between the watchdog's checks.
const TICK: Duration = Duration::from_secs(1);

/// The number of checks after which a running case counts as hung, which is thousands of times its normal duration.
/// Counting checks instead of elapsed time avoids false alarms when the machine is paused.
const TICKS_MAX: usize = 20;

/// Monitors the workers, and aborts the process if one of them hangs.
pub(crate) struct Watchdog {
    sender: Mutex<Sender<(usize, Option<String>)>>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    pub(crate) fn new(workers: usize) -> Self {
        let (sender, receiver) = mpsc::channel::<(usize, Option<String>)>();
        let thread = thread::spawn(move || {
            let mut running: Vec<Option<(usize, String)>> = vec![None; workers];
            let mut ticked = now();
            loop {
                match receiver.recv_timeout(TICK) {
                    Ok((worker, case)) => running[worker] = case.map(|case| (0, case)),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                if ticked.elapsed() < TICK {
                    continue;
                }
                ticked = now();
                for (worker, case) in receiver.try_iter() {
                    running[worker] = case.map(|case| (0, case));
                }
                for (ticks, case) in running.iter_mut().flatten() {
                    *ticks += 1;
                    if *ticks > TICKS_MAX {
                        println!("this case hangs: {case}");
                        std::process::abort();
                    }
                }
            }
        });
        Watchdog { sender: Mutex::new(sender), thread: Some(thread) }
    }

    /// Runs a case for a worker while the watchdog monitors it.
    pub(crate) fn watch<T>(&self, worker: usize, case: String, run: impl FnOnce() -> T) -> T {
        self.sender.lock().unwrap().send((worker, Some(case))).unwrap();
        let outcome = run();
        self.sender.lock().unwrap().send((worker, None)).unwrap();
        outcome
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        *self.sender.lock().unwrap() = mpsc::channel().0; // disconnects the channel, which stops the thread
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "hang detection needs real time, not the engine's clock")]
fn now() -> Instant {
    Instant::now()
}
