//! The exhaustive search, which fails each disk operation of each workload in each possible way.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use thalweg::ErrorKind;
use thalweg::simulation::{Fault, OperationKind, SimulatedDisk, SyncPoint};

use super::case::{CaseOutcome, EIO, EMFILE, ENOSPC, ERRNOS, FaultCase};
use super::known_defects::{self, KNOWN_DEFECTS};
use super::scripts::{SCRIPTS, Script};
use super::session::FaultSession;
use super::watchdog::Watchdog;
use crate::search_size::search_size;

const WORKERS: usize = 2;

const KINDS: [OperationKind; 14] = [
    OperationKind::Write,
    OperationKind::Sync,
    OperationKind::SyncDir,
    OperationKind::Create,
    OperationKind::Open,
    OperationKind::Rename,
    OperationKind::Remove,
    OperationKind::HardLink,
    OperationKind::SetLen,
    OperationKind::Reserve,
    OperationKind::CreateDir,
    OperationKind::List,
    OperationKind::Read,
    OperationKind::DropCache,
];

/// The size of a workload: its disk operations of each kind, its modifying operations in total, and its steps.
pub(crate) struct WorkloadSize {
    kinds: Vec<(OperationKind, usize)>,
    changes: usize,
    steps: usize,
}

/// A countdown that is larger than any workload's number of operations.
const UNREACHABLE_COUNTDOWN: usize = 1 << 40;

/// Counts a workload's operations by arming faults that never trigger, and reading how far their countdowns have
/// advanced.
pub(crate) fn measure(script: &'static Script) -> WorkloadSize {
    let dir = crate::temp_dir();
    let case = FaultCase { after: UNREACHABLE_COUNTDOWN, ..FaultCase::new(script) };
    let disk = SimulatedDisk::new();
    let mut session = FaultSession::new(disk.clone(), &dir.path().join("data"), &case);
    session.on_arm = KINDS.iter().map(|kind| Fault::of(*kind).after(UNREACHABLE_COUNTDOWN)).collect();
    (script.run)(&mut session);
    assert!(
        session.errors.is_empty() && session.violations.is_empty(),
        "{:?} {:?}",
        session.errors,
        session.violations
    );
    let steps = session.steps;
    // The `Debug` output is the only way to read a fault's countdown.
    let text = format!("{disk:?}");
    let faults = &text[text.rfind("faults: PendingFaults(").unwrap()..];
    let mut left = faults.split("after: ").skip(1).map(|rest| {
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        UNREACHABLE_COUNTDOWN - digits.parse::<usize>().unwrap()
    });
    let changes = left.next().unwrap();
    WorkloadSize { kinds: KINDS.into_iter().zip(left).collect(), changes, steps }
}

/// Returns all fault cases for a workload.
pub(crate) fn all_cases(script: &'static Script, size: &WorkloadSize) -> Vec<FaultCase> {
    let case = FaultCase::new(script);
    let mut cases = Vec::new();
    for (kind, count) in &size.kinds {
        for after in 0..*count {
            let case = FaultCase { kind: Some(*kind), after, ..case };
            let errnos = ERRNOS.into_iter().filter(|errno| *kind != OperationKind::Sync || *errno != EMFILE);
            cases.extend(errnos.map(|errno| FaultCase { errno, ..case })); // a sync opens no file, so EMFILE is skipped for it
            if *kind == OperationKind::Write {
                let short = |written| [EIO, ENOSPC].map(|errno| FaultCase { written: Some(written), errno, ..case });
                cases.extend(SHORT_WRITE_LENGTHS.into_iter().flat_map(short));
            }
        }
    }
    let for_ever = |after| [EIO, ENOSPC].map(|errno| FaultCase { after, errno, is_permanent: true, ..case });
    cases.extend((0..size.changes).flat_map(for_ever));
    cases.extend((0..size.steps).map(|step| FaultCase { full_at: Some(step), ..case }));
    cases
}

/// Returns a sample of the cases: one per operation, plus some short writes and permanent failures. The error code and
/// the kind of crash rotate from case to case.
pub(crate) fn sampled_cases(script: &'static Script, size: &WorkloadSize) -> Vec<FaultCase> {
    let all = all_cases(script, size);
    let has_rotating_errno = |case: &FaultCase| (case.errno == EIO) == (case.after / 8).is_multiple_of(2);
    let is_even = |case: &FaultCase| case.after.is_multiple_of(2);
    let is_chosen = |case: &FaultCase| {
        let kind = KINDS.into_iter().position(|kind| case.kind == Some(kind)).unwrap_or(0);
        match case.written {
            _ if case.full_at.is_some() => true,
            Some(written) => {
                SHORT_WRITE_LENGTHS[case.after / 2 % SHORT_WRITE_LENGTHS.len()] == written
                    && is_even(case)
                    && has_rotating_errno(case)
            }
            None if case.is_permanent => {
                case.after.is_multiple_of(8) && case.errno == [EIO, ENOSPC][case.after / 8 % 2]
            }
            None => match ERRNOS[(case.after + kind) % ERRNOS.len()] {
                EMFILE if case.kind == Some(OperationKind::Sync) => case.errno == EIO,
                errno => case.errno == errno,
            },
        }
    };
    let chosen = all.into_iter().filter(is_chosen).enumerate();
    chosen.map(|(number, case)| FaultCase { end: Some(number), ..case }).collect()
}

/// The byte counts of the short writes to inject, in addition to the default of half the buffer.
const SHORT_WRITE_LENGTHS: [usize; 4] = [0, 1, 61, usize::MAX];

/// Cases with their results.
pub(crate) type CaseResults = Vec<(FaultCase, Result<CaseOutcome, String>)>;

