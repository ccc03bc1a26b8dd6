//! The manual promises that `tests/released` checks each release.

use std::path::Path;

/// The checks of the first release are at the top of `tests/released`, instead of in a module.
const FIRST_RELEASE: &str = "ddf2e0a";

#[test]
fn every_release_in_the_manual_has_checks_and_data() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path| std::fs::read_to_string(root.join(path)).unwrap();
    let manual = read("src/manual/upgrades.md");
    let modules = read("tests/released/main.rs");
    let rows = manual.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let commits: Vec<_> = rows.take_while(|row| row.starts_with('|')).filter_map(|row| row.split('`').nth(1)).collect();
    assert_eq!(commits.last(), Some(&FIRST_RELEASE));
    for commit in commits {
        let has_checks = commit == FIRST_RELEASE || modules.lines().any(|line| line == format!("mod commit_{commit};"));
        assert!(has_checks, "release {commit} has no module in tests/released: see \"A release\" in CONTRIBUTING.md");
        let fixtures = format!("tests/fixtures/thalweg-{commit}");
        assert!(root.join(&fixtures).is_dir(), "release {commit} has no data in {fixtures}");
    }
}
