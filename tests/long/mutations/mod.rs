//! Mutation tests: each file of a data directory is corrupted in many ways, one mutation at a time. The engine must
//! never panic, hang, return a wrong record, or lose one silently. With `on.corruption=fail`, it must leave damaged
//! files unchanged.
//!
//! By default a sample of the mutations is run, and a larger one with `THALWEG_FULL`. `THALWEG_MUTATIONS=all` runs all
//! of them, which is slow, and prints the outcome counts.

mod campaign;
mod clients;
mod content;
mod files;
mod inspect;
mod mutation;

use std::process::Command;

use crate::search_size::search_size;
use campaign::{OutcomeTable, run};
use inspect::Outcome;
use mutation::{Coverage, is_root};
use thalweg::OnCorruption;

/// Is set in the child process that runs the search.
const CHILD: &str = "THALWEG_CHILD_CASE";

/// Runs the search in a child process, because it fails on a panic in any thread, and other searches panic on purpose.
///
/// Defends D6.
#[test]
fn corrupting_any_file_never_yields_a_wrong_record() {
    const NAME: &str = "mutations::corrupting_any_file_never_yields_a_wrong_record";
    if std::env::var_os(CHILD).is_some() {
        return search();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", NAME, "--nocapture"]).env(CHILD, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the search has failed: {}", output.status);
    assert!(printed.contains(" 1 passed"), "the child has no test {NAME}");
}

fn search() {
    let all = std::env::var("THALWEG_MUTATIONS").is_ok_and(|value| value == "all");
    if is_root() {
        println!("skipped the permission mutations, because this user can read every file");
    }
    let (mut sum, mut failures) = (OutcomeTable::default(), Vec::new());
    for (number, content) in content::engine_directories().into_iter().chain([content::kafka_directory()]).enumerate() {
        let title = format!("{}, on.corruption={:?}", content.name, content.on_corruption);
        let coverage = match content.on_corruption {
            _ if !all => Coverage::Sampled(search_size(5, 45)),
            OnCorruption::Fail => Coverage::Full,
            _ => Coverage::Bytes,
        };
        let (table, failed) = run(content, coverage, number);
        if all {
            table.print(&title);
            println!("{} failures: {:#?}", failed.len(), failed.iter().take(10).collect::<Vec<_>>());
        }
        failures.extend(failed);
        sum.add(table);
    }
    sum.print("all directories");
    assert!(failures.is_empty(), "{} failures: {:#?}", failures.len(), failures.iter().take(20).collect::<Vec<_>>());
    let outcomes =
        [Outcome::Truncated, Outcome::Harmless, Outcome::Damaged, Outcome::OpenFailed, Outcome::FoundByReading];
    // The last three outcomes are so rare that the sample may miss them.
    for outcome in outcomes.into_iter().take(search_size(2, 5)) {
        assert!(
            sum.count(outcome) > search_size(0, 5),
            "outcome {outcome:?} is too rare: the mutations do not exercise it"
        );
    }
}
