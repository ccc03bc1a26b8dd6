//! Graceful shutdown on Ctrl-C and other termination signals.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// A flag that the first termination signal sets. A second signal exits the process immediately.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopSignal(Arc<AtomicBool>);

#[cfg(unix)]
const SIGNALS: [i32; 3] = [SIGINT, SIGTERM, signal_hook::consts::SIGHUP];
#[cfg(not(unix))]
const SIGNALS: [i32; 2] = [SIGINT, SIGTERM];

/// How often [`StopSignal::wait`] checks the flag if no signal can wake it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static INSTALLED: OnceLock<StopSignal> = OnceLock::new();

impl StopSignal {
    /// Returns whether a signal has arrived since [`on_signals`](StopSignal::on_signals).
    pub(crate) fn was_received() -> bool {
        INSTALLED.get().is_some_and(StopSignal::is_requested)
    }

    /// Installs the signal handlers, unless they are installed.
    pub(crate) fn on_signals() -> io::Result<Self> {
        if let Some(stop) = INSTALLED.get() {
            return Ok(stop.clone());
        }
        let stop = INSTALLED.get_or_init(StopSignal::default).clone();
        for signal in SIGNALS {
            flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&stop.0))?;
            flag::register(signal, Arc::clone(&stop.0))?;
        }
        Ok(stop)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Blocks until a signal has arrived.
    pub(crate) fn wait(&self) {
        #[cfg(unix)]
        let _ = self.wait_without_polling(); // fails if descriptors have run out
        while !self.is_requested() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    #[cfg(unix)]
    fn wait_without_polling(&self) -> io::Result<()> {
        use std::io::Read;

        let (mut reader, writer) = std::os::unix::net::UnixStream::pair()?;
        for signal in SIGNALS {
            signal_hook::low_level::pipe::register(signal, writer.try_clone()?)?;
        }
        if self.is_requested() { Ok(()) } else { reader.read_exact(&mut [0]) }
    }
}
