//! How many instructions the hot paths take, by valgrind's `callgrind`.
//!
//! ```text
//! cargo bench -p thalweg-instructions               # fails where one has grown by more than 5 %
//! cargo bench -p thalweg-instructions -- --renew    # writes the counts that the next runs are compared with
//! cargo bench -p thalweg-instructions -- poll       # those with this in their names
//! ```
//!
//! What else the machine does changes no count, so that small steps are seen that a clock cannot see. But the kernel's part,
//! waiting for memory and what other threads do are not counted: the other benchmarks say whether something has become faster.
//!
//! A process runs each path, and `callgrind` counts inside of [`counted`] alone, without opening and warm-up. It shows every
//! processor as the same one, so that the same routines for checksums and copies are chosen. Another compiler makes other
//! instructions: there the counts are shown, and none fails.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should say so")]
#![expect(clippy::print_stdout, reason = "the result of the benchmark")]

mod paths;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use paths::{HotPath, PATHS, Store, Turn};

/// A path may take so many times as many instructions as the table says.
const LIMIT: f64 = 1.05;

/// The table, from the package's root.
const TABLE: &str = "counts.txt";

/// Has the allocator keep small pieces apart for good. Joining and splitting them depends on what lies beside them, as on the
/// length of the directory's name, which made counts differ by 6 %.
const ALLOCATOR: &str = "glibc.malloc.mxfast=0:glibc.malloc.tcache_count=60000";

const RENEW: &str = "cargo bench -p thalweg-instructions -- --renew";

/// Names of paths and their instructions an operation.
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
        PATHS.iter().for_each(run); // as criterion does in the other benches: everything once, and nothing is measured
        return ExitCode::SUCCESS;
    }
    let words: Vec<_> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    let is_wanted = |path: &&HotPath| words.is_empty() || words.iter().any(|word| path.name.contains(word.as_str()));
    let is_renewed = arguments.iter().any(|argument| argument == "--renew");
    // How often `send` looks at the clock depends on how fast this goes: the table has the most.
    let runs = if is_renewed { 5 } else { 1 };
    let most = |path| (0..runs).map(|_| count(path)).fold(0.0, f64::max);
    let counts: Counts = PATHS.iter().filter(is_wanted).map(|path| (path.name.to_owned(), most(path))).collect();
    let (counted_by, before) = read_table();
    if is_renewed {
        write_table(before.into_iter().chain(counts).collect());
        return ExitCode::SUCCESS;
    }
    let has_grown = compare(&before, &counts);
    if counted_by != this_machine() {
        println!("skip: {TABLE} is by {counted_by}, and this is {}: {RENEW}", this_machine());
        return ExitCode::SUCCESS;
    }
    if has_grown { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Has a path run under `callgrind`.
fn count(path: &HotPath) -> f64 {
    let profile = profile(path.name);
    let output = Command::new("valgrind")
        .env("GLIBC_TUNABLES", ALLOCATOR)
        .args(["--tool=callgrind", "--toggle-collect=*instructions*counted*", "--dump-instr=no"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--run", path.name])
        .output()
        .expect("valgrind has to be installed");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {said}", path.name);
    let instructions: f64 =
        said.rsplit("Collected : ").next().unwrap().split_whitespace().next().unwrap().parse().unwrap();
    let operations: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    instructions / operations
}

/// Where the profile of a path goes.
fn profile(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.callgrind"))
}

/// What runs under `callgrind`: prints how many operations were counted.
fn run(path: &HotPath) {
    // Whatever TMPDIR says: counts of commits in three directories were up to 1.4 % apart.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let store = Store::open(dir.path());
    let mut turn = (path.prepare)(&store);
    repeat(&mut turn, path.operations);
    println!("{}", counted(&mut turn, path.operations));
}

/// `callgrind` counts from the entry to the end, by the name of this function.
#[inline(never)]
fn counted(turn: &mut Turn<'_>, operations: usize) -> usize {
    repeat(turn, operations)
}

#[inline(always)]
fn repeat(turn: &mut Turn<'_>, operations: usize) -> usize {
    let mut done = 0;
    while done < operations {
        done += turn();
    }
    done
}

/// Prints both counts of each path, and returns whether one has grown too much.
fn compare(before: &Counts, counts: &Counts) -> bool {
    println!("{:<24}{:>8}{:>8}", "instructions", "before", "now");
    let (mut has_grown, mut has_shrunk) = (false, false);
    for (name, now) in counts {
        let old = before.get(name).copied().unwrap_or(0.0);
        println!("{name:<24}{old:>8.0}{now:>8.0}{:>+8.1} %", (now / old - 1.0) * 100.0);
        if *now > old * LIMIT {
            println!("  has grown too much: callgrind_annotate {}", profile(name).display());
            has_grown = true;
        }
        has_shrunk |= now * LIMIT < old;
    }
    if has_grown {
        println!("If it has to be so: {RENEW}");
    } else if has_shrunk {
        println!("So that it stays as good: {RENEW}");
    }
    has_grown
}

/// What the counts are by, and they.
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

/// What the counts depend on besides the code: the compiler, and the clock that the engine looks at.
fn this_machine() -> String {
    let compiler = Command::new("rustc").arg("--version").output().unwrap().stdout;
    let clock =
        fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource").unwrap_or_default();
    format!("{}, {}, clock {}", String::from_utf8_lossy(&compiler).trim(), std::env::consts::ARCH, clock.trim())
}
