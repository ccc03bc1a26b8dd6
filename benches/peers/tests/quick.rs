//! A smoke test that runs every workload at the smallest scale.

use std::process::Command;

#[test]
fn quick_run_reports_every_engine_in_each_table() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_thalweg-peers"));
    let output = program.arg("--quick").env("THALWEG_BENCH_DIR", dir.path()).output().unwrap();
    let tables = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{tables}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0, "the benchmark must remove its data");

    let engines_of = |title: &str| {
        let table = tables.split("\n\n").find(|table| table.trim_start().starts_with(title)).unwrap_or_default();
        table.lines().filter(|line| line.starts_with("  ")).count()
    };
    for (title, engines) in [
        ("pipeline 100 B", 5),
        ("append 100 B, one a call", 8),
        ("append 1 KiB, 100 a call", 7),
        ("scan 100 B", 8),
        ("point read 1 KiB", 7),
        ("durable 1 KiB, 1 a call, threads: 64", 6),
        ("16 partitions, 100 a call, threads: 1", 4),
        ("16 partitions, 1 a call, threads: 64", 4),
        ("transactions, threads: 8", 4),
        ("open after a close", 7),
        ("open after kill -9", 7),
        ("jobs by 8 workers, threads that push: 8", 3),
        ("latency, p99.9 ", 4),
    ] {
        assert_eq!(engines_of(title), engines, "{title}:\n{tables}");
    }
}
