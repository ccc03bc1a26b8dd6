//! Checks of the manual's page on durability guarantees ("promises"): its table of tests matches the tests' `Defends`
//! comments, and its table of syncs matches `SyncPoint`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use thalweg::simulation::SyncPoint;

const MANUAL: &str = include_str!("../../src/manual/promises.md");

/// Tests in these folders cover so many promises that they need no `Defends` comment.
const EXEMPT_FOLDERS: &[&str] = &["tests/long/power_cut/", "tests/long/simulation/", "src/sys/simulated/"];

/// The promises that each test defends, keyed by `path::function`.
type PromisesByTest = BTreeMap<String, BTreeSet<String>>;

#[test]
fn table_of_fsyncs_in_manual_matches_sync_points_in_code() {
    let rows = table(MANUAL, "Every sync");
    let found = rows.iter().map(|row| (row[0].trim_matches('`').to_owned(), row[1].clone()));
    let engine = SyncPoint::ALL.iter().map(|point| (point.to_string(), point.reason().to_owned()));
    for (row, (found, engine)) in found.clone().zip(engine.clone()).enumerate() {
        assert_eq!(found, engine, "row {row} of the manual differs from SyncPoint");
    }
    assert_eq!(found.count(), engine.count());
}

#[test]
fn every_documented_guarantee_is_linked_to_its_tests() {
    let wrong = find_inconsistencies(MANUAL, &sources());
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn simulation_accounts_for_every_promise_and_limit() {
    let readme = include_str!("../long/simulation/README.md");
    let listed = |heading| -> BTreeSet<String> {
        let rows = table(readme, heading);
        rows.iter().flat_map(|row| row[0].split(", ")).map(str::to_owned).collect()
    };
    assert_eq!(listed("Promises"), section(MANUAL, "The promises").filter_map(promise).collect());

    let settings = include_str!("../../src/manual/settings.md");
    let sections = ["Topics", "Brokers", "Producers", "Consumers", "Share consumers and queues"];
    let rows: Vec<_> = sections.iter().flat_map(|heading| table(settings, heading)).collect();
    let is_number = |default: &str| default == "max" || default.starts_with(|c: char| c.is_ascii_digit() || c == '-');
    let limits = rows.iter().filter(|row| is_number(&row[1]) && !row[0].ends_with(".level`"));
    let (listed, limits) = (listed("Limits"), limits.map(|row| row[0].clone()).collect::<BTreeSet<_>>());
    assert!(50 < limits.len(), "the page of settings has another format");
    assert_eq!(Vec::from_iter(limits.difference(&listed)), [""; 0], "the simulation's README must list these");
    let unknown = listed.iter().filter(|key| rows.iter().all(|row| row[0] != **key));
    assert_eq!(Vec::from_iter(unknown), [""; 0], "these settings do not exist");
}

#[test]
fn documented_guarantee_checker_detects_each_kind_of_inconsistency() {
    let manual = |promise: &str, row: &str| {
        format!("## The promises\n- **D1** It keeps.\n{promise}## Tests that defend them\n|p|t|\n|---|---|\n{row}")
    };
    let source = |text: &str| BTreeMap::from([("tests/a.rs".to_owned(), text.to_owned())]);
    let good = "/// It does.\n///\n/// Defends D1.\n#[test]\nfn it_keeps() {\n";
    let row = "| D1 | `tests/a.rs::it_keeps` |\n";
    assert_eq!(find_inconsistencies(&manual("", row), &source(good)), Vec::<String>::new());
    for (manual, text) in [
        (manual("", ""), ""),                               // no row
        (manual("- **D2** And more.\n", row), good),        // no row for one promise
        (manual("- **D3** And more.\n", row), good),        // a number is skipped
        (manual("", "| D1 | |\n"), ""),                     // no test in the row
        (manual("", row), ""),                              // no such test
        (manual("", row), &good.replace("keeps", "holds")), // the test has another name
        (manual("", row), &good.replace("#[test]\n", "")),  // the function is not a test
        (manual("", row), &good.replace("D1", "D11")),      // the test defends another promise
        (manual("", row), &good.replace("Defends D1.", "")),
        (manual("", row), &format!("{good}}}\n\n/// Defends D1.\n#[test]\nfn unknown() {{\n")), // not in the table
        (manual("", &format!("{row}| D2 | `tests/a.rs::it_keeps` |\n")), good), // a row without a promise
    ] {
        assert!(!find_inconsistencies(&manual, &source(text)).is_empty(), "{manual}\n{text}");
    }
}

/// Returns the inconsistencies between the promises, the manual's table of tests, and the tests' `Defends` comments.
fn find_inconsistencies(manual: &str, sources: &BTreeMap<String, String>) -> Vec<String> {
    let mut wrong = Vec::new();
    let promises: Vec<_> = section(manual, "The promises").filter_map(promise).collect();
    let expected: Vec<_> = (1..=promises.len()).map(|number| format!("D{number}")).collect();
    if promises != expected || promises.is_empty() {
        wrong.push(format!("the promises are {promises:?}"));
    }
    let rows = table(manual, "Tests that defend them");
    let tested: Vec<_> = rows.iter().map(|row| row[0].clone()).collect();
    if tested != promises {
        wrong.push(format!("the table of tests has rows for {tested:?}"));
    }
    let mut table = PromisesByTest::new();
    for row in &rows {
        let tests: Vec<_> = row[1].split('`').skip(1).step_by(2).collect();
        if tests.is_empty() {
            wrong.push(format!("{} has no test", row[0]));
        }
        for test in tests {
            table.entry(test.to_owned()).or_default().insert(row[0].clone());
        }
    }
    let declared: PromisesByTest = sources.iter().flat_map(|(path, text)| tests_in(path, text)).collect();
    for (test, promises) in &table {
        let is_exempt = EXEMPT_FOLDERS.iter().any(|folder| test.starts_with(folder));
        match declared.get(test) {
            None => wrong.push(format!("there is no test {test}")),
            Some(declared) if declared != promises && !is_exempt => {
                wrong.push(format!("{test} declares {declared:?}, but the table lists {promises:?}"));
            }
            Some(_) => {}
        }
    }
    let is_unknown =
        |(test, declared): &(&String, &BTreeSet<String>)| !declared.is_empty() && !table.contains_key(*test);
    wrong.extend(
        declared
            .iter()
            .filter(is_unknown)
            .map(|(test, declared)| format!("the table lacks {test}, which declares {declared:?}")),
    );
    wrong
}

/// Returns the identifier, such as `D7`, if `line` defines a promise.
fn promise(line: &str) -> Option<String> {
    line.strip_prefix("- **").and_then(|line| line.split_once("**")).map(|(number, _)| number.to_owned())
}

/// Returns the lines of the section under `heading`.
fn section<'a>(manual: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    let after = manual.lines().skip_while(move |line| line.strip_prefix("## ") != Some(heading)).skip(1);
    after.take_while(|line| !line.starts_with("## "))
}

