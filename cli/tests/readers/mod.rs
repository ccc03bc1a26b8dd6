//! What the commands say about groups that records are deleted under, and about topics that wait for them.

use crate::Directory;

/// Returns the standard output and the standard error of a command that succeeds.
fn run(dir: &Directory, command: &str) -> (String, String) {
    let output = dir.run_with(&Vec::from_iter(command.split(' ')), b"");
    assert!(output.status.success(), "{command}: {output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn deletion_names_the_groups_that_it_overtakes_and_later_commands_still_do() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"0\n1\n2\n3\n4\n5\n");
    run(&dir, "consume t --group slow -n 1");
    run(&dir, "consume t --group fast -n 4");
    let (_, warnings) = run(&dir, "topics delete-records t --before 4");
    assert!(warnings.contains("\"slow\" would miss offsets 1 to 3 of t-0") && !warnings.contains("fast"), "{warnings}");
    let (json, _) = run(&dir, "topics delete-records t --before 4 --execute --json");
    assert!(json.contains(r#""affected_groups":["slow"]"#), "{json}");

    let (_, warnings) = run(&dir, "groups describe slow");
    assert!(warnings.contains("has missed 3 records of t-0"), "{warnings}");
    assert!(run(&dir, "groups describe slow --json").0.contains(r#""deleted_unread":3"#));
    assert_eq!(run(&dir, "groups describe fast").1, "");

    assert_eq!(run(&dir, "consume t --group slow --follow -n 2").0, "4\n5\n");
    assert_eq!(run(&dir, "groups describe slow").1, "");
}

#[test]
fn topic_waits_for_its_named_groups() {
    let dir = Directory::new();
    run(&dir, "topics create t -c retention.groups=a,b");
    dir.text(&["produce", "t"], b"0\n1\n2\n");
    assert!(run(&dir, "topics delete-records t --before 1").1.contains("\"b\" would miss"));
    run(&dir, "consume t --group a");
    assert_eq!(run(&dir, "consume t --group b --follow -n 1").0, "0\n");
    assert_eq!(run(&dir, "consume t").0, "1\n2\n");
    run(&dir, "topics alter t -c retention.groups=a");
    assert_eq!(run(&dir, "consume t").0, "");
    let (_, error) = dir.run_failing(&["topics", "alter", "t", "-c", "cleanup.policy=compact"]);
    assert!(error.contains("retention.groups"), "{error}");
}

#[test]
fn following_group_gets_the_records_that_arrive_between_two_runs() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"old\n");
    assert_eq!(run(&dir, "consume t --group g --follow --timeout-ms 1").0, "");
    dir.text(&["produce", "t"], b"new\n");
    assert_eq!(run(&dir, "consume t --group g --follow --timeout-ms 1").0, "new\n");
}

#[test]
fn compaction_includes_the_active_segment() {
    let dir = Directory::new();
    run(&dir, "topics create t -c cleanup.policy=compact");
    dir.text(&["produce", "t", "-k", ":"], b"a:mistyped\na:corrected\n");
    run(&dir, "log compact");
    assert_eq!(run(&dir, "consume t").0, "corrected\n");
}
