//! The positions at which `consume`, `reset-offsets` and `delete-records` start and stop.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};

use crate::Directory;

/// A topic `t` with the records 0 to 99, of which the group `g` has read half.
fn half_read() -> Directory {
    let dir = Directory::new();
    dir.line("produce t", (0..100).map(|number| format!("{number}\n")).collect::<String>().as_bytes());
    dir.line("consume t -g g -n 50", b"");
    dir
}

#[test]
fn reset_reads_numbers_as_meant_or_refuses_them() {
    let dir = half_read();
    for (target, expected) in [
        ("--shift-by 5", 55),
        ("--shift-by -5", 45),
        ("--to +5", 55),
        ("--to 5 --dry-run", 5),
        ("--to-offset 20200101", 100),
        ("--to-earliest --all-topics", 0),
        ("--to-latest", 100),
        ("--by-duration PT1H", 0),
        ("--to-datetime 2020-01-01T00:00:00.000", 0),
        ("--to @1577836800", 0),
    ] {
        let planned = &dir.json(&format!("groups reset-offsets g {target}"))[0];
        assert_eq!((&planned["old_offset"], &planned["new_offset"]), (&50.into(), &expected.into()), "{target}");
    }
    for (target, reason) in
        [("1577836800", "write @1577836800"), ("20200101", "write 2020-01-01"), ("1/2/2020", "ambiguous")]
    {
        for command in
            ["groups reset-offsets g --execute --to", "consume t --from", "topics delete-records t --execute --before"]
        {
            let (code, text) = dir.outcome(&format!("{command} {target}"), b"");
            assert!(code == 2 && text.contains(reason), "{command} {target}: {text}");
        }
    }
    assert_eq!(dir.json("groups describe g")[0]["committed"], 50);
}

#[test]
fn reset_can_select_partitions_and_all_groups() {
    let dir = Directory::new();
    dir.line(
        "produce t --partitions 3 --format json",
        br#"{"partition":0,"value":""}
{"partition":1,"value":""}
{"partition":2,"value":""}"#,
    );
    dir.line("queue push q job", b"");
    for group in ["a", "b", "thalweg-mirror-1"] {
        dir.line(&format!("consume t -g {group}"), b"");
    }
    let committed = || {
        dir.json("groups describe --all-groups")
            .iter()
            .map(|line| line["committed"].as_i64().unwrap())
            .collect::<Vec<_>>()
    };
    dir.line("groups reset-offsets a --topic t -p 1 --to 0 --execute", b"");
    assert_eq!(committed(), [1, 0, 1, 1, 1, 1]);
    dir.line("groups reset-offsets --all-groups --topic t:0,2 --to-earliest --execute", b"");
    assert_eq!(committed(), [0, 0, 0, 0, 1, 0]);
    assert!(dir.json("groups describe thalweg-mirror-1").iter().all(|line| line["committed"] == 1));
    assert_eq!(dir.outcome("groups reset-offsets a --topic t:3 --to 0", b"").0, 1);
}

#[test]
fn group_commits_only_records_that_were_printed() {
    let dir = half_read();
    assert_eq!(dir.line("consume t -g g --count", b""), "50\n");
    assert_eq!(dir.line("consume t -g g --grep 99", b""), "99\n");
    assert_eq!(dir.line("consume t -g g --to 52", b""), "50\n51\n");
    assert_eq!(dir.json("groups describe g")[0]["committed"], 52);
    assert_eq!(dir.line("consume t --from -3 --to -1", b""), "97\n98\n");
    assert_eq!(dir.line("consume t --to yesterday --count", b""), "0\n");
}

#[test]
fn every_form_of_consume_shows_the_same_records_of_transactions() {
    let dir = Directory::new();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("p")).unwrap();
    producer.init_transactions().unwrap();
    for value in ["a", "aborted", "b", "aborted"] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
        if value == "aborted" { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
    }
    drop(producer);
    broker.close().unwrap();
    for form in ["", " -g g", " --from -2", " --from -100", " --timeout-ms 100", " --follow --from-beginning -n 2"] {
        assert_eq!(dir.line(&format!("consume t{form}"), b""), "a\nb\n", "{form}");
    }
    assert_eq!(dir.line("consume t --from -1", b""), "b\n");
    assert_eq!(dir.line("consume t --isolation-level read_uncommitted --count", b""), "4\n");
}

#[test]
fn consume_skips_and_reports_records_that_are_deleted_before_it_reads_them() {
    let dir = Directory::new();
    dir.line("produce t", format!("{}last\n", format!("{}\n", "x".repeat(900_000)).repeat(12)).as_bytes());
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(dir.path().join("data")).args(["consume", "t"]);
    let mut reader = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines().map(Result::unwrap);
    lines.next().unwrap(); // the command now blocks on the pipe, within its first fetch of nine records
    dir.line("topics delete-records t --before 12 --execute", b"");
    let rest: Vec<_> = lines.collect();
    assert_eq!((rest.len(), rest[rest.len() - 1].as_str()), (9, "last"));
    let output = reader.wait_with_output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && errors.contains("skipped offsets 9 to 11 of t-0"), "{errors}");
    assert_eq!(dir.outcome("consume t --from 1", b"").0, 1, "an offset that is deleted at the start is an error");
}

#[test]
fn follow_reads_partitions_that_are_added_meanwhile() {
    let dir = Directory::new();
    dir.line("produce t", b"first\n");
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(dir.path().join("data")).args(["consume", "t", "-n", "2", "--timeout-ms", "60s"]);
    let mut follower = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "first");
    dir.line("topics alter t --partitions 2", b"");
    dir.line("produce t --format json", br#"{"partition":1,"value":"second"}"#);
    assert_eq!(lines.collect::<Vec<_>>(), ["second"]);
    assert!(follower.wait().unwrap().success());
}

#[test]
fn records_are_deleted_only_with_execute() {
    let dir = half_read();
    assert_eq!(dir.json("topics delete-records t --before -10")[0]["new_first"], 90);
    for position in ["101", "tomorrow"] {
        assert_eq!(dir.outcome(&format!("topics delete-records t --before {position} --execute"), b"").0, 1);
    }
    assert_eq!(dir.line("consume t --count", b""), "100\n");
    let finds_nothing =
        || dir.outcome("topics delete-records t --before 98 --execute", b"").1.contains("no record is before");
    assert_eq!([finds_nothing(), finds_nothing()], [false, true]);
    assert_eq!(dir.line("consume t -g g", b""), "98\n99\n");
}
