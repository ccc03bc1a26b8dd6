//! A soak test that runs long random scripts for a configurable time.

use std::time::{Duration, Instant};

use super::runner::decode::decode;
use super::runner::run;
use crate::random::Random;
use crate::search_size::is_full_search;

/// The environment variable with the duration in seconds.
const SECONDS: &str = "THALWEG_SOAK_SECONDS";

/// The environment variable with the seed of the first script.
const SEED: &str = "THALWEG_TEST_SEED";

const OPS_MAX: usize = 250;

#[test]
fn long_random_scripts_match_the_model() {
    let first_seed: u64 = std::env::var(SEED).map_or(1, |seed| seed.parse().unwrap());
    if !is_full_search() && std::env::var_os(SECONDS).is_none() {
        return (first_seed..first_seed + 2).for_each(run_seed);
    }
    let seconds = std::env::var(SECONDS).map_or(2, |seconds| seconds.parse().unwrap());
    #[expect(clippy::disallowed_methods, reason = "the test's duration needs the real clock")]
    let now = Instant::now;
    let began = now();
    let mut count = 0;
    while now() - began < Duration::from_secs(seconds) {
        run_seed(first_seed.wrapping_add(count));
        count += 1;
    }
    eprintln!("{count} scripts in {seconds} s");
}

fn run_seed(seed: u64) {
    let seed_printer = SeedPrinter(seed);
    let mut random = Random(seed);
    let len = random.next() % 3000;
    let bytes: Vec<_> = (0..len).map(|_| random.next() as u8).collect();
    let (setup, ops) = decode(&bytes, OPS_MAX);
    run(&setup, &ops);
    drop(seed_printer);
}

/// Prints the seed if the test panics.
struct SeedPrinter(u64);

impl Drop for SeedPrinter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("rerun this script with {SEED}={}", self.0);
        }
    }
}
