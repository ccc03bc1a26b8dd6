//! Stories of consumer groups, told by thalweg and by Kafka: the scripts of `tests/kafka/groups` are run with thalweg's
//! consumers, and what these see has to be what Kafka's own saw. `tests/kafka/groups/README.md` has the language.

#![expect(clippy::disallowed_methods, reason = "how long a story is waited for is no matter of the engine's clock")]

mod member;
mod observations;
mod runner;

use std::fs;
use std::path::{Path, PathBuf};

use runner::Story;

/// Where thalweg does it in another way on purpose: the script, and a part of Kafka's transcript with ours beside it.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    // Kafka's client hopes for the partition to appear until the time of the call is over.
    ("commit", "t-7=1\nA error Timeout\n", "t-7=1\nA error UnknownTopicOrPartition\n"),
    ("commit", "u-0=1\nA error Timeout\n", "u-0=1\nA error UnknownTopicOrPartition\n"),
    // Kafka's client tells a listener that failed once more, of nothing.
    ("listener-fails", "A assigned nothing\nA reads t-0", "A reads t-0"),
    // Kafka's client forgets why it is out of the group when it has said so.
    ("static-fenced", "A commit\nA error CommitFailed\n", "A commit\nA error FencedInstanceId\n"),
    // Kafka's client hopes for ever for a partition to appear.
    ("misuse", "t-7\n> B poll\n", "t-7\nB error UnknownTopicOrPartition\n> B poll\nB error IllegalState\n"),
    // Kafka's client forgets what was paused where partitions are given up for a moment.
    ("pause", "> A paused\nA paused nothing\n", "> A paused\nA paused t-0\n"),
    // There is one kind of error for settings.
    ("misuse", "D error InvalidConfiguration\n", "D error Config\n"),
];

/// One test for each script.
macro_rules! stories {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                compare(&stringify!($name).replace('_', "-"));
            }
        )*

        const STORIES: &[&str] = &[$(stringify!($name)),*];
    };
}

stories! {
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
fn no_script_is_left_out() {
    let names = fs::read_dir(scripts()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter_map(|name| Some(name.strip_suffix(".txt")?.replace('-', "_"))).collect();
    names.sort();
    assert_eq!(names, STORIES);
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/groups")
}

fn compare(name: &str) {
    let read = |ending: &str| fs::read_to_string(scripts().join(format!("{name}.{ending}"))).unwrap();
    let mut expected = read("expected");
    for (_, kafkas, ours) in DIFFERENCES.iter().filter(|(script, ..)| *script == name) {
        assert_eq!(expected.matches(kafkas).count(), 1, "Kafka's transcript has this no longer, or twice: {kafkas}");
        expected = expected.replace(kafkas, ours);
    }
    let seen = Story::new().run(&read("txt"));
    assert!(seen == expected, "thalweg (+) is not Kafka (-):\n{}", difference(&expected, &seen));
}

/// Both texts by steps, and those that are not the same in both versions.
fn difference(expected: &str, seen: &str) -> String {
    let steps = |text: &str| text.split("> ").skip(1).map(str::to_owned).collect::<Vec<_>>();
    let mut shown = String::new();
    for (expected, seen) in steps(expected).into_iter().zip(steps(seen)) {
        let (step, expected) = expected.split_once('\n').unwrap();
        let seen = seen.split_once('\n').unwrap().1;
        shown += &format!("  > {step}\n");
        let same = if expected == seen { expected } else { "" };
        same.lines().for_each(|line| shown += &format!("  {line}\n"));
        if expected != seen {
            expected.lines().for_each(|line| shown += &format!("- {line}\n"));
            seen.lines().for_each(|line| shown += &format!("+ {line}\n"));
        }
    }
    shown
}