/// Returns the cells of the only table under `heading`, without its header.
fn table(manual: &str, heading: &str) -> Vec<Vec<String>> {
    let cells = |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    section(manual, heading).filter(|line| line.starts_with('|')).skip(2).map(cells).collect()
}

/// Returns the tests in a source file, each with the promises in its `Defends` comment.
fn tests_in(path: &str, text: &str) -> Vec<(String, BTreeSet<String>)> {
    let lines: Vec<_> = text.lines().map(str::trim).collect();
    let name = |line: &str| line.strip_prefix("fn ")?.split_once('(').map(|(name, _)| name.to_owned());
    let mut tests = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(name) = name(line) else { continue };
        let belongs = |line: &&&str| line.starts_with("//") || line.starts_with("#[");
        let above: Vec<_> = lines[..at].iter().rev().take_while(belongs).copied().collect();
        if above.contains(&"#[test]") {
            let declared =
                above.iter().filter_map(|line| line.split_once("Defends ")).flat_map(|(_, list)| numbers(list));
            tests.push((format!("{path}::{name}"), declared.collect()));
        }
    }
    tests
}

/// Parses the identifiers in a list such as `D1, D5 and D10.`
fn numbers(list: &str) -> impl Iterator<Item = String> {
    let words = list.split(|c: char| !c.is_alphanumeric()).filter(|word| word.starts_with('D'));
    words.filter(|word| word[1..].parse::<u32>().is_ok()).map(str::to_owned)
}

/// Returns the Rust sources in `src` and `tests`, by path.
fn sources() -> BTreeMap<String, String> {
    fn collect(root: &Path, dir: PathBuf, found: &mut BTreeMap<String, String>) {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                collect(root, path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().replace('\\', "/");
                found.insert(name, fs::read_to_string(&path).unwrap());
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = BTreeMap::new();
    for folder in ["src", "tests", "cli/tests"] {
        collect(root, root.join(folder), &mut found);
    }
    found
}
