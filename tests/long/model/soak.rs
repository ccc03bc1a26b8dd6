//! A soak test that runs long random scripts for a configurable time.

use std::time::{Duration, Instant};

use super::runner::decode::decode;
use super::runner::run;
use crate::random::Random;
use crate::search_size::is_full_search;

/// The environment variable with the duration in seconds.
const SECONDS: &str = "THALWEG_SOAK_SECONDS";

/// The environment variable with the seed of a single script to rerun.
const SEED: &str = "THALWEG_SOAK_SEED";

const OPS_MAX: usize = 250;

#[test]
fn long_random_scripts_match_the_model() {
    if let Ok(seed) = std::env::var(SEED) {
        return run_seed(seed.parse().unwrap());
    }
    if !is_full_search() && std::env::var_os(SECONDS).is_none() {
        return (1..=2).for_each(run_seed);
    }
    let seconds = std::env::var(SECONDS).map_or(2, |seconds| seconds.parse().unwrap());
    #[expect(clippy::disallowed_methods, reason = "the test's duration needs the real clock")]
    let (now, first_seed) = (Instant::now, std::time::SystemTime::now());
    let first_seed = first_seed.duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64;
    // The gate tries the same scripts in every run, as it does for property tests.
    let explores =
        [SECONDS, "THALWEG_LONG"].iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    let first_seed = if explores { first_seed } else { 1 };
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
