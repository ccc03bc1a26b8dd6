//! Process kill tests, which repeatedly kill a busy child process and check its data directory.
//!
//! The child's threads concurrently send, wait for or collect acknowledgements, consume and commit, delete records,
//! enforce retention, alter one topic, and create and delete another. The child prints each request before making it,
//! and each acknowledgement after receiving it. The parent reads these lines, sends SIGKILL at a random moment, opens
//! the directory and compares. This tests the guarantees for a process crash in all three durability modes, with and
//! without `preallocate`.

mod child;
mod expected;
mod jobs;
mod recovered;
mod shares;
mod values;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use crate::random::Random;
use crate::search_size::search_size;
use expected::ExpectedState;
use recovered::RecoveredState;
use thalweg::{Broker, Durability, TopicConfig};

/// The number of data directories. Together they cover every durability mode, with and without `preallocate`.
const DIRECTORIES: u64 = 30;

/// The number of directories on a real disk, where a kill can hit threads that are blocked in I/O. The others are in
/// memory if possible, which is faster and loses equally little in a kill.
const DIRECTORIES_ON_DISK: u64 = 6;

/// The number of kills per directory. Each child continues with the state that the previous kill left.
const KILLS_PER_DIRECTORY: u64 = 24;

/// The number of directories that are tested concurrently, because a child mostly waits for the disk.
const WORKERS: u64 = 3;

/// The maximum delay before a kill in microseconds, on disk and in memory. A longer delay would add records to compare,
/// but no new situations.
const KILL_DELAY_MAX_US: [u64; 2] = [20_000, 8000];

const CHILD: &str = "THALWEG_CHILD_DIRECTORY";
const RUN: &str = "THALWEG_CHILD_CASE";
const SEED: &str = "THALWEG_TEST_SEED";

/// Defends D3.
#[test]
fn acknowledged_writes_survive_process_kills() {
    if let Some(directory) = std::env::var_os(CHILD) {
        child::run_until_killed(Path::new(&directory), std::env::var(RUN).unwrap().parse().unwrap());
    }
    let seed = std::env::var(SEED).map_or(search_size(1, u64::from(std::process::id())), |seed| seed.parse().unwrap());
    println!("{SEED}={seed} reproduces the kill times, apart from scheduling differences");
    let directories = search_size(6, DIRECTORIES);
    let work =
        |worker| move || (worker..directories).step_by(WORKERS as usize).map(|at| test_directory(seed, at)).sum();
    let mut counts: KillCoverage = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|worker| scope.spawn(work(worker))).collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).sum()
    });
    // On a slow machine, the sample continues until every kind of operation has occurred.
    for number in directories..DIRECTORIES {
        if counts.rarest_operation_count() > 0 {
            break;
        }
        counts = [counts, test_directory(seed, number)].into_iter().sum();
    }
    println!("{counts:#?}");
    assert!(
        counts.kills >= search_size(40, 500) && counts.kills_with_work > search_size(0, counts.kills / 2),
        "too many kills happened before the child had done any work"
    );
    assert!(
        counts.rarest_operation_count() > search_size(0, 20),
        "some kinds of operations were rarely or never exercised"
    );
}

/// Statistics of the situations that the kills have covered.
#[derive(Debug, Default)]
struct KillCoverage {
    kills: u64,
    /// Kills after the child had received at least one acknowledgement.
    kills_with_work: u64,
    /// Kills before the child had finished opening the directory.
    kills_while_opening: u64,
    acknowledged: usize,
    commits: usize,
    deletions_of_records: usize,
    /// Kills after retention had deleted the first records of a partition.
    retained: usize,
    /// The number of topic alterations, creations and deletions.
    topic_changes: usize,
    /// Kills during a topic change.
    unfinished_changes: usize,
    /// Logs that recovery truncated. This includes preallocated tails that remained after `preallocate` was disabled.
    truncated_tails: usize,
}

impl KillCoverage {
    /// Returns the count of the kind of operation that occurred least often.
    fn rarest_operation_count(&self) -> usize {
        self.commits.min(self.deletions_of_records).min(self.retained).min(self.topic_changes)
    }
}

