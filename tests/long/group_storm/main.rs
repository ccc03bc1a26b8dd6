//! A randomized test of whole groups in one process. Members join, stall, lose their heartbeats, leave and return,
//! topics change, the disk fails, the process is killed, and power is lost. [`world`] lists the invariants that are
//! checked after each step.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `THALWEG_GROUP_STORM_STEPS` | 6000 | the total number of steps of all storms |
//! | `THALWEG_GROUP_STORM_SEED` | 1 | the seed of the first storm; a failure prints its own seed |
//!
//! A failure is reported with the shortest reproducing list of steps that shrinking found.

#![expect(clippy::unwrap_used, reason = "a test should panic at the first unexpected error")]

mod commits;
mod convergence;
mod member;
mod model;
mod polls;
mod process;
mod random;
mod regressions;
mod step;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use random::Random;
use step::{Sort, Step};
use world::World;

/// The number of steps in one storm. In the last step, all consumers poll until the groups have converged.
const STEPS_OF_ONE: usize = 80;

/// The maximum number of runs for shrinking a failure.
const ATTEMPTS: usize = 1500;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Runs `steps` in a new directory, and returns the first violation.
fn run(steps: &[Step]) -> Result<(), String> {
    let storm = || {
        let mut world = World::new();
        steps.iter().enumerate().try_for_each(|(number, step)| {
            world.take(*step).map_err(|wrong| format!("step {number}, {step:?}: {wrong}"))
        })
    };
    catch_unwind(AssertUnwindSafe(storm)).unwrap_or_else(|_| Err("the storm panicked".to_owned()))
}

/// Removes steps for as long as the run still fails, possibly with a different violation.
fn shrink(mut steps: Vec<Step>) -> Vec<Step> {
    let (mut attempts, mut len) = (0, steps.len() / 2);
    while 0 < len {
        let (mut start, before) = (0, steps.len());
        while start < steps.len() && attempts < ATTEMPTS {
            let mut fewer = steps.clone();
            fewer.drain(start..(start + len).min(steps.len()));
            attempts += 1;
            if run(&fewer).is_err() { steps = fewer } else { start += len }
        }
        len = if len == 1 && steps.len() < before { 1 } else { len / 2 };
    }
    steps
}

#[test]
fn group_invariants_hold_under_random_steps_and_faults() {
    let (seed, steps) = (variable("THALWEG_GROUP_STORM_SEED", 1), variable("THALWEG_GROUP_STORM_STEPS", 6_000));
    println!("THALWEG_GROUP_STORM_SEED={seed}");
    for seed in seed..seed + steps.div_ceil(STEPS_OF_ONE as u64) {
        let mut random = Random(seed);
        let left_out = u128::from(random.next()) << 64 | u128::from(random.next());
        let steps = (1..STEPS_OF_ONE).map(|_| Step::any(&mut random, left_out));
        let storm: Vec<_> = steps.chain([Step::Settle]).collect();
        if let Err(wrong) = run(&storm) {
            let fewer = shrink(storm);
            let now = run(&fewer);
            panic!("THALWEG_GROUP_STORM_SEED={seed}: {wrong}\nwith fewer steps: {now:?}\n{fewer:#?}");
        }
    }
}

/// Negative control: the checks must detect a commit and a seek that bypass the model.
#[test]
fn checks_detect_unmodelled_commit_and_seek() {
    let begin = [Step::Join(0, Sort::default()), Step::Send(0, 5), Step::Settle, Step::Send(0, 5)];
    run(&begin).unwrap();
    for (wrong, expected) in [(Step::CommitUntold(0), "committed"), (Step::SeekUntold(0), "is at")] {
        let found = run(&[&begin[..], &[wrong, Step::Poll(0)]].concat()).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}