/// Runs the cases in parallel, and stops early after `failures_max` failures.
pub(crate) fn run(cases: Vec<FaultCase>, failures_max: usize) -> CaseResults {
    let (watchdog, next, failures) = (Watchdog::new(WORKERS), AtomicUsize::new(0), AtomicUsize::new(0));
    let outcomes = Mutex::new(Vec::with_capacity(cases.len()));
    thread::scope(|scope| {
        for worker in 0..WORKERS {
            let (watchdog, next, failures, outcomes, cases) = (&watchdog, &next, &failures, &outcomes, &cases);
            scope.spawn(move || {
                while failures.load(Ordering::Relaxed) < failures_max
                    && let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    let outcome = watchdog.watch(worker, case.to_string(), || case.run());
                    failures.fetch_add(usize::from(outcome.is_err()), Ordering::Relaxed);
                    outcomes.lock().unwrap().push((*case, outcome));
                }
            });
        }
    });
    outcomes.into_inner().unwrap()
}

/// Returns a short label for a case's result, based on the first error that the application saw.
fn result_label(case: &FaultCase, outcome: &Result<CaseOutcome, String>) -> &'static str {
    match outcome {
        Err(failures) if known_defects::find(case, failures).is_some() => "known",
        Err(_) => "WRONG",
        Ok(outcome) => match outcome.errors.first().map(|error| error.kind()) {
            None => "no error",
            Some(ErrorKind::StorageFull) => "StorageFull",
            Some(ErrorKind::Io { .. }) => "Io",
            Some(ErrorKind::Storage { .. }) => "Storage",
            Some(_) => "other",
        },
    }
}

fn print_table(script: &Script, size: &WorkloadSize, outcomes: &CaseResults) {
    let mut rows: BTreeMap<String, BTreeMap<&str, usize>> = BTreeMap::new();
    for (case, outcome) in outcomes.iter().filter(|(case, _)| case.script.name == script.name) {
        let row = match case.kind {
            _ if case.full_at.is_some() => "full from a step".to_owned(),
            None => "permanent failure".to_owned(),
            Some(kind) => format!("{kind:?}"),
        };
        *rows.entry(row).or_default().entry(result_label(case, outcome)).or_default() += 1;
    }
    let counts = size.kinds.iter().map(|(kind, count)| (format!("{kind:?}"), *count));
    let counts =
        counts.chain([("permanent failure".to_owned(), size.changes), ("full from a step".to_owned(), size.steps)]);
    for (row, count) in counts.filter(|(_, count)| *count > 0) {
        let labels = rows.remove(&row).unwrap_or_default();
        let sum: usize = labels.values().sum();
        let labels: Vec<_> = labels.iter().map(|(label, count)| format!("{count} {label}")).collect();
        println!("{:24} {row:20} n {count:4}, {sum:5} cases: {}", script.name, labels.join(", "));
    }
}

#[test]
fn acknowledged_writes_survive_any_failed_disk_operation() {
    let is_all = std::env::var(super::CAMPAIGN).is_ok_and(|campaign| campaign == "all");
    let cases = if is_all { all_cases } else { sampled_cases };
    let only = std::env::var(super::ONLY).unwrap_or_default();
    #[expect(clippy::disallowed_methods, reason = "measures the test's own duration, not engine time")]
    let began = Instant::now();
    let (mut sum, mut failures, mut found) = (0, Vec::new(), vec![Vec::new(); KNOWN_DEFECTS.len()]);
    for script in SCRIPTS {
        let size = measure(script);
        let mut cases = cases(script, &size);
        cases.retain(|case| case.to_string().contains(&only));
        if std::env::var(super::LONG).unwrap_or_default().is_empty() && only.is_empty() && !is_all {
            cases = cases.into_iter().step_by(search_size(73, 5)).collect();
        }
        let outcomes = run(cases, usize::MAX);
        print_table(script, &size, &outcomes);
        sum += outcomes.len();
        for (case, outcome) in outcomes {
            let Err(text) = outcome else { continue };
            match known_defects::find(&case, &text) {
                Some(number) => found[number].push(text),
                None => failures.push(text),
            }
        }
    }
    for (known, found) in KNOWN_DEFECTS.iter().zip(&found) {
        println!("known: {}: {} cases: {}", known.description, found.len(), found.first().map_or("", |text| text));
        if is_all && only.is_empty() && found.is_empty() {
            failures
                .push(format!("this known defect no longer occurs, so remove it from the list: {}", known.description));
        }
    }
    println!("{sum} cases in {:.1} s", began.elapsed().as_secs_f64());
    assert!(failures.is_empty(), "{} cases failed: {failures:#?}", failures.len());
}

/// A negative control: the checks must detect the data loss when a sync is disabled.
#[test]
fn negative_control_omitting_an_fsync_is_detected() {
    let missed = [
        (SyncPoint::Commit, "send"),
        (SyncPoint::RecoveredSegment, "open after a kill"),
        (SyncPoint::TopicFileName, "administer"),
    ];
    for (point, name) in missed {
        if point == SyncPoint::RecoveredSegment && cfg!(any(not(unix), thalweg_portable)) {
            continue; // without memory maps, the file is synced again before its handle is closed
        }
        let script = SCRIPTS.iter().find(|script| script.name == name).unwrap();
        let size = measure(script);
        let without_sync = |case| FaultCase { skipped_sync: Some(point), ..case };
        let cases = sampled_cases(script, &size).into_iter().take(40).map(without_sync).collect();
        let outcomes = run(cases, search_size(5, usize::MAX));
        let failures = outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err());
        let failures: Option<&String> = failures.into_iter().find(|failures| failures.contains("survive"));
        println!("{point}: {} cases, {}", outcomes.len(), failures.map_or("nothing", |failures| failures));
        assert!(failures.is_some(), "omitting the sync {point} was not detected");
    }
}
