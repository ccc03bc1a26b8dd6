//! What the writer has measured of its link to the store, and what it does about a request without an answer.

use std::io;
use std::time::Duration;

use crate::cap::Cap;
use crate::clock::{Clock, SystemClock};
use crate::replica::format::PACK_BYTES_MAX;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering, thread};
use crate::wait::Waiter;

/// The range of the size of packs, and the size with which each process starts. Readers accept the format's limit in any case.
const PACK_BYTES_MIN: usize = 32 << 10;
const PACK_BYTES_FIRST: usize = 128 << 10;
const PACK_BYTES: Cap<usize> = Cap::new(PACK_BYTES_MAX, 4096);

/// A point and a round each fill one pack, and each request may have a second copy.
const PACKS_IN_MEMORY: usize = 4;

/// How long the upload of a pack should take. That much is lost when a process ends, and a point may share the link for that long.
const PACK_TIME: Duration = Duration::from_secs(1);

/// The most copies of one request. Those of a large put would slow each other down, so it has only two.
const COPIES_MAX: usize = 4;

pub(super) struct Link {
    pack_bytes: usize,
    /// A failed put lowers this, and each successful one raises it a little.
    ceiling: usize,
    /// The shortest time that a put has taken.
    latency: Option<Duration>,
}

impl Default for Link {
    fn default() -> Self {
        Link { pack_bytes: PACK_BYTES_FIRST, ceiling: PACK_BYTES_MAX, latency: None }
    }
}

impl Link {
    /// Returns how many bytes take the time of a pack, if `len` bytes take `time`.
    fn bytes_per_pack(&self, len: usize, time: Duration) -> usize {
        (len as u128 * self.pack_time().as_micros() / time.as_micros().max(1)).try_into().unwrap_or(usize::MAX)
    }

    /// On a distant store, a pack takes longer, so that the link is not idle for most of that time.
    fn pack_time(&self) -> Duration {
        (5 * self.latency.unwrap_or_default()).clamp(PACK_TIME, 10 * PACK_TIME)
    }

    pub(super) fn pack_bytes(&self) -> usize {
        self.pack_bytes
            .min(PACK_BYTES.get())
            .min(crate::sys::fit_in_memory(PACKS_IN_MEMORY * PACK_BYTES_MAX) / PACKS_IN_MEMORY)
    }

    /// Fits the size of packs to a put. It grows in steps, because a link can pass a short burst much faster than a long one.
    pub(super) fn record_put(&mut self, len: usize, time: Duration) {
        self.ceiling = (self.ceiling + self.ceiling / 16).min(PACK_BYTES_MAX);
        if len < PACK_BYTES_MIN / 4 {
            self.latency = Some(self.latency.map_or(time, |latency| latency.min(time)));
            return;
        }
        let fitting = self.bytes_per_pack(len, time).min(4 * len);
        // A small put that was quick says little, because its time is mostly latency.
        let least = if time < self.pack_time() { self.pack_bytes } else { self.pack_bytes / 8 };
        self.pack_bytes = fitting.max(least).clamp(PACK_BYTES_MIN, self.ceiling);
    }

    /// A link that breaks or refuses long requests may pass shorter ones.
    pub(super) fn record_failed_put(&mut self, len: usize, time: Duration) {
        if PACK_BYTES_MIN < len {
            self.ceiling = (self.pack_bytes.min(len) / 2).max(PACK_BYTES_MIN);
            self.pack_bytes = self.bytes_per_pack(len, time).clamp(PACK_BYTES_MIN, self.ceiling);
        }
    }

    /// Returns whether an object is much larger than what the link has lately passed.
    pub(super) fn is_too_large(&self, len: usize) -> bool {
        4 * self.pack_bytes <= len
    }

    /// Returns how long a request with `len` bytes may show no progress. Buffers on its way can hide all of its transfer.
    pub(super) fn patience(&self, len: usize) -> Duration {
        self.pack_time().mul_f64(2.0 + 4.0 * (len as f64 / self.pack_bytes as f64).min(8.0))
    }
}

/// What the copies of one request share.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// Grows whenever a store sends or receives a part.
    pub(super) progress: AtomicU64,
    is_abandoned: AtomicBool,
}