impl std::iter::Sum for KillCoverage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(KillCoverage::default(), |sum, more| KillCoverage {
            kills: sum.kills + more.kills,
            kills_with_work: sum.kills_with_work + more.kills_with_work,
            kills_while_opening: sum.kills_while_opening + more.kills_while_opening,
            acknowledged: sum.acknowledged + more.acknowledged,
            commits: sum.commits + more.commits,
            deletions_of_records: sum.deletions_of_records + more.deletions_of_records,
            retained: sum.retained + more.retained,
            topic_changes: sum.topic_changes + more.topic_changes,
            unfinished_changes: sum.unfinished_changes + more.unfinished_changes,
            truncated_tails: sum.truncated_tails + more.truncated_tails,
        })
    }
}

/// Creates a temporary directory on a real disk, even if the default one is in memory.
fn on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in("/var/tmp").or_else(|_| tempfile::tempdir()).unwrap()
}

fn test_directory(seed: u64, number: u64) -> KillCoverage {
    let mut random = Random(seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let in_memory = || tempfile::tempdir_in("/dev/shm").ok().filter(|_| search_size(2, DIRECTORIES_ON_DISK) <= number);
    let (dir, latest_us) =
        in_memory().map_or_else(|| (on_disk(), KILL_DELAY_MAX_US[0]), |dir| (dir, KILL_DELAY_MAX_US[1]));
    let durability = [Durability::Fsync, Durability::Os, Durability::Interval][number as usize % 3];
    create_topics(dir.path(), durability, number / 3 % 2 == 1);
    let (mut counts, mut expected, mut latest) = (KillCoverage::default(), ExpectedState::default(), latest_us);
    for kill in 0..search_size(6, KILLS_PER_DIRECTORY) {
        let before = expected.acknowledged;
        let run = seed ^ (number * 1000 + kill * 2);
        let after = random.below_u64(latest) * if kill % 5 == 4 { 4 } else { 1 }; // occasionally leave time for the slow operations
        run_and_kill(dir.path(), run, KillTime::AfterOpen(Duration::from_micros(after)), &mut expected);
        let had_work = expected.acknowledged > before;
        // Increase the delay on a slow machine. These factors settle where five of six kills follow some work.
        latest = if had_work { latest_us.max(latest * 7 / 8) } else { (latest * 2).min(100 * latest_us) };
        counts.kills += 1;
        counts.kills_with_work += u64::from(had_work);
        if kill % 6 == 5 {
            // Also kill the next child during its recovery. The directory is only checked after both kills.
            let kill_time = KillTime::AfterSpawn(Duration::from_micros(random.below_u64(30_000)));
            counts.kills_while_opening += u64::from(!run_and_kill(dir.path(), run + 1, kill_time, &mut expected));
            counts.kills += 1;
        }
        counts.unfinished_changes += usize::from(expected.has_pending_topic_change());
        let recovered = RecoveredState::read_from(dir.path());
        let violations = recovered.compare(&expected);
        assert!(violations.is_empty(), "after kill {kill} in directory {number}, {durability}: {violations:#?}");
        counts.truncated_tails += recovered.truncated_tails;
        counts.retained += usize::from(recovered.has_applied_retention());
        expected.reset_to(&recovered);
    }
    counts.acknowledged = expected.acknowledged;
    counts.commits = expected.commits;
    counts.deletions_of_records = expected.deletions_of_records;
    counts.topic_changes = expected.topic_changes;
    counts
}

/// Creates the initial topics: `kept`, whose records are deleted on request, and `retained`, which has size-based
/// retention.
fn create_topics(directory: &Path, durability: Durability, preallocate: bool) {
    let broker = Broker::open(directory).unwrap();
    let config = TopicConfig::new()
        .durability(durability)
        .internal_segment_bytes(search_size(4000, 20_000))
        .preallocate(preallocate);
    broker.create_topic("kept", 3, config.clone()).unwrap();
    broker.create_topic("retained", 2, child::retained_config(config, 0)).unwrap();
    broker.close().unwrap();
}

/// When to kill a child.
enum KillTime {
    /// This long after it has opened the directory.
    AfterOpen(Duration),
    /// This long after its process was spawned.
    AfterSpawn(Duration),
}

/// Starts a child, kills it, and adds its reports to `expected`. Returns whether it had finished opening the directory.
fn run_and_kill(directory: &Path, run: u64, kill_time: KillTime, expected: &mut ExpectedState) -> bool {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "process_kill::acknowledged_writes_survive_process_kills", "--nocapture"])
        .env(CHILD, directory)
        .env(RUN, run.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (started_sender, started) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        let mut lines = lines.map_while(Result::ok);
        let has_started = lines.by_ref().any(|line| line.contains("started;"));
        started_sender.send(has_started).unwrap();
        (has_started, lines.collect::<Vec<_>>())
    });
    // These parks are plain sleeps, which determine the moment of the kill.
    match kill_time {
        KillTime::AfterOpen(after) if started.recv().unwrap() => std::thread::park_timeout(after),
        KillTime::AfterOpen(_) => {}
        KillTime::AfterSpawn(after) => std::thread::park_timeout(after),
    }
    kill(child);
    let (has_started, lines) = reader.join().unwrap();
    for line in &lines {
        expected.apply_line(line);
    }
    has_started
}

