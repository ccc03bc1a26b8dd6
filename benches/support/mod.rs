//! Shared benchmark code: criterion's settings, a table for additional metrics, and the baselines.
//!
//! The arguments are criterion's: a filter, `--save-baseline X`, `--baseline X`, `--test`. Data is written under
//! `THALWEG_BENCH_DIR`, or else the current directory.

#![allow(dead_code, reason = "each benchmark uses only part of this module")]

pub(crate) mod bare;
pub(crate) mod cpu;
pub(crate) mod log;
pub(crate) mod wake_ups;

use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, File};
use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, Throughput};
use rustix::fs::syncfs;
use tempfile::TempDir;

/// Runs groups of benchmarks, with settings that keep each benchmark file under two minutes.
pub(crate) fn run(benchmarks: &[fn(&mut Criterion)]) {
    let mut criterion = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(100))
        .measurement_time(Duration::from_millis(700))
        .nresamples(10_000)
        .configure_from_args();
    benchmarks.iter().for_each(|benchmark| benchmark(&mut criterion));
    criterion.final_summary();
}

/// Returns whether this is a smoke test in which each function runs only once, by the same rule as criterion.
pub(crate) fn is_test() -> bool {
    let has = |name: &str| env::args().any(|argument| argument == name);
    has("--test") || !has("--bench")
}

/// Returns `full` for a benchmark run, and `test` for a smoke test.
pub(crate) fn size<T>(full: T, test: T) -> T {
    if is_test() { test } else { full }
}

/// Creates a temporary directory on the disk that is being measured.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in(disk()).unwrap()
}

fn disk() -> OsString {
    env::var_os("THALWEG_BENCH_DIR").unwrap_or_else(|| ".".into())
}

/// Flushes the dirty pages that earlier samples left in the page cache.
pub(crate) fn flush_page_cache() {
    if !is_test() {
        syncfs(File::open(disk()).unwrap()).unwrap();
    }
}

/// The duration of one sample of a benchmark variant, with its additional metrics.
pub(crate) type Sample<const N: usize> = (Duration, [f64; N]);

/// A criterion benchmark group that compares variants with a baseline.
///
/// Every sample does the same work, and its preparation is not measured. Each sample is followed by a sample of the
/// baseline, so that both see the same machine load. At the end, a table shows the median of each metric and its ratio
/// to the baseline.
pub(crate) struct Group<'a, const N: usize> {
    group: BenchmarkGroup<'a, WallTime>,
    name: String,
    work: Throughput,
    columns: [&'static str; N],
    bare: Option<Box<dyn FnMut() -> Sample<N> + 'a>>,
    rows: Vec<Row<N>>,
}

/// The samples of one variant, each paired with the baseline sample that followed it.
struct Row<const N: usize> {
    name: String,
    samples: Vec<[Sample<N>; 2]>,
}

