//! Consumer group scenarios. Each script in `tests/kafka/groups` runs with thalweg's consumers, which must observe what
//! Kafka's consumers observed. `tests/kafka/groups/README.md` describes the script language.

#![expect(clippy::disallowed_methods, reason = "scenario timeouts use real time, not the engine's clock")]

mod member;
mod observations;
mod runner;

use std::fs;
use std::path::{Path, PathBuf};

use runner::ScenarioRunner;

/// Intentional differences from Kafka: the script, a part of Kafka's transcript, and thalweg's version of that part.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    // Kafka's client waits for the partition to appear until the call times out.
    ("commit", "t-7=1\nA error Timeout\n", "t-7=1\nA error UnknownTopicOrPartition\n"),
    ("commit", "u-0=1\nA error Timeout\n", "u-0=1\nA error UnknownTopicOrPartition\n"),
    // Kafka's client calls a failed listener once more, with no partitions.
    ("listener-fails", "A assigned nothing\nA reads t-0", "A reads t-0"),
    // Kafka's client reports that it was fenced only once.
    ("static-fenced", "A commit\nA error CommitFailed\n", "A commit\nA error FencedInstanceId\n"),
    // Kafka's client waits forever for the partition to appear.
    ("misuse", "t-7\n> B poll\n", "t-7\nB error UnknownTopicOrPartition\n> B poll\nB error IllegalState\n"),
    // Kafka's client forgets the paused state of partitions that are temporarily revoked.
    ("pause", "> A paused\nA paused nothing\n", "> A paused\nA paused t-0\n"),
    // Thalweg has a single error kind for invalid settings.
    ("misuse", "D error InvalidConfiguration\n", "D error Config\n"),
];

/// Defines one test per script.
macro_rules! scenarios {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                compare(&stringify!($name).replace('_', "-"));
            }
        )*

        const SCENARIOS: &[&str] = &[$(stringify!($name)),*];
    };
}

scenarios! {
    add_partitions
    assigned_seeks
    auto_commit
    close_in_rebalance
    commit
    commit_in_rebalance
    consumer_protocol
    consumer_protocol_commits
    consumer_protocol_listener_fails
    consumer_protocol_static
    consumer_protocol_topics
    consumer_protocol_zombie
    cooperative_sticky
    default_strategy
    delete_topic
    flow
    late_topic
    listener_fails
    lost
    misuse
    outsider
    pattern
    pause
    range
    reset
    resume
    revoked_commits
    roundrobin
    seek
    slow_listener
    static_fenced
    static_member
    static_timeout
    sticky
    strategies
    subscribe_again
    surplus
    unsubscribe
    wakeup
    zombie
}

#[test]
fn every_group_scenario_script_file_has_a_test() {
    let names = fs::read_dir(scripts()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter_map(|name| Some(name.strip_suffix(".txt")?.replace('-', "_"))).collect();
    names.sort();
    assert_eq!(names, SCENARIOS);
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/groups")
}

fn compare(name: &str) {
    let read = |ending: &str| fs::read_to_string(scripts().join(format!("{name}.{ending}"))).unwrap();
    let mut expected = read("expected");
    for (_, kafkas, ours) in DIFFERENCES.iter().filter(|(script, ..)| *script == name) {
        assert_eq!(
            expected.matches(kafkas).count(),
            1,
            "this text must occur exactly once in Kafka's transcript: {kafkas}"
        );
        expected = expected.replace(kafkas, ours);
    }
    let seen = ScenarioRunner::new().run(&read("txt"));
    assert!(seen == expected, "thalweg's transcript (+) differs from Kafka's (-):\n{}", difference(&expected, &seen));
}

/// Returns a step-by-step diff of two transcripts.
fn difference(expected: &str, seen: &str) -> String {
    let steps = |text: &str| text.split("> ").skip(1).map(str::to_owned).collect::<Vec<_>>();
    let mut shown = String::new();
    for (expected, seen) in steps(expected).into_iter().zip(steps(seen)) {
        let (step, expected) = expected.split_once('\n').unwrap();
        let seen = seen.split_once('\n').unwrap().1;
        shown += &format!("  > {step}\n");
        let same = if expected == seen { expected } else { "" };
        for line in same.lines() {
            shown += &format!("  {line}\n");
        }
        if expected != seen {
            for line in expected.lines() {
                shown += &format!("- {line}\n");
            }
            for line in seen.lines() {
                shown += &format!("+ {line}\n");
            }
        }
    }
    shown
}
