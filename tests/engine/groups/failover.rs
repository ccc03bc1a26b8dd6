//! How quickly the partitions of a departed consumer are reassigned. `timeouts` covers members
//! that merely stop sending heartbeats.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::{Broker, Consumer, ConsumerConfig, GroupProtocol};

use crate::groups::rebalance::config;
use crate::support::{
    TestDir, assert_elapsed, in_virtual_time, no_fsync, panic_on_purpose, poll_values, send_each, tp,
};

const PROTOCOLS: [GroupProtocol; 2] = [GroupProtocol::Classic, GroupProtocol::Consumer];

fn member(broker: &Broker, config: &ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.clone()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

/// Ways for a consumer to leave while its process keeps running.
const WAYS_TO_LEAVE: [fn(Consumer); 3] = [|consumer| consumer.close().unwrap(), drop, panic_with];

fn panic_with(consumer: Consumer) {
    let thread = thread::spawn(move || {
        let _consumer = consumer;
        panic_on_purpose();
    });
    thread.join().unwrap_err();
}

#[test]
fn partitions_of_departed_member_are_reassigned_immediately() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with_topic(2, no_fsync());
        for protocol in PROTOCOLS {
            let config = config().group_protocol(protocol);
            let mut remaining = member(&broker, &config);
            for leave in WAYS_TO_LEAVE {
                let mut leaving = member(&broker, &config);
                while leaving.assignment().len() != 1 || remaining.assignment().len() != 1 {
                    for member in [&mut remaining, &mut leaving] {
                        member.poll(Duration::from_millis(1)).unwrap();
                    }
                }
                let start = elapsed();
                leave(leaving);
                while remaining.assignment().len() != 2 {
                    remaining.poll(Duration::from_micros(10)).unwrap();
                    assert_elapsed(start, Duration::ZERO);
                }
            }
        }
    });
}

/// The environment variable that gives the child process its data directory.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

/// Kafka has to wait for the sessions of dead members to expire. Here members die with the broker, so the next open
/// knows that they are gone.
#[test]
fn members_of_killed_process_do_not_delay_next_assignment() {
    if let Some(directory) = std::env::var_os(CHILD) {
        return consume_until_killed(Path::new(&directory));
    }
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    broker.close().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "groups::failover::members_of_killed_process_do_not_delay_next_assignment", "--nocapture"])
        .env(CHILD, store.dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("consumed;")));
    child.kill().unwrap();
    child.wait().unwrap();
    in_virtual_time(move || {
        let start = elapsed();
        let broker = store.open();
        for protocol in PROTOCOLS {
            let mut next = member(&broker, &config().group_id(protocol.name()).group_protocol(protocol));
            let records = next.poll(Duration::ZERO).unwrap();
            assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [2], "{protocol:?}");
        }
        assert_elapsed(start, Duration::ZERO);
    });
}

/// Joins one group of each protocol, commits two of the three records, and waits to be killed.
fn consume_until_killed(directory: &Path) {
    let broker = crate::support::open(directory).unwrap();
    let _members = PROTOCOLS.map(|protocol| {
        let mut consumer = member(&broker, &config().group_id(protocol.name()).group_protocol(protocol));
        assert_eq!(poll_values(&mut consumer, 3).len(), 3);
        consumer.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
        consumer
    });
    println!("consumed;");
    let _ = std::io::stdin().read_line(&mut String::new()); // returns if the parent exits without killing this process
}
