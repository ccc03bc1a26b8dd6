//! Eight threads send through one producer while the disk fails. Each thread's records must be in each partition
//! exactly once, in send order and at their acknowledged offsets. Failed records must be absent.
//!
//! The defaults are those of the full search (`THALWEG_FULL`). Plain `cargo test` runs a smaller sample.
//!
//! | variable | default | |
//! |---|---|---|
//! | `THALWEG_STRESS_ROUNDS` | 60 | rounds, a few of them on the real disk |
//! | `THALWEG_STRESS_SEED` | 0 | the seed of the first round |
//!
//! Each round derives its configuration from a seed: `acks`, `linger.ms`, `batch.size`, `buffer.memory`, compression,
//! the number of partitions and their durability. While the threads send, another thread runs the broker's background
//! work, and injects failed writes, short writes and periods with a full disk. Finally, either the disk recovers and
//! all records complete, or the process is killed midway. The logs are checked before reopening (unless killed) and
//! after.
//!
//! The OS schedules the threads, so a seed reproduces a round's configuration but not its interleaving.

#![expect(clippy::unwrap_used, reason = "tests should panic where they fail")]
#![expect(clippy::print_stdout, reason = "the test prints its statistics")]

mod checker;
mod controls;
mod disk;
mod plan;
#[path = "../power_cut/random.rs"]
mod random;
mod round;
#[path = "../../../src/search_size.rs"]
mod search_size;

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use plan::RoundPlan;
use round::RoundStats;
use search_size::search_size;

/// The environment variable for the number of rounds.
const ROUNDS: &str = "THALWEG_STRESS_ROUNDS";

/// The environment variable for the seed of the first round.
const SEED: &str = "THALWEG_STRESS_SEED";

/// The time after which a round counts as hung. A round normally takes tens of milliseconds.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

fn run(rounds: u64, plan: impl Fn(u64) -> RoundPlan) -> RoundStats {
    let first = std::env::var(SEED).map_or(0, |seed| seed.parse().unwrap());
    let mut tally = RoundStats::default();
    for seed in first..first + rounds {
        let plan = plan(seed);
        let done = with_watchdog(&format!("seed {seed}: {plan:?}"), || round::run(&plan, &mut tally));
        if let Err(error) = done {
            panic!("seed {seed}: {error}; {plan:?}; {tally:?}");
        }
    }
    println!("{tally:?}");
    tally
}

/// Runs `round`, and aborts the process with the message `what` if it hangs.
fn with_watchdog<T>(what: &str, round: impl FnOnce() -> T) -> T {
    let (ended, has_ended) = channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            if has_ended.recv_timeout(HANG_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                let _ = writeln!(std::io::stderr(), "the round hangs: {what}");
                std::process::abort();
            }
        });
        let done = round();
        drop(ended);
        done
    })
}

fn rounds() -> u64 {
    std::env::var(ROUNDS).map_or(search_size(18, 60), |rounds| rounds.parse().unwrap())
}

#[test]
fn per_thread_send_order_is_preserved_on_failing_disk() {
    let tally = run(rounds(), RoundPlan::failing);
    // Make sure that the rounds exercised every case.
    assert!(0 < tally.acknowledged && 0 < tally.failed && 0 < tally.retries && 0 < tally.kills, "{tally:?}");
}

#[test]
fn per_thread_send_order_is_preserved_on_real_disk() {
    let tally = run(rounds().div_ceil(6), RoundPlan::real);
    assert!(0 < tally.acknowledged && tally.failed == 0, "{tally:?}");
}
