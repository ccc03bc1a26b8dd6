//! A randomized test of whole groups in one process. Members join, stall, lose their heartbeats, leave and return,
//! topics change, the disk fails, the process is killed, and power is lost. [`world`] lists the invariants that are
//! checked after each step.
//!
//! It stays beside the simulation, whose consumers never pause, change their subscription, read several topics, or alternate between
//! a subscription and an assignment. `simulation/planted.toml` has two faults that this module finds instead.
//!
//! `THALWEG_TEST_SEED` is the seed of the first storm, and a failure prints its own seed.
//! A failure is reported with the shortest reproducing list of steps that shrinking found.

mod commits;
mod convergence;
mod member;
mod model;
mod polls;
mod process;
mod regressions;
mod step;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::random::Random;
use crate::search_size::search_size;
use step::{ConsumerSpec, StormStep};
use world::Storm;

/// The number of steps in one storm. In the last step, all consumers poll until the groups have converged.
const STEPS_PER_STORM: usize = 80;

/// The maximum number of runs for shrinking a failure.
const SHRINK_ATTEMPTS: usize = 1500;

/// Runs `steps` in a new directory, and returns the first violation.
fn run(steps: &[StormStep]) -> Result<(), String> {
    let storm = || {
        let mut world = Storm::new();
        steps.iter().enumerate().try_for_each(|(number, step)| {
            world.run_step(*step).map_err(|violation| format!("step {number}, {step:?}: {violation}"))
        })
    };
    catch_unwind(AssertUnwindSafe(storm)).unwrap_or_else(|_| Err("the storm panicked".to_owned()))
}

/// Removes steps for as long as the run still fails, possibly with a different violation.
fn shrink(mut steps: Vec<StormStep>) -> Vec<StormStep> {
    let (mut attempts, mut len) = (0, steps.len() / 2);
    while 0 < len {
        let (mut start, before) = (0, steps.len());
        while start < steps.len() && attempts < SHRINK_ATTEMPTS {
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
    let seed = std::env::var("THALWEG_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let steps: u64 = search_size(1_200, 6_000);
    for seed in seed..seed + steps.div_ceil(STEPS_PER_STORM as u64) {
        let mut random = Random(seed);
        let disabled_steps = u128::from(random.next()) << 64 | u128::from(random.next());
        let steps = (1..STEPS_PER_STORM).map(|_| StormStep::any(&mut random, disabled_steps));
        let storm: Vec<_> = steps.chain([StormStep::Converge]).collect();
        if let Err(violation) = run(&storm) {
            let fewer = shrink(storm);
            let now = run(&fewer);
            panic!("THALWEG_TEST_SEED={seed}: {violation}\nwith fewer steps: {now:?}\n{fewer:#?}");
        }
    }
}

/// Negative control: the checks must detect a commit and a seek that bypass the model.
#[test]
fn negative_control_unmodeled_commit_or_seek_is_detected() {
    let begin = [
        StormStep::Join(0, ConsumerSpec::default()),
        StormStep::Send(0, 5),
        StormStep::Converge,
        StormStep::Send(0, 5),
    ];
    run(&begin).unwrap();
    for (violation, expected) in
        [(StormStep::UnmodelledCommit(0), "committed"), (StormStep::UnmodelledSeek(0), "is at")]
    {
        let found = run(&[&begin[..], &[violation, StormStep::Poll(0)]].concat()).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}
