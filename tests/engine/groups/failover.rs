//! How quickly the partitions of a departed consumer are reassigned, on the system clock. `timeouts` covers members
//! that merely stop sending heartbeats.

#![expect(clippy::disallowed_methods, reason = "these tests measure real time")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{Broker, Consumer, ConsumerConfig, GroupProtocol};

use crate::groups::rebalance::config;
use crate::support::{TestDir, no_fsync, poll_values, send_each, tp};

/// The default session timeout.
const SESSION: Duration = Duration::from_secs(45);

/// Much longer than a reassignment takes, and shorter than the session timeout.
const FAILOVER_LIMIT: Duration = Duration::from_secs(20);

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
        panic!("intentional panic in a test thread");
    });
    thread.join().unwrap_err();
}

#[test]
fn partitions_of_departed_member_are_reassigned_immediately() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    for protocol in PROTOCOLS {
        let config = config().group_protocol(protocol);
        let mut remaining = member(&broker, &config);
        for (end, leave) in WAYS_TO_LEAVE.into_iter().enumerate() {
            let mut leaving = member(&broker, &config);
            while leaving.assignment().len() != 1 || remaining.assignment().len() != 1 {
                for member in [&mut remaining, &mut leaving] {
                    _ = member.poll(Duration::ZERO).unwrap();
                }
            }
            let start = Instant::now();
            leave(leaving);
            while remaining.assignment().len() != 2 {
                remaining.poll(Duration::from_millis(1)).unwrap();
                assert!(start.elapsed() < FAILOVER_LIMIT, "end {end}, {protocol:?}");
            }
        }
    }
}

/// The environment variable that gives the child process its data directory.
const CHILD: &str = "THALWEG_TEST_TAKEOVER_DIRECTORY";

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
    let start = Instant::now();
    child.kill().unwrap();
    child.wait().unwrap();
    let broker = store.open();
    for protocol in PROTOCOLS {
        let mut next = member(&broker, &config().group_id(protocol.name()).group_protocol(protocol));
        let records = next.poll(Duration::ZERO).unwrap();
        assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [2], "{protocol:?}");
    }
    assert!(start.elapsed() < SESSION / 2, "after {:?}", start.elapsed());
}

/// Joins one group of each protocol, commits two of the three records, and waits to be killed.
#[expect(clippy::print_stdout, reason = "the child process reports to its parent on stdout")]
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
