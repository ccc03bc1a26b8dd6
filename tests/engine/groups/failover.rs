//! How long the partitions of a consumer that is gone stand still, by the clock on the wall. One that is silent
//! and may come back has its session: that is in `real_clock`.

#![expect(clippy::disallowed_methods, reason = "what is promised is a time")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{Broker, Consumer, ConsumerConfig, GroupProtocol};

use crate::groups::rebalance::config;
use crate::support::{Store, fast, poll_values, send_each, tp};

/// What a session lasts if nobody says otherwise.
const SESSION: Duration = Duration::from_secs(45);

/// Much longer than it takes to hand over, and much shorter than a session.
const AT_ONCE: Duration = Duration::from_secs(5);

const PROTOCOLS: [GroupProtocol; 2] = [GroupProtocol::Classic, GroupProtocol::Consumer];

fn member(broker: &Broker, config: &ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.clone()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

/// Ways in which a consumer goes while its process goes on.
const ENDS: [fn(Consumer); 3] = [|consumer| consumer.close().unwrap(), drop, panic_with];

fn panic_with(consumer: Consumer) {
    let thread = thread::spawn(move || {
        let _consumer = consumer;
        panic!("the panic of this test");
    });
    thread.join().unwrap_err();
}

#[test]
fn whoever_leaves_hands_over_at_once() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
    for protocol in PROTOCOLS {
        let config = config().group_protocol(protocol);
        let mut left = member(&broker, &config);
        for (end, leave) in ENDS.into_iter().enumerate() {
            let mut leaving = member(&broker, &config);
            while leaving.assignment().len() != 1 || left.assignment().len() != 1 {
                [&mut left, &mut leaving].into_iter().for_each(|member| _ = member.poll(Duration::ZERO).unwrap());
            }
            let began = Instant::now();
            leave(leaving);
            while left.assignment().len() != 2 {
                left.poll(Duration::from_millis(1)).unwrap();
                assert!(began.elapsed() < AT_ONCE, "end {end}, {protocol:?}");
            }
        }
    }
}

/// Says which directory the process is to work in.
const CHILD: &str = "THALWEG_TEST_TAKEOVER_DIRECTORY";

/// Kafka, whose members die one by one, waits for the end of their sessions. Here they die with the broker, which knows at the
/// next open that they are gone.
#[test]
fn who_was_killed_with_the_process_is_not_waited_for_after_the_next_open() {
    if let Some(directory) = std::env::var_os(CHILD) {
        return consume_until_killed(Path::new(&directory));
    }
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, ["a", "b", "c"]);
    broker.close().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "groups::failover::who_was_killed_with_the_process_is_not_waited_for_after_the_next_open",
            "--nocapture",
        ])
        .env(CHILD, store.dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("consumed;")));
    let began = Instant::now();
    child.kill().unwrap();
    child.wait().unwrap();
    let broker = store.open();
    for protocol in PROTOCOLS {
        let mut next = member(&broker, &config().group_id(protocol.name()).group_protocol(protocol));
        let records = next.poll(Duration::ZERO).unwrap();
        assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [2], "{protocol:?}");
    }
    assert!(began.elapsed() < SESSION / 2, "after {:?}", began.elapsed());
}

/// One member in a group of each protocol, who have committed two of three records.
#[expect(clippy::print_stdout, reason = "it tells the parent")]
fn consume_until_killed(directory: &Path) {
    let broker = crate::support::open(directory).unwrap();
    let _members = PROTOCOLS.map(|protocol| {
        let mut consumer = member(&broker, &config().group_id(protocol.name()).group_protocol(protocol));
        assert_eq!(poll_values(&mut consumer, 3).len(), 3);
        consumer.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
        consumer
    });
    println!("consumed;");
    let _ = std::io::stdin().read_line(&mut String::new()); // which ends with the parent, if that does not kill this process
}
