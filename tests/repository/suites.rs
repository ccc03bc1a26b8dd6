//! No suite may be left out by both `cargo test` and `cargo test-slow`.

use std::path::Path;

#[test]
fn test_slow_runs_exactly_the_suites_that_cargo_test_omits() {
    let read = |path| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let (manifests, config) = (read("Cargo.toml") + &read("tests/long/Cargo.toml"), read(".cargo/config.toml"));
    let tables = manifests.split("[[test]]").skip(1).filter(|table| table.lines().any(|line| line == "test = false"));
    let omitted: Vec<_> = tables.map(|table| table.split('"').nth(1).unwrap()).collect();
    let aliased: Vec<_> = config.split([' ', '"']).filter_map(|word| word.strip_prefix("--test=")).collect();
    assert!(!omitted.is_empty());
    assert_eq!(aliased, omitted);
}