/// Kills a child, and asserts that it had not already exited.
fn kill(mut child: Child) {
    child.kill().unwrap();
    let output = child.wait_with_output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(was_killed(output.status), "the child exited before it was killed: {message}");
}

#[cfg(unix)]
fn was_killed(status: ExitStatus) -> bool {
    std::os::unix::process::ExitStatusExt::signal(&status) == Some(9)
}

#[cfg(unix)]
fn has_aborted(status: ExitStatus) -> bool {
    std::os::unix::process::ExitStatusExt::signal(&status) == Some(6)
}

#[cfg(windows)]
fn was_killed(status: ExitStatus) -> bool {
    status.code() == Some(1)
}

#[cfg(windows)]
fn has_aborted(status: ExitStatus) -> bool {
    status.code() == Some(0xc000_0409_u32 as i32)
}

/// A negative control: the comparison must report each fabricated acknowledgement that a valid directory does not
/// fulfill.
#[test]
fn negative_control_fabricated_acknowledgements_are_detected() {
    let dir = tempfile::tempdir().unwrap();
    create_topics(dir.path(), Durability::Os, false);
    child::write_sample_records(dir.path());
    let recovered = RecoveredState::read_from(dir.path());
    let (first, second) = (values::id(1, 0, 0, 0), values::id(1, 0, 0, 1)); // the records in kept-0
    for (report_line, message) in [
        (format!("sent kept 0 0 {first};"), None),
        (format!("sent kept 0 1 {second};"), None),
        (format!("sent kept 0 1 {first};"), Some("another record")),
        (format!("sent kept 0 2 {second};"), Some("the log ends at 2")),
        (format!("sent deletable 0 0 {first};"), Some("deletable-0 is missing")),
        ("committed kept 0 2;".to_owned(), Some("committed")),
        ("asked kept 0 1;".to_owned(), None),
        ("deleted kept 0 1;".to_owned(), Some("it starts at 0")),
        ("deleted kept 1 2;".to_owned(), Some("it starts at 1")),
        ("altered 1;".to_owned(), Some("settings")),
        ("altering 1;".to_owned(), None),
        ("created;".to_owned(), Some("the topic was created")),
        ("creating;".to_owned(), None),
    ] {
        let mut expected = ExpectedState::default();
        expected.apply_line("asked kept 1 1;");
        expected.apply_line(&report_line);
        let violations = recovered.compare(&expected);
        assert_eq!(violations.len(), usize::from(message.is_some()), "{report_line} {violations:?}");
        assert!(message.is_none_or(|message| violations[0].contains(message)), "{report_line} {violations:?}");
    }
    let violations = recovered.compare(&ExpectedState::default());
    assert!(violations.len() == 1 && violations[0].contains("deletion was only requested"), "{violations:?}");
}
