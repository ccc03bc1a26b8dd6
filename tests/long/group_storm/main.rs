//! Whole groups in one process, to which everything happens in random order: members come, stall, lose their heartbeats,
//! leave and come back, topics change, the disk fails, the process is killed, power is cut. What has to hold after each step
//! is in [`world`].
//!
//! | variable | default | |
//! |---|---|---|
//! | `THALWEG_GROUP_STORM_STEPS` | 6000 | steps of all storms together |
//! | `THALWEG_GROUP_STORM_SEED` | 1 | the first storm; a failure names the one that failed |
//!
//! A failure is told with the shortest list of steps that was found to show it.

#![expect(clippy::unwrap_used, reason = "a test that fails should fail at once")]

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

/// Steps of one storm. It ends with everybody polling until nothing is left to do.
const STEPS_OF_ONE: usize = 80;

/// Runs that may be spent on making a failure smaller.
const ATTEMPTS: usize = 1500;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Does these steps in a new directory, and says what was wrong first.
fn run(steps: &[Step]) -> Result<(), String> {
    let storm = || {
        let mut world = World::new();
        steps.iter().enumerate().try_for_each(|(number, step)| {
            world.take(*step).map_err(|wrong| format!("step {number}, {step:?}: {wrong}"))
        })
    };
    catch_unwind(AssertUnwindSafe(storm)).unwrap_or_else(|_| Err("it panicked".to_owned()))
}

/// The same failure with fewer steps, or another one.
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
fn groups_keep_their_promises_whatever_happens() {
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

/// Negative control: the checks see a commit that no member has made, and records that nobody was given.
#[test]
fn what_is_wrong_is_found() {
    let begin = [Step::Join(0, Sort::default()), Step::Send(0, 5), Step::Settle, Step::Send(0, 5)];
    run(&begin).unwrap();
    for (wrong, expected) in [(Step::CommitUntold(0), "committed"), (Step::SeekUntold(0), "is at")] {
        let found = run(&[&begin[..], &[wrong, Step::Poll(0)]].concat()).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}
