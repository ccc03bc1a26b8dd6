//! Detection of wall clock jumps, so that a wrong clock expires nothing early.
//!
//! As in Kafka, the age of data is the current time minus its timestamp. Setting the wall clock forward would therefore
//! make all data look old at once. The broker detects such a jump by comparing the wall clock with the uptime.
//!
//! For a day of uptime after a jump, the new time is not trusted (the jump is in *probation*). During that day, ages
//! are computed from the time just before the jump, see `ClockCheckResult::expiry_time`. This applies to the expiry of
//! records, tombstones, committed offsets, idle producers and transactional ids. It does not apply to deletion by size
//! or on request.
//!
//! Each jump becomes trusted after its own day, even if more jumps follow. So data still expires, with a bounded delay,
//! on a virtual machine that is suspended every night.
//!
//! The detector's state is stored in a [file](super::clock_file), so the next process also detects a jump that happened
//! while no broker was open. A reboot resets the uptime, so a jump across a reboot cannot be detected, and the new time
//! is trusted.

use std::path::Path;
use std::time::Duration;

use super::clock_file::ClockHistoryFile;
use crate::clock::Clock;
use crate::log::DamagedFile;
use crate::sync::{Arc, Mutex};
use crate::sys::Disk;
use crate::types::{ClockReading, Timestamp, duration_from_millis, whole_millis};

/// Detects jumps of the wall clock by comparing it with the uptime, which cannot be set.
#[derive(Debug)]
pub(in crate::topic) struct ClockJumpDetector {
    history: Mutex<ClockHistory>,
    file: ClockHistoryFile,
    /// The uptime at which a failed write of a jump is repeated. It is locked after `history`.
    retry_at: Mutex<Option<Duration>>,
}

#[derive(Clone, Debug)]
pub(in crate::topic) struct ClockHistory {
    pub(in crate::topic) last: ClockReading,
    /// The jumps of the wall clock within the last day of uptime, oldest first. Retention and expiry do not trust the
    /// new time of these jumps yet.
    pub(in crate::topic) jumps: Vec<ClockJump>,
    /// The wall time right after the latest forward jump of the clock, however long ago that was. It is used to
    /// recognize recurring jumps.
    pub(in crate::topic) last_forward: Option<Timestamp>,
    /// The wall time since which retention and expiry have all run, or at which that was first unknown.
    pub(in crate::topic) maintained_at: Timestamp,
    /// When a retention check has last removed all finished data from the files.
    pub(in crate::topic) erased_at: Timestamp,
}

/// The result of checking the wall clock for jumps: the times that retention and expiry must use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::topic) struct ClockCheckResult {
    /// The current time as used by retention and expiry to compute ages. It excludes recent forward jumps of the clock,
    /// and is never later than the wall clock.
    pub(in crate::topic) expiry_time: Timestamp,
    /// The wall time from which the retention period of committed offsets restarts because of a clock jump. It is
    /// `None` unless a jump within the last day of uptime has `ClockJump::restarts_offset_retention` set.
    pub(in crate::topic) offset_retention_restart: Option<Timestamp>,
}

/// A detected jump of the wall clock.
#[derive(Clone, Copy, Debug)]
pub(in crate::topic) struct ClockJump {
    /// The time that the wall clock would have shown without the jump.
    pub(in crate::topic) before: Timestamp,
    /// The wall time at which the jump was detected.
    pub(in crate::topic) at: Timestamp,
    /// The uptime at which retention and expiry start to use the new wall time, one day after the jump.
    pub(in crate::topic) trusted_at: Duration,
    /// Whether this jump restarts the retention period of committed offsets. This is true for a forward jump, unless
    /// the jump looks like a recurring suspend and resume of the machine. If every resume restarted the period,
    /// committed offsets would never expire.
    pub(in crate::topic) restarts_offset_retention: bool,
}

fn read_clocks(clock: &dyn Clock) -> ClockReading {
    ClockReading::new(clock.now(), clock.uptime())
}

impl ClockHistory {
    /// Returns a history in which the clock has just jumped from an unknown time.
    pub(super) fn after_unknown_jump(now: ClockReading) -> Self {
        let trusted_at = now.uptime() + UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED;
        let jump = ClockJump { before: 0, at: now.wall, trusted_at, restarts_offset_retention: true };
        ClockHistory { jumps: vec![jump], ..ClockHistory::new(now) }
    }

