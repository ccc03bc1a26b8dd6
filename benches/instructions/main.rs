//! Instruction counts of the hot paths, measured with valgrind's `callgrind`.
//!
//! ```text
//! cargo bench -p thalweg-instructions               # fails if a count has grown by more than 5 %
//! cargo bench -p thalweg-instructions -- --renew    # stores the counts that later runs are compared with
//! cargo bench -p thalweg-instructions -- poll       # runs the paths whose names contain "poll"
//! ```
//!
//! The counts do not depend on machine load, so they reveal changes that are too small for a clock. They exclude the
//! kernel, memory stalls and other threads, so use the other benchmarks to show that something has become faster.
//!
//! Each path runs in its own process. `callgrind` counts only inside [`counted`], which excludes opening and warm-up.
//! It emulates the same processor on every machine, so the same checksum and copy routines are chosen. A different
//! compiler generates different instructions, so with one the counts are printed but never fail the run.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

mod paths;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use paths::{BenchBroker, HotPath, Operation, PATHS};

/// The maximum allowed ratio of a path's instruction count to its stored count.
const LIMIT: f64 = 1.05;

/// The number of times that a path is measured for the table.
const RENEWAL_RUNS: usize = 5;

/// The file with the stored counts, relative to the package's root. The gate's build has assertions and the seeded scheduler, and
/// so its own counts.
const TABLE: &str = if cfg!(debug_assertions) { "counts-gate.txt" } else { "counts.txt" };

/// Stops glibc's allocator from merging and splitting small chunks. That work depends on neighbouring allocations, and
/// so for example on the length of the directory's name, which made counts vary by 6 %.
const ALLOCATOR: &str = "glibc.malloc.mxfast=0:glibc.malloc.tcache_count=60000";

const RENEW: &str = if cfg!(debug_assertions) {
    "THALWEG_RENEW=1 .ci/run instructions"
} else {
    "cargo bench -p thalweg-instructions -- --renew"
};

/// Instructions per operation, by path name.
type Counts = BTreeMap<String, f64>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, name] = &arguments[..]
        && flag == "--run"
    {
        run(PATHS.iter().find(|path| path.name == name).unwrap());
        return ExitCode::SUCCESS;
    }
    if arguments.iter().any(|argument| argument == "--test") {
        PATHS.iter().for_each(run); // like criterion: run everything once without measuring
        return ExitCode::SUCCESS;
    }
    let words: Vec<_> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    let is_selected = |path: &&HotPath| words.is_empty() || words.iter().any(|word| path.name.contains(word.as_str()));
    let is_renewed = arguments.iter().any(|argument| argument == "--renew");
    let (counted_by, before) = read_table();
    // Timing decides how often `send` reads the clock and how many batches share a write, so the table stores the worst run.
    let runs = if is_renewed { RENEWAL_RUNS } else { 1 };
    let measure = |path: &HotPath| (0..runs).map(|_| count(path)).fold(0.0, f64::max);
    let counts: Counts = PATHS.iter().filter(is_selected).map(|path| (path.name.to_owned(), measure(path))).collect();
    if is_renewed {
        write_table(before.into_iter().chain(counts).collect());
        return ExitCode::SUCCESS;
    }
    let has_grown = compare(&before, &counts);
    if counted_by != this_machine() {
        println!(
            "skip: {TABLE} was measured with {counted_by}, and this is {}; to update it, run: {RENEW}",
            this_machine()
        );
        return ExitCode::SUCCESS;
    }
    if has_grown { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs a path under `callgrind`, and returns its instructions per operation.
fn count(path: &HotPath) -> f64 {
    let profile = profile(path.name);
    let output = Command::new("valgrind")
        .env("GLIBC_TUNABLES", ALLOCATOR)
        .args(["--tool=callgrind", "--toggle-collect=*instructions*counted*", "--dump-instr=no"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--run", path.name])
        .output()
        .expect("cannot run valgrind: install it");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", path.name);
    let instructions: f64 =
        stderr.rsplit("Collected : ").next().unwrap().split_whitespace().next().unwrap().parse().unwrap();
    let operations: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    instructions / operations
}

/// Returns the path of the `callgrind` profile for a hot path.
fn profile(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.callgrind"))
}

/// Runs a path in the child process under `callgrind`, and prints the number of counted operations.
fn run(path: &HotPath) {
    // TMPDIR is ignored, because the instruction counts of commits differed by up to 1.4 % between directories.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let store = BenchBroker::open(dir.path());
    let mut operation = (path.prepare)(&store);
    repeat(&mut operation, path.operations);
    println!("{}", counted(&mut operation, path.operations));
}

/// Runs the measured operations. `callgrind` finds this function by name and counts only inside it.
#[inline(never)]
fn counted(operation: &mut Operation<'_>, operations: usize) -> usize {
    repeat(operation, operations)
}

#[inline(always)]
fn repeat(operation: &mut Operation<'_>, operations: usize) -> usize {
    let mut done = 0;
    while done < operations {
        done += operation();
    }
    done
}

/// Prints the stored and the new count of each path. Returns whether any has grown beyond the limit.
fn compare(before: &Counts, counts: &Counts) -> bool {
    println!("{:<24}{:>8}{:>8}", "instructions", "before", "now");
    let (mut has_grown, mut has_shrunk) = (false, false);
    for (name, now) in counts {
        let old = before.get(name).copied().unwrap_or(0.0);
        println!("{name:<24}{old:>8.0}{now:>8.0}{:>+8.1} %", (now / old - 1.0) * 100.0);
        if *now > old * LIMIT {
            println!("  exceeds the limit; inspect it with: callgrind_annotate {}", profile(name).display());
            has_grown = true;
        }
        has_shrunk |= now * LIMIT < old;
    }
    if has_grown {
        println!("If the increase is intended, run: {RENEW}");
    } else if has_shrunk {
        println!("To store the lower counts, run: {RENEW}");
    }
    has_grown
}

/// Returns the description of the machine that measured the stored counts, and the counts.
fn read_table() -> (String, Counts) {
    let text = fs::read_to_string(TABLE).unwrap_or_default();
    let counted_by = text.lines().find_map(|line| line.strip_prefix("# by ")).unwrap_or("nobody").to_owned();
    let lines = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    (counted_by, lines.map(|(name, count)| (name.to_owned(), count.trim().parse().unwrap())).collect())
}

fn write_table(mut counts: Counts) {
    counts.retain(|name, _| PATHS.iter().any(|path| path.name == name));
    let lines: String = counts.iter().map(|(name, count)| format!("{name:<24}{count:>8.0}\n")).collect();
    fs::write(TABLE, format!("# Instructions an operation: {RENEW}\n# by {}\n{lines}", this_machine())).unwrap();
    print!("{lines}");
}

/// Describes what the counts depend on besides the code: the compiler, the architecture and the kernel's clock source.
fn this_machine() -> String {
    let compiler = Command::new("rustc").arg("--version").output().unwrap().stdout;
    let clock =
        fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource").unwrap_or_default();
    format!("{}, {}, clock {}", String::from_utf8_lossy(&compiler).trim(), std::env::consts::ARCH, clock.trim())
}
