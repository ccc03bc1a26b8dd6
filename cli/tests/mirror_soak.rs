//! A soak test of the mirror. An application produces and mirrors while it is killed and frozen, and the cluster is
//! killed, frozen and disconnected. At the end, every acknowledged record must be on the cluster exactly once and in
//! order, and no mirror may have stopped with an error.
//!
//! The test runs for `THALWEG_SOAK_SECONDS` seconds, or for ten minutes with `THALWEG_LONG`. Otherwise it is skipped. A failed
//! run keeps its directories.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "kafka/mod.rs"]
mod kafka;
#[path = "../../tests/long/random.rs"]
mod random;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::random::Random;
use kafka::Kafka;
use kafka::relay::DropDirection;
use thalweg::kafka::MirrorConfig;
use thalweg::{Broker, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig};

fn sleep_up_to(ms_max: u64, rng: &mut Random) {
    std::thread::sleep(Duration::from_millis(rng.below_u64(ms_max)));
}

const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

fn seconds() -> Option<u64> {
    let long = std::env::var_os("THALWEG_LONG").filter(|long| !long.is_empty()).map(|_| 600);
    std::env::var("THALWEG_SOAK_SECONDS").ok().map(|seconds| seconds.parse().unwrap()).or(long)
}

/// The child process. It sends `life number` records until it is killed, and prints each acknowledged number. `life`
/// counts the process's restarts.
fn application(arguments: &str) {
    let mut arguments = arguments.split(' ');
    let (data, address, life) = (arguments.next().unwrap(), arguments.next().unwrap(), arguments.next().unwrap());
    let broker = Broker::open(data).unwrap();
    match broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(1 << 20)) {
        Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {}
        created => drop(created.unwrap()),
    }
    // Every other process uses a transaction timeout shorter than most faults.
    let timeout = ["60000", "6000"][life.parse::<usize>().unwrap() % 2];
    let mirror = broker.mirror(MirrorConfig::new(address).property("transaction.timeout.ms", timeout)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eprintln!("the mirror has ended: {:?}", mirror.run().map_err(|error| error.to_string()));
            std::process::exit(1)
        });
        let mut out = std::io::stdout().lock();
        for number in 0..=i32::MAX {
            producer.send(ProducerRecord::new("t", &format!("{life} {number}"))).unwrap().wait().unwrap();
            writeln!(out, "{number}").unwrap();
            if number % 20 == 0 {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    });
}

fn start(data: &Path, address: &str, life: usize) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "mirror_loses_and_duplicates_no_record_under_injected_faults", "--nocapture"])
        .env(CHILD, format!("{} {address} {life}", data.display()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Injects a random fault for a random time, and returns its name.
fn inject_fault(kafka: &Kafka, application: &Child, rng: &mut Random) -> &'static str {
    let signal = |name: &str| {
        assert!(Command::new("kill").args([name, &application.id().to_string()]).status().unwrap().success())
    };
    match rng.below_u64(10) {
        0 => {
            kafka.kill();
            sleep_up_to(20_000, rng);
            assert!(kafka.start_process());
            "cluster killed"
        }
        1 | 2 => {
            kafka.signal("STOP");
            sleep_up_to(40_000, rng);
            kafka.signal("CONT");
            "cluster frozen"
        }
        3..7 => {
            let ways = [
                (DropDirection::Requests, "requests cut off"),
                (DropDirection::Responses, "responses cut off"),
                (DropDirection::Both, "both ways cut off"),
            ];
            let (lost, name) = ways[rng.below_u64(3) as usize];
            kafka.relay().start_dropping(lost);
            let ms_max = [2_000, 10_000, 20_000, 80_000][rng.below_u64(4) as usize];
            sleep_up_to(ms_max, rng);
            kafka.relay().restore();
            name
        }
        7 | 8 => {
            signal("-STOP");
            sleep_up_to(20_000, rng);
            signal("-CONT");
            "application frozen"
        }
        _ => "undisturbed",
    }
}

#[test]
fn mirror_loses_and_duplicates_no_record_under_injected_faults() {
    if let Some(arguments) = std::env::var_os(CHILD) {
        return application(arguments.to_str().unwrap());
    }
    let Some(seconds) = seconds() else { return println!("skipped: set THALWEG_LONG to run the mirror's soak test") };
    let Some(kafka) = Kafka::start_with_relay() else { return };
    let dir = tempfile::tempdir().unwrap().keep();
    println!("the application is in {}", dir.display());
    let (data, end) = (dir.join("data"), Instant::now() + Duration::from_secs(seconds));
    let (mut rng, mut acknowledged) = (Random(1), Vec::new());
    let (mut faults, mut failed_mirrors) = (BTreeMap::<_, u32>::new(), 0);
    while Instant::now() < end {
        let mut child = start(&data, &kafka.address(), acknowledged.len());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reading = std::thread::spawn(move || {
            let numbers = lines.map_while(Result::ok).filter_map(|line| line.parse::<u64>().ok());
            numbers.last().map_or(0, |last| last + 1)
        });
        sleep_up_to(10_000, &mut rng);
        let fault = inject_fault(&kafka, &child, &mut rng);
        *faults.entry(fault).or_default() += 1;
        sleep_up_to(12_000, &mut rng);
        child.kill().unwrap();
        failed_mirrors += u32::from(child.wait().unwrap().code().is_some());
        let count = reading.join().unwrap();
        println!("life {}: {fault}, {count} acknowledged", acknowledged.len());
        acknowledged.push(count);
    }
    let broker = Broker::open(&data).unwrap();
    let mirror = broker.mirror(MirrorConfig::new(kafka.address()).retry_timeout(Duration::from_secs(120))).unwrap();
    mirror.run_once().unwrap();
    println!("{} records were left for the last run", mirror.stats().records_mirrored());
    broker.close().unwrap();

    let (mut lost, mut duplicated, mut next) = (0, 0, vec![0; acknowledged.len()]);
    let mut found = 0;
    kafka.read("t", 0, |seen| {
        found += 1;
        let text = std::str::from_utf8(seen.value.as_deref().unwrap()).unwrap();
        let (life, number) = text.split_once(' ').unwrap();
        let (life, number): (usize, u64) = (life.parse().unwrap(), number.parse().unwrap());
        lost += number.saturating_sub(next[life]);
        duplicated += u64::from(number < next[life]);
        next[life] = next[life].max(number + 1);
    });
    lost += acknowledged.iter().zip(&next).map(|(sent, there)| sent.saturating_sub(*there)).sum::<u64>();
    println!(
        "{} processes, {faults:?}: {} acknowledged, {found} replicated, {duplicated} duplicated, {lost} lost, \
         {failed_mirrors} mirrors failed",
        acknowledged.len(),
        acknowledged.iter().sum::<u64>(),
    );
    assert_eq!((duplicated, lost, failed_mirrors), (0, 0, 0));
    assert!(0 < found);
    std::fs::remove_dir_all(dir).unwrap();
}
