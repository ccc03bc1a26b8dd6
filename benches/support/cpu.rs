//! Measurement of CPU time, which other load on the machine does not inflate.

use std::fs;

use rustix::time::{ClockId, clock_gettime};

use super::{Sample, time};

/// Measures the CPU time of the samples of one benchmark variant.
pub(crate) struct Cpu {
    clock: ClockId,
    /// The clock ticks of all samples so far, in user mode and in the kernel.
    ticks: [f64; 2],
}

impl Cpu {
    pub(crate) fn of_thread() -> Self {
        Cpu { clock: ClockId::ThreadCPUTime, ticks: [0.0; 2] }
    }

    pub(crate) fn of_process() -> Self {
        Cpu { clock: ClockId::ProcessCPUTime, ticks: [0.0; 2] }
    }

    /// Runs `work`, and returns the wall time with the total and the user-mode CPU nanoseconds for each of `count`
    /// operations. The user-mode figure is only as precise as the kernel's ticks, and is NaN without `/proc`.
    pub(crate) fn measure(&mut self, count: usize, work: impl FnOnce()) -> Sample<2> {
        let (before, started) = (self.now(), clock_gettime(self.clock));
        let wall = time(work);
        let took = clock_gettime(self.clock) - started;
        let each = (took.tv_sec as f64 * 1e9 + took.tv_nsec as f64) / count as f64;
        let now = self.now();
        self.ticks = [0, 1].map(|mode| self.ticks[mode] + now[mode] - before[mode]);
        let [user, system] = self.ticks;
        (wall, [each, each * user / (user + system)])
    }

    fn now(&self) -> [f64; 2] {
        let path = if self.clock == ClockId::ThreadCPUTime { "/proc/thread-self/stat" } else { "/proc/self/stat" };
        let stat = fs::read_to_string(path).unwrap_or_default();
        let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
        let mut fields = fields.split(' ').skip(11).map(|field| field.parse().unwrap_or(f64::NAN)); // 14th, 15th: proc(5)
        [0, 1].map(|_| fields.next().unwrap_or(f64::NAN))
    }
}
