//! Graceful shutdown on Ctrl-C and other termination signals.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// A flag that the first termination signal sets. A second signal exits the process immediately.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopSignal(Arc<AtomicBool>);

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
        #[cfg(unix)]
        let signals = [SIGINT, SIGTERM, signal_hook::consts::SIGHUP];
        #[cfg(not(unix))]
        let signals = [SIGINT, SIGTERM];
        for signal in signals {
            flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&stop.0))?;
            flag::register(signal, Arc::clone(&stop.0))?;
        }
        Ok(stop)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