impl<'a, const N: usize> Group<'a, N> {
    /// Creates a group. `work` is the amount of work in one sample.
    pub(crate) fn new(
        criterion: &'a mut Criterion,
        name: impl Display,
        work: Throughput,
        columns: [&'static str; N],
    ) -> Self {
        let name = format!("{}/{name}", env!("CARGO_CRATE_NAME")); // all files share one report directory
        let mut group = criterion.benchmark_group(&name);
        group.throughput(work.clone()).sampling_mode(SamplingMode::Flat);
        Group { group, name, work, columns, bare: None, rows: Vec::new() }
    }

    /// Measures the baseline with which later variants are compared.
    pub(crate) fn bare(&mut self, name: impl Into<String>, mut sample: impl FnMut() -> Sample<N> + 'a) {
        self.function(name, &mut sample);
        if !is_test() {
            self.bare = Some(Box::new(sample));
        }
    }

    /// Measures a variant, unless the filter excludes it. Expensive setup should therefore happen lazily in the first
    /// sample.
    pub(crate) fn function(&mut self, name: impl Into<String>, mut sample: impl FnMut() -> Sample<N>) {
        let (name, mut samples) = (name.into(), Vec::new());
        let mut both = || {
            let measured = sample();
            [measured, self.bare.as_mut().map_or(measured, |bare| bare())]
        };
        self.group.bench_function(&name, |bencher| {
            if samples.is_empty() && !is_test() {
                both(); // or criterion would count the lazy setup
            }
            bencher.iter_custom(|count| {
                let before = samples.len();
                samples.extend((0..count).map(|_| both()));
                samples[before..].iter().map(|[sample, _]| sample.0).sum()
            });
        });
        if !samples.is_empty() {
            self.rows.push(Row { name, samples });
        }
    }

    /// Ends the group, and prints the table. Returns whether anything was measured.
    pub(crate) fn finish(self) -> bool {
        self.group.finish();
        let (amount, unit) = match self.work {
            Throughput::Bytes(bytes) | Throughput::BytesDecimal(bytes) => (bytes, "B/s"),
            Throughput::Elements(elements) => (elements, "/s"),
            _ => unreachable!("benchmarks count only bytes or elements"),
        };
        let rate = |sample: &Sample<N>| amount as f64 / sample.0.as_secs_f64();
        let head: String = self.columns.iter().map(|column| format!("{column:>13}  ratio")).collect();
        let mut table = format!("{:<36}{:>10}  ratio{:>10}{head}\n", self.name, "median", "best");
        for row in &self.rows {
            let [median, ratio] = row.medians(rate);
            let best = row.samples.iter().map(|[sample, _]| rate(sample)).fold(0.0, f64::max);
            let (median, best) = (short(median, unit), short(best, unit));
            table += &format!("  {:<34}{median:>10}{ratio:>7.2}{best:>10}", row.name);
            for column in 0..N {
                let [median, ratio] = row.medians(|sample| sample.1[column]);
                table += &format!("{:>13}{ratio:>7.2}", short(median, ""));
            }
            table.push('\n');
        }
        if !self.rows.is_empty() && !is_test() {
            println!("{table}");
        }
        !self.rows.is_empty()
    }
}

impl<const N: usize> Row<N> {
    /// Returns the median of a metric, and the median of its ratios to the baseline.
    fn medians(&self, number: impl Fn(&Sample<N>) -> f64) -> [f64; 2] {
        let numbers = self.samples.iter().map(|[sample, _]| number(sample));
        [median(numbers), median(self.samples.iter().map(|[sample, bare]| number(sample) / number(bare)))]
    }
}

/// Formats a number with three significant digits, and with an SI prefix if it has a unit.
fn short(number: f64, unit: &str) -> String {
    let (number, prefix) = match number {
        _ if unit.is_empty() => (number, ""),
        1e9.. => (number / 1e9, "G"),
        1e6.. => (number / 1e6, "M"),
        1e3.. => (number / 1e3, "k"),
        _ => (number, ""),
    };
    let digits = match number {
        ..1.0 => 3,
        ..10.0 => 2,
        ..100.0 => 1,
        _ => 0,
    };
    format!("{number:.digits$} {prefix}{unit}").trim_end().to_owned()
}

pub(crate) fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut numbers: Vec<_> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}

/// Returns p50 and p99 in µs.
pub(crate) fn percentiles(mut latencies: Vec<Duration>) -> [f64; 2] {
    latencies.sort_unstable();
    [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e6)
}

pub(crate) fn time(work: impl FnOnce()) -> Duration {
    let started = Instant::now();
    work();
    started.elapsed()
}

/// Runs `work` `count` times. Returns the total time, and p50 and p99 of a single run.
pub(crate) fn latencies(count: usize, mut work: impl FnMut()) -> Sample<2> {
    let started = Instant::now();
    let latencies = (0..count).map(|_| time(&mut work)).collect();
    (started.elapsed(), percentiles(latencies))
}

/// Returns the resident anonymous memory of this process in bytes, which excludes mapped files.
pub(crate) fn resident() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").trim().parse::<u64>().unwrap() * 1024
}

/// A xorshift64 generator with a fixed seed, so that every run uses the same numbers.
pub(crate) struct Random(u64);

impl Default for Random {
    fn default() -> Self {
        Random(0x9e37_79b9_7f4a_7c15)
    }
}

impl Random {
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % end
    }
}