    fn new(now: ClockReading) -> Self {
        ClockHistory { last: now, jumps: Vec::new(), last_forward: None, maintained_at: now.wall, erased_at: now.wall }
    }

    /// Records the clock reading `now`. Returns whether the wall clock has jumped, that is, whether it has advanced by
    /// a different amount than the uptime since the previous reading.
    fn update(&mut self, now: ClockReading) -> bool {
        let last = std::mem::replace(&mut self.last, now);
        let in_probation = self.jumps.len();
        self.jumps.retain(|jump| now.uptime() < jump.trusted_at);
        if self.jumps.len() < in_probation {
            tracing::info!(
                "a day has passed since the wall clock jumped: time-based retention and expiry now trust the new time"
            );
        }
        let distance = now.jump_since(&last);
        let before = now.wall.saturating_sub(distance);
        if distance.unsigned_abs() <= MAX_ROUTINE_CLOCK_CORRECTION_MS {
            return false;
        }
        tracing::warn!(
            seconds = distance / 1000,
            "the wall clock has jumped: time-based retention and expiry are paused for a day"
        );
        let is_recurring =
            self.last_forward.is_some_and(|last| before.abs_diff(last) <= MAX_GAP_BETWEEN_RECURRING_JUMPS_MS);
        let restarts_offset_retention = 0 < distance && !(is_recurring && distance <= MAX_MACHINE_SUSPEND_MS);
        if 0 < distance {
            self.last_forward = Some(now.wall);
        }
        let mut jump = ClockJump {
            before,
            at: now.wall,
            trusted_at: now.uptime() + UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED,
            restarts_offset_retention,
        };
        if MAX_TRACKED_CLOCK_JUMPS <= self.jumps.len()
            && let Some(merged) = self.jumps.pop()
        {
            jump.before = jump.before.min(merged.before);
            jump.restarts_offset_retention |= merged.restarts_offset_retention;
        }
        self.jumps.push(jump);
        true
    }

    fn check_result(&self) -> ClockCheckResult {
        ClockCheckResult {
            expiry_time: self.jumps.iter().map(|jump| jump.before).fold(self.last.wall, Timestamp::min),
            offset_retention_restart: self
                .jumps
                .iter()
                .rfind(|jump| jump.restarts_offset_retention)
                .map(|jump| jump.at),
        }
    }

    /// Converts the stored clock history after a reboot, which resets the uptime. Each jump's `trusted_at` is an
    /// uptime, so it is recomputed from the wall time that has passed since the jump.
    pub(super) fn rebase_uptimes_after_reboot(self, now: ClockReading) -> Self {
        let remaining = |jump: ClockJump| {
            let elapsed = duration_from_millis(now.wall.saturating_sub(jump.at));
            let at = jump.at.min(now.wall); // a probation that starts in the future would never end
            Some(ClockJump {
                at,
                trusted_at: now.uptime() + UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED.checked_sub(elapsed)?,
                ..jump
            })
        };
        ClockHistory { last: now, jumps: self.jumps.into_iter().filter_map(remaining).collect(), ..self }
    }
}

impl ClockJumpDetector {
    /// Creates the detector from the `wall-clock` file in the data directory `dir`, if there is one. Also returns a
    /// report if that file is corrupt.
    pub(in crate::topic) fn open(dir: &Path, disk: &Arc<dyn Disk>, clock: &dyn Clock) -> (Self, Option<DamagedFile>) {
        let (now, file) = (read_clocks(clock), ClockHistoryFile::new(dir, disk, clock.boot_id()));
        let (mut history, damaged) = match file.load(now) {
            Some(Ok(known)) => (known, None),
            found => (ClockHistory::new(now), found.and_then(Result::err)),
        };
        history.update(now);
        history.maintained_at = history.maintained_at.min(now.wall); // the clock may have been set back
        let is_stored = file.store(&history, history.last_forward.is_some() || !history.jumps.is_empty()); // sync if it replaces a file that may record a jump
        let retry_at = Mutex::new((!is_stored && !history.jumps.is_empty()).then_some(now.uptime()));
        (ClockJumpDetector { history: Mutex::new(history), file, retry_at }, damaged)
    }

