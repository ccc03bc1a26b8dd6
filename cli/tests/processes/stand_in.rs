//! Commands on the directory of an application that is down, or starts meanwhile.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use thalweg::admin::OwnerKind;
use thalweg::{Broker, BrokerConfig, TopicConfig, TopicPartition};

use super::{Process, command, eventually};
use crate::Directory;

fn wait_for_stand_in(data: &Path) {
    eventually("a command has the directory", || {
        Broker::connect(data).and_then(|owner| owner.owner_kind()).is_ok_and(|kind| kind == OwnerKind::Tool)
    });
}

#[test]
fn long_command_hands_the_directory_over_and_takes_it_back() {
    let dir = Directory::new();
    let data = dir.path().join("data");
    let mut push =
        Process(command(&data, "queue push q").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let (mut input, mut ids) = (push.0.stdin.take().unwrap(), BufReader::new(push.0.stdout.take().unwrap()).lines());
    let mut send = |job: &str| {
        writeln!(input, "{job}").unwrap();
        ids.next().unwrap().unwrap()
    };
    let mut pushed = vec![send("before")];
    for _ in 0..2 {
        wait_for_stand_in(&data);
        assert!(dir.run_failing(&["health"]).1.contains("a command has the directory open"));
        let _others = [(); 101].map(|()| Broker::connect(&data).unwrap());
        let broker = Broker::open_with(&data, BrokerConfig::new().local_socket_max_connections(200)).unwrap();
        pushed.push(send("beside"));
        broker.close().unwrap();
        pushed.push(send("after"));
    }
    drop(input);
    assert!(push.0.wait().unwrap().success());
    let broker = Broker::open(&data).unwrap();
    assert!(broker.recovery().clean);
    assert_eq!(
        Vec::from_iter(broker.queue("q").unwrap().unfinished_jobs(9).unwrap().iter().map(|job| job.id.to_string())),
        pushed
    );
}

#[test]
fn two_commands_work_in_one_pipeline() {
    let dir = Directory::new();
    let (data, lines) = (dir.path().join("data"), String::from_iter((0..50_000).map(|number| format!("{number}\n"))));
    dir.text(&["produce", "orders"], lines.as_bytes());
    let mut consume = Process(command(&data, "consume orders --group copier").stdout(Stdio::piped()).spawn().unwrap());
    wait_for_stand_in(&data); // it ends first, so that the other command must take over
    assert!(command(&data, "produce copy").stdin(consume.0.stdout.take().unwrap()).status().unwrap().success());
    assert!(consume.0.wait().unwrap().success());
    assert!(dir.text(&["consume", "copy"], b"") == lines);
}

#[test]
fn reading_commands_do_not_open_the_directory() {
    let dir = Directory::new();
    let (data, id) = (dir.path().join("data"), dir.text(&["queue", "push", "q", "job"], b""));
    let past = std::time::UNIX_EPOCH + Duration::from_secs(1000);
    fs::File::open(&data).unwrap().set_modified(past).unwrap();
    let status = format!("queue status q {}", id.trim());
    for line in [
        &status,
        "queue",
        "queue jobs q",
        "queue scheduled q",
        "queue recurring q",
        "queue purge q",
        "queue delete q",
        "stats",
        "verify",
    ] {
        assert!(command(&data, line).output().unwrap().status.success(), "{line}");
        assert_eq!(data.metadata().unwrap().modified().unwrap(), past, "{line}");
    }
}

#[test]
fn command_keeps_the_limits_of_the_application_and_expires_nothing() {
    let dir = Directory::new();
    let (data, orders) = (dir.path().join("data"), TopicPartition::new("orders", 0));
    let limit = BrokerConfig::new().store_max_bytes(Some(4 << 20));
    let broker = Broker::open_with(&data, limit.clone()).unwrap();
    broker.create_topic("orders", 1, TopicConfig::new()).unwrap();
    broker.alter_group_offsets("billing", &[(orders, 0.into())]).unwrap();
    broker.close().unwrap();
    let output = dir.run_with(&["produce", "orders"], format!("{}\n", "x".repeat(100_000)).repeat(80).as_bytes());
    assert!(String::from_utf8_lossy(&output.stderr).contains("store.max.bytes"), "{output:?}");

    let eager = [
        ("offsets.retention.minutes", "1"),
        ("offsets.retention.check.interval.ms", "1"),
        ("log.retention.check.interval.ms", "1"),
    ];
    Broker::open_with(&data, BrokerConfig::from_properties(eager).unwrap()).unwrap().close().unwrap();
    let setting =
        |key| BrokerConfig::for_tool(&data).unwrap().to_properties().into_iter().find(|it| it.0 == key).unwrap().1;
    assert!(1 << 30 < setting("offsets.retention.minutes").parse::<u64>().unwrap());
    dir.text(&["topics", "create", "old", "-c", "retention.ms=1", "-c", "segment.bytes=1MiB"], b"");
    dir.text(
        &["produce", "old", "--rate", "100", "--timestamp", "2020-01-01"],
        format!("{}\n", "x".repeat(200_000)).repeat(30).as_bytes(),
    );
    assert_eq!(dir.text(&["consume", "old", "--count"], b""), "30\n");
    assert_eq!(setting("log.retention.check.interval.ms"), "1", "a command must not replace the settings");
}