impl Transfer {
    /// Returns whether nobody waits for the result any more.
    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }
}

type Request<T> = Arc<dyn Fn(&Arc<Transfer>) -> io::Result<T> + Send + Sync>;

/// Runs `request` on a thread, and again on another one whenever it makes no progress for `patience`, which doubles each time.
/// Returns the first success. The earlier copies go on meanwhile, also if a later one fails, so one that is only slow loses nothing.
pub(super) fn repeat_if_unanswered<T: Send + 'static>(
    mut patience: Duration,
    len: usize,
    is_stopped: &AtomicBool,
    request: Request<T>,
) -> io::Result<T> {
    let (transfer, answers) = (Arc::<Transfer>::default(), Arc::new((Mutex::new(Vec::new()), Waiter::default())));
    let (mut copies, mut progress, mut errors) = (0, 0, Vec::new());
    let copies_max = if len < PACK_BYTES_FIRST { COPIES_MAX } else { 2 };
    let result = 'answered: loop {
        let seen = transfer.progress.load(Ordering::Relaxed);
        let is_stalled = seen == std::mem::replace(&mut progress, seen);
        if is_stalled && copies < copies_max {
            let (request, own_transfer, answers) = (Arc::clone(&request), Arc::clone(&transfer), Arc::clone(&answers));
            let run = move || {
                let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| request(&own_transfer)));
                answers.0.lock().push(result);
                answers.1.wake();
            };
            match thread::spawn_named("thalweg-request", run) {
                Ok(_) => (copies, patience) = (copies + 1, if copies == 0 { patience } else { 2 * patience }),
                Err(error) if copies == 0 => break Err(error),
                Err(_) => {}
            }
            crate::sync::count_rare_path("a request to the store is repeated", || 1 < copies);
        } else if let Some(error) = errors.pop_if(|_| is_stalled) {
            break Err(error);
        }
        let deadline = SystemClock.instant() + patience;
        while SystemClock.instant() < deadline {
            answers.1.wait_until(Some(deadline));
            let results = std::mem::take(&mut *answers.0.lock());
            for result in results {
                match result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                    Err(error) if errors.len() + 1 < copies => errors.push(error),
                    result => break 'answered result,
                }
            }
        }
        if is_stopped.load(Ordering::Acquire) {
            break Err(io::Error::other("the request was cancelled"));
        }
    };
    transfer.is_abandoned.store(true, Ordering::Relaxed);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packs_take_about_a_second_on_any_link() {
        for (rate, latency_ms) in [(60_000.0, 30), (187_500.0, 80), (1_250_000.0, 80), (1_250_000.0, 600), (1e9, 1)] {
            let (mut link, latency) = (Link::default(), Duration::from_millis(latency_ms));
            let time_of = |len: usize| latency + Duration::from_secs_f64(len as f64 / rate);
            link.record_put(100, time_of(100));
            for _ in 0..8 {
                link.record_put(link.pack_bytes(), time_of(link.pack_bytes()));
                link.record_put(20_000, time_of(20_000));
            }
            let (time, goal) = (time_of(link.pack_bytes()).as_secs_f64(), (5 * latency).max(PACK_TIME).as_secs_f64());
            assert!(
                link.pack_bytes() == PACK_BYTES_MAX && rate == 1e9 || (0.8..1.2).contains(&(time / goal)),
                "{rate}: {time}"
            );
        }
    }

    #[test]
    fn request_without_an_answer_is_repeated_even_after_a_copy_has_failed() {
        let (calls, release) = (AtomicU64::new(0), Arc::new(Waiter::default()));
        let hang = Arc::clone(&release);
        let request = move |transfer: &Arc<Transfer>| match calls.fetch_add(1, Ordering::SeqCst) {
            0 => Ok(hang.wait_until(None)),
            1 => Err(io::Error::other("throttled")),
            _ => Ok(transfer.is_abandoned()),
        };
        assert!(
            !repeat_if_unanswered(Duration::from_millis(100), 0, &AtomicBool::new(false), Arc::new(request)).unwrap()
        );
        release.wake();
    }
}