    /// Checks whether the wall clock has jumped, and returns the times that retention and expiry must use. A new jump
    /// is written to the `wall-clock` file and synced before this returns. If that write fails, later calls repeat it,
    /// because a reboot would otherwise end the probation.
    pub(in crate::topic) fn check(&self, clock: &dyn Clock) -> ClockCheckResult {
        let mut history = self.history.lock();
        let (now, mut retry_at) = (read_clocks(clock), self.retry_at.lock());
        if history.update(now) || retry_at.is_some_and(|at| at <= now.uptime()) {
            let is_stored = self.file.store(&history, true); // durable before any decision uses the new time, so the next process agrees
            *retry_at = (!is_stored).then(|| now.uptime() + STORE_RETRY_DELAY);
        }
        history.check_result()
    }

    /// Returns the time from the last maintenance to the last reading of the clock.
    pub(in crate::topic) fn time_since_maintenance(&self) -> Duration {
        let history = self.history.lock();
        duration_from_millis(history.last.wall.saturating_sub(history.maintained_at))
    }

    /// Returns the time from the last erasure to `now`, in either direction, because the clock may have been set back.
    pub(in crate::topic) fn time_since_erasure(&self, now: Timestamp) -> Duration {
        Duration::from_millis(now.abs_diff(self.history.lock().erased_at))
    }

    /// Stores that an erasure has ended at `now`. After a failure, the next process repeats it.
    pub(in crate::topic) fn record_erasure(&self, now: Timestamp) {
        let mut history = self.history.lock();
        history.erased_at = now;
        self.file.store(&history, true);
    }

    /// Stores that the last maintenance was `time` ago. After a failure, the next process repeats it.
    pub(in crate::topic) fn record_maintenance(&self, clock: &dyn Clock, time: Duration) {
        let mut history = self.history.lock();
        history.update(read_clocks(clock));
        history.maintained_at = history.last.wall.saturating_sub(whole_millis(time));
        self.file.store(&history, true); // the clean shutdown that may follow declares the file intact
    }
}

/// The shortest time between two attempts to store the same jump.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How much uptime must pass after a jump of the wall clock before retention and expiry use the new time.
const UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED: Duration = Duration::from_secs(24 * 3600);

/// The largest step in milliseconds that counts as a routine time correction instead of a jump. Retention does not need
/// to be accurate to the minute.
const MAX_ROUTINE_CLOCK_CORRECTION_MS: u64 = 60_000;

/// The longest forward clock jump, in milliseconds, that can be treated as a regular suspension of the machine: one
/// week.
const MAX_MACHINE_SUSPEND_MS: i64 = 7 * 24 * 3_600_000;

/// Two forward clock jumps count as recurring, like regular suspensions of the machine, if they are at most this many
/// milliseconds apart: 30 days.
const MAX_GAP_BETWEEN_RECURRING_JUMPS_MS: u64 = 30 * 24 * 3_600_000;

