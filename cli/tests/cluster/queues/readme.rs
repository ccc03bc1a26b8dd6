//! The README's job program, with only its first line changed. The check compares the text, so the copy cannot become outdated.

use std::process::Command;

const FIRST_LINES: [&str; 2] = [
    r#"thalweg::Broker::open("data")?; // recovers after a crash"#,
    r#"thalweg::kafka::Cluster::connect(std::env::var("KAFKA_ADDRESS").unwrap())?;"#,
];

mod program {
    include!("readme_program.rs");

    #[test]
    #[ignore = "the body of a process"]
    fn run() {
        if std::env::var_os("KAFKA_ADDRESS").is_some() {
            main().unwrap();
        }
    }
}

pub(super) fn job_program_runs_on_a_cluster(address: &str, _: &str) {
    let readme = include_str!("../../../../README.md").replacen(FIRST_LINES[0], FIRST_LINES[1], 1);
    assert!(readme.contains(&format!("```rust,no_run\n{}```", include_str!("readme_program.rs"))));
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "queues::readme::program::run", "--ignored", "--nocapture"]).env("KAFKA_ADDRESS", address);
    let output = command.output().unwrap();
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && printed.contains("mail to ann@example.org\ndone\n"), "{printed}{errors}");
}
