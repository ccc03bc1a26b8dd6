//! Share group workers whose process is killed or aborts.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use thalweg::queue::{Deliveries, ShareConsumerConfig};
use thalweg::{Broker, Durability, FetchOptions, Offset, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::{has_aborted, was_killed};
use crate::random::Random;
use crate::search_size::search_size;

pub(crate) const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

fn pool(broker: &Broker, limit: i32) -> Deliveries {
    let config = ShareConsumerConfig::new().group_id("g").share_delivery_count_limit(limit);
    let mut member = broker.share_consumer(config).unwrap();
    member.subscribe(&["t"]).unwrap();
    member.into_deliveries()
}

fn partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Prints a line for the parent, and flushes it before returning.
pub(crate) fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line};").and_then(|()| out.flush()).is_err() {
        std::process::exit(1); // the parent has exited
    }
}

pub(crate) fn start(test: &str, directory: &Path) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(CHILD, directory);
    command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
}

/// Sends records while four threads take them and accept or postpone them, until the process is killed.
fn run_until_killed(directory: &Path) -> ! {
    let broker = &Broker::open(directory).unwrap();
    let producer = &broker.producer(ProducerConfig::new()).unwrap();
    let pool = &pool(broker, i16::MAX.into());
    report("started");
    thread::scope(|scope| {
        for worker in 0..4 {
            scope.spawn(move || {
                loop {
                    let job = pool.take(Duration::MAX).unwrap().unwrap();
                    let offset = job.offset();
                    report(&format!("taken {offset}"));
                    match (offset + worker) % 7 {
                        0 => drop(job.postpone(Duration::ZERO)),
                        1 => job.accept().wait().unwrap(),
                        _ => drop(job.accept()),
                    }
                    if (offset + worker) % 7 != 0 {
                        report(&format!("done {offset}"));
                    }
                }
            });
        }
        loop {
            let sent = producer.send(ProducerRecord::new("t", "job")).unwrap().wait().unwrap();
            report(&format!("sent {}", sent.offset));
            thread::park_timeout(Duration::from_millis(1)); // leaves most of the time to the workers
        }
    })
}

/// A record is not redelivered once `accept` has returned, and every other record is.
///
/// Defends D21 and D23.
#[test]
fn kill_redelivers_only_unaccepted_records() {
    const NAME: &str = "process_kill::shares::kill_redelivers_only_unaccepted_records";
    if let Some(directory) = std::env::var_os(CHILD) {
        run_until_killed(Path::new(&directory));
    }
    let dir = tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap());
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    drop(pool(&broker, i16::MAX.into()));
    broker.close().unwrap();
    let kills: u64 = search_size(10, 25);
    let mut random = Random(search_size(1, std::process::id().into()));
    let (mut done, mut end, mut latest_us) = (BTreeSet::new(), 0, 40_000);
    for kill in 0..kills {
        let mut child = start(NAME, dir.path());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (started_sender, started) = mpsc::channel();
        let reader = thread::spawn(move || {
            let mut lines = lines.map_while(Result::ok);
            started_sender.send(lines.by_ref().any(|line| line.contains("started;"))).unwrap();
            lines.collect::<Vec<_>>()
        });
        assert!(started.recv().unwrap(), "the child failed to start");
        thread::park_timeout(Duration::from_micros(random.below_u64(latest_us)));
        child.kill().unwrap();
        assert!(was_killed(child.wait().unwrap()), "the child exited before it was killed");
        let lines = reader.join().unwrap();
        let before = done.clone();
        for line in lines.iter().filter_map(|line| line.strip_suffix(';')) {
            let (what, offset) = line.split_once(' ').unwrap();
            let offset: Offset = offset.parse().unwrap();
            match what {
                "taken" => {
                    assert!(!before.contains(&offset), "kill {kill}: record {offset} was accepted, but is redelivered")
                }
                "done" => assert!(done.insert(offset), "kill {kill}: record {offset} was accepted twice"),
                _ => end = end.max(offset + 1),
            }
        }
        if done.len() < before.len() + 3 {
            latest_us = (2 * latest_us).min(2_000_000); // increase the delay on a slow machine
        }
    }
    let broker = Broker::open(dir.path()).unwrap();
    let pool = pool(&broker, i16::MAX.into());
    let left: BTreeSet<_> = std::iter::from_fn(|| {
        let job = pool.try_take().unwrap()?;
        let offset = job.offset();
        job.accept();
        Some(offset)
    })
    .collect();
    assert!(left.is_disjoint(&done));
    // Each worker may have accepted one record per kill without reporting it.
    let missing = (0..end).filter(|offset| !left.contains(offset) && !done.contains(offset)).count() as u64;
    assert!(missing <= 4 * kills, "{missing} records were neither accepted nor delivered again");
    assert!(done.len() as u64 > kills, "the kills happened too early: {} done, {end} sent", done.len());
}

/// Eight workers process 20 records, one of which aborts the process.
///
/// Defends D21 and D24.
#[test]
fn only_the_record_that_aborts_the_process_is_dead_lettered() {
    const NAME: &str = "process_kill::shares::only_the_record_that_aborts_the_process_is_dead_lettered";
    const RECORDS: Offset = 20;
    if let Some(directory) = std::env::var_os(CHILD) {
        let broker = Broker::open(directory).unwrap();
        let pool = pool(&broker, 5);
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    pool.work(|job| {
                        if job.offset() == 3 {
                            std::process::abort();
                        }
                    })
                });
            }
            while broker.share_group("g").unwrap().partitions[0].start < RECORDS {
                thread::park_timeout(Duration::from_millis(1));
            }
            pool.close(Duration::MAX).unwrap();
        });
        broker.close().unwrap();
        return;
    }
    let dir = tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap());
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let sent = producer.send_all((0..RECORDS).map(|_| ProducerRecord::new("t", "job"))).unwrap();
    sent.wait().unwrap();
    drop(producer);
    broker.close().unwrap();
    let mut aborts = 0;
    loop {
        let status = start(NAME, dir.path()).wait_with_output().unwrap().status;
        if status.success() {
            break;
        }
        assert!(has_aborted(status), "the child failed without aborting");
        aborts += 1;
        assert!(aborts <= 5, "the record is still delivered after the delivery limit");
    }
    let broker = Broker::open(dir.path()).unwrap();
    assert_eq!((aborts, broker.partition(&partition()).unwrap().log_end().unwrap()), (5, RECORDS));
    let letters = broker.partition(&TopicPartition::new("dlq.g", 0)).unwrap();
    let letters = letters.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let offsets = letters.iter().map(|letter| {
        let mut headers = letter.headers();
        headers.find(|header| header.key() == "__dlq.errors.offset").unwrap().value().unwrap().to_vec()
    });
    assert_eq!(offsets.collect::<Vec<_>>(), [b"3"]);
}