/// Maximum length of `ClockHistory::jumps`, the list of clock jumps within the last day. If the list is full, a new
/// jump is merged with the last entry. That delays the expiry of data by at most another day.
const MAX_TRACKED_CLOCK_JUMPS: usize = 16;

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::sys::RealDisk;

    /// A manually controlled clock: the wall time and the uptime, in milliseconds.
    #[derive(Debug, Default)]
    struct TestClock(Mutex<(Timestamp, u64)>);

    fn watch(dir: &Path, clock: &dyn Clock) -> ClockJumpDetector {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        ClockJumpDetector::open(dir, &disk, clock).0
    }

    impl ClockJumpDetector {
        /// Returns the wall time of the latest jump in probation.
        fn jumped_at(&self, clock: &dyn Clock) -> Option<Timestamp> {
            self.check(clock);
            self.history.lock().jumps.last().map(|jump| jump.at)
        }
    }

    impl TestClock {
        fn advance(&self, ms: u64) {
            let mut clocks = self.0.lock();
            *clocks = (clocks.0 + ms as i64, clocks.1 + ms);
        }
    }

    impl Clock for TestClock {
        fn now(&self) -> Timestamp {
            self.0.lock().0
        }

        fn uptime(&self) -> Duration {
            Duration::from_millis(self.0.lock().1)
        }

        fn instant(&self) -> Instant {
            unreachable!("clock jump detection does not use instants")
        }

        fn boot_id(&self) -> Option<String> {
            Some("one".to_owned())
        }
    }

    const HOUR: u64 = 3_600_000;

    #[test]
    fn new_time_is_trusted_one_day_after_a_clock_jump() {
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        let watch = watch(dir.path(), &clock);
        clock.advance(100 * 24 * HOUR);
        assert_eq!(watch.jumped_at(&clock), None, "a long gap between checks is not a jump");
        for by in [1_700_000_000_000, -1_000_000_000] {
            clock.0.lock().0 += by;
            let jumped_at = clock.now();
            assert_eq!(watch.jumped_at(&clock), Some(jumped_at));
            clock.advance(23 * HOUR);
            assert_eq!(watch.jumped_at(&clock), Some(jumped_at));
            clock.advance(HOUR);
            assert_eq!(watch.jumped_at(&clock), None);
        }
    }

    #[test]
    fn only_clock_changes_over_one_minute_count_as_jumps() {
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        let watch = watch(dir.path(), &clock);
        clock.0.lock().0 += 60_000;
        assert_eq!(watch.jumped_at(&clock), None);
        for _ in 0..3 {
            clock.0.lock().0 += 60_001;
            clock.advance(23 * HOUR);
            assert_eq!(watch.jumped_at(&clock), Some(clock.now()));
        }
    }

    /// The time that retention uses may lag behind the wall clock, but by at most two days of uptime.
    #[test]
    fn regular_machine_suspension_delays_retention_at_most_two_days() {
        for (awake, asleep) in [(16 * HOUR, 8 * HOUR), (HOUR / 2, HOUR / 10), (30 * HOUR, 60 * HOUR)] {
            let mut now = ClockReading::new(0, Duration::ZERO);
            let (mut tracked, mut history) = (ClockHistory::new(now), vec![now]);
            for _ in 0..300 {
                now = ClockReading::new(now.wall + awake as i64, now.uptime() + Duration::from_millis(awake));
                history.push(now);
                now.wall += asleep as i64;
                assert!(tracked.update(now));
                let ClockCheckResult { expiry_time, offset_retention_restart } = tracked.check_result();
                let first_in_probation = history
                    .iter()
                    .skip(1)
                    .find(|then| now.uptime() < then.uptime() + UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED)
                    .unwrap();
                let two_days_ago =
                    history.iter().rfind(|then| then.uptime() + 2 * UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED <= now.uptime());
                assert!(
                    two_days_ago.map_or(0, |then| then.wall) <= expiry_time && expiry_time <= first_in_probation.wall
                );
                assert_eq!(
                    offset_retention_restart.is_some(),
                    now.uptime() < history[1].uptime() + UPTIME_UNTIL_CLOCK_JUMP_IS_TRUSTED,
                    "only the first jump should restart offset retention"
                );
                assert!(tracked.jumps.len() <= MAX_TRACKED_CLOCK_JUMPS);
            }
        }
    }

    #[test]
    fn clock_jump_is_loaded_from_the_older_file_format() {
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        clock.0.lock().0 = 5000;
        let body = "version=1\nboot=one\nwall-ms=5000\nuptime-ms=0\njumped-ms=5000\nbelieved-ms=86400000\n";
        let text = format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()));
        std::fs::write(dir.path().join("wall-clock"), text).unwrap();
        for _ in 0..2 {
            assert_eq!(
                watch(dir.path(), &clock).check(&clock),
                ClockCheckResult { expiry_time: 0, offset_retention_restart: Some(5000) }
            );
        }
    }

    /// A test clock after a reboot: the underlying clock, the new boot id, and the uptime at which the reboot happened.
    #[derive(Debug)]
    struct RebootedClock<'a>(&'a TestClock, &'static str, Duration);

    impl Clock for RebootedClock<'_> {
        fn now(&self) -> Timestamp {
            self.0.now()
        }

        fn uptime(&self) -> Duration {
            self.0.uptime() - self.2
        }

        fn instant(&self) -> Instant {
            unreachable!("clock jump detection does not use instants")
        }

        fn boot_id(&self) -> Option<String> {
            Some(self.1.to_owned()).filter(|boot| !boot.is_empty())
        }
    }

    #[test]
    fn detected_clock_jump_survives_a_process_restart() {
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        assert_eq!(watch(dir.path(), &clock).jumped_at(&clock), None);
        clock.advance(30 * 24 * HOUR);
        assert_eq!(watch(dir.path(), &clock).jumped_at(&clock), None, "a month of downtime is not a jump");
        clock.0.lock().0 += 1_700_000_000_000; // while no process is running
        let jumped_at = clock.now();
        for passed in [0, 12, 11] {
            clock.advance(passed * HOUR);
            assert_eq!(watch(dir.path(), &clock).jumped_at(&clock), Some(jumped_at), "{passed}");
        }
        clock.advance(HOUR);
        assert_eq!(watch(dir.path(), &clock).jumped_at(&clock), None);
        std::fs::write(dir.path().join("wall-clock"), "version=1\nwall-ms=7\nuptime-ms=1\ncrc32=00000000\n").unwrap();
        assert_eq!(watch(dir.path(), &clock).jumped_at(&clock), None, "a corrupt file should be ignored");
    }

    /// Also checks that a clock change during the reboot itself does not count as a jump.
    #[test]
    fn detected_clock_jump_survives_a_reboot() {
        for boot in ["two", ""] {
            let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
            watch(dir.path(), &clock);
            clock.0.lock().0 += 1_700_000_000_000;
            let jumped_at = clock.now();
            watch(dir.path(), &clock);
            let rebooted = RebootedClock(&clock, boot, clock.uptime());
            for _ in 0..23 {
                clock.advance(HOUR);
                assert_eq!(watch(dir.path(), &rebooted).jumped_at(&rebooted), Some(jumped_at));
            }
            clock.advance(HOUR);
            assert_eq!(watch(dir.path(), &rebooted).jumped_at(&rebooted), None);
        }
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        watch(dir.path(), &clock);
        clock.0.lock().0 += 1_700_000_000_000;
        let rebooted = RebootedClock(&clock, "two", clock.uptime());
        assert_eq!(
            watch(dir.path(), &rebooted).jumped_at(&rebooted),
            None,
            "a clock change across a reboot should count as elapsed time"
        );
    }

    /// The clock jumps forward, and is then set back while the machine is off.
    #[test]
    fn clock_jump_with_future_timestamp_is_eventually_trusted() {
        let (clock, dir) = (TestClock::default(), tempfile::tempdir().unwrap());
        clock.advance(1000 * 24 * HOUR);
        let ahead = 900 * 24 * HOUR as i64;
        watch(dir.path(), &clock);
        clock.0.lock().0 += ahead;
        watch(dir.path(), &clock).jumped_at(&clock).unwrap();
        clock.0.lock().0 -= ahead; // while the machine is off
        let is_trusted = ["two", "three", "four"].map(|boot| {
            let rebooted = RebootedClock(&clock, boot, clock.uptime());
            let watch = watch(dir.path(), &rebooted);
            clock.advance(16 * HOUR);
            let is_trusted = watch.jumped_at(&rebooted).is_none();
            clock.advance(8 * HOUR);
            is_trusted
        });
        assert_eq!(is_trusted, [false, true, true]);
    }

    /// Returns whether a detected jump is still known after a simulated power cut, with the sync `skipped_sync`
    /// disabled.
    #[cfg(feature = "simulation")]
    fn jump_survives_power_cut(skipped_sync: Option<crate::sys::SyncPoint>, is_reopened: bool) -> bool {
        use crate::simulation::{Cut, SimulatedDisk, Survival};

        let (clock, dir, after) = (TestClock::default(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let disk = SimulatedDisk::new();
        if let Some(point) = skipped_sync {
            disk.switch_off(point);
        }
        let dyn_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (watch, _) = ClockJumpDetector::open(&data, &dyn_disk, &clock);
        clock.0.lock().0 += 1_700_000_000_000;
        watch.jumped_at(&clock).unwrap();
        if is_reopened {
            ClockJumpDetector::open(&data, &dyn_disk, &clock);
        }
        let rebooted = RebootedClock(&clock, "two", clock.uptime());
        [Survival::Nothing, Survival::Entries].into_iter().all(|survival| {
            let _ = std::fs::remove_dir_all(after.path());
            std::fs::create_dir(after.path()).unwrap();
            disk.cut(&Cut { at: disk.operations(), survival, seed: 0 }).write(&data, after.path()).unwrap();
            self::watch(after.path(), &rebooted).jumped_at(&rebooted).is_some()
        })
    }

    #[test]
    #[cfg(feature = "simulation")]
    fn detected_clock_jump_survives_a_power_cut() {
        use crate::sys::SyncPoint;

        assert!(jump_survives_power_cut(None, false) && jump_survives_power_cut(None, true));
        assert!(
            !jump_survives_power_cut(Some(SyncPoint::Clocks), false),
            "omitting the file sync should lose the jump"
        );
        assert!(
            !jump_survives_power_cut(Some(SyncPoint::ClocksName), false),
            "omitting the directory sync should lose the jump"
        );
    }
}
