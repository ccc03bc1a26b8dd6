//! A replica behind a relay with 80 ms per request and 10 Mbit/s in each direction. The two parts have a relay each.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use thalweg::replica::{Replica, RestoreOptions};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use crate::minio::{Minio, s3_config};
use crate::relay::{Relay, Treatment};
use crate::support::{directory, size, time};
use crate::{p99, sampling};

const LINK_BYTES_PER_SECOND: f64 = 1_250_000.0;

/// The writer sends records of this size, with their framing, at a fifth of the link's rate.
const RECORD_BYTES: usize = 2500;
const TICK: Duration = Duration::from_millis(10);

pub(crate) fn measure(minio: &Minio) {
    thread::scope(|scope| {
        scope.spawn(|| busy_writer(minio));
        first_upload_and_restore(minio);
    });
}

/// Returns a relay, and the settings for it. A close with these is like a kill for the replica.
fn connect(minio: &Minio, prefix: &str) -> (Relay, BrokerConfig) {
    let relay = Relay::start(minio.address, Duration::from_millis(size(80, 1)), LINK_BYTES_PER_SECOND);
    let config = s3_config(relay.address, prefix).replica_close_timeout(Duration::from_millis(1));
    (relay, config)
}

/// Opens the directory, and writes to it while `work` runs.
fn while_writing<T>(dir: &std::path::Path, config: &BrokerConfig, work: impl FnOnce(&Broker) -> T) -> T {
    let (broker, is_done) = (Broker::open_with(dir, config.clone()).unwrap(), AtomicBool::new(false));
    broker.create_topic_if_missing("t", 8, TopicConfig::new()).unwrap();
    let result = thread::scope(|scope| {
        scope.spawn(|| {
            let (producer, start) = (broker.producer(ProducerConfig::new()).unwrap(), Instant::now());
            for tick in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                sleep((TICK * tick).saturating_sub(start.elapsed()));
                let record = ProducerRecord::new("t", &[7; RECORD_BYTES - 70]).partition((tick % 8).cast_signed());
                producer.send(record).unwrap().detach();
            }
        });
        let result = work(&broker);
        is_done.store(true, Ordering::Relaxed);
        result
    });
    let _ = broker.close(); // it has no time to flush
    result
}

/// Waits for the first point of a process, or until `deadline`.
fn wait_for_point(broker: &Broker, deadline: Instant) -> bool {
    let replica = broker.replica().unwrap();
    while replica.stats().newest_point.is_none() && Instant::now() < deadline {
        sleep(TICK);
    }
    replica.stats().newest_point.is_some()
}

fn busy_writer(minio: &Minio) {
    let (dir, (relay, config)) = (directory(), connect(minio, "busy"));
    let (run, deadline) = (Duration::from_secs(size(1150, 1)), Instant::now() + crate::HOUR);
    let ((), ages) = while_writing(dir.path(), &config, |broker| {
        wait_for_point(broker, deadline);
        let replica = broker.replica().unwrap();
        let age = || Some((UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - replica.stats().newest_point?) as f64);
        sampling(age, || sleep(run))
    });
    let share = relay.uploaded_bytes() as f64 / LINK_BYTES_PER_SECOND / run.as_secs_f64();
    let worst = ages.iter().copied().fold(0.0, f64::max);
    println!("age of the newest point: p99 {:.0} ms, worst {worst:.0} ms, with {share:.2} of the link", p99(ages));
    let start = |_| {
        let started = Instant::now();
        while_writing(dir.path(), &config, |broker| {
            wait_for_point(broker, deadline);
            let first_point = started.elapsed();
            sleep(Duration::from_secs(size(5, 0)).saturating_sub(first_point));
            first_point
        })
    };
    println!("from a start to its first point: {:.2?}", Vec::from_iter((0..size(9, 1)).map(start)));
    let replica = Replica::open_with(&s3_config(minio.address, "busy")).unwrap();
    assert_eq!(replica.verify_deep(directory().path()).unwrap().problems, [""; 0]);
}

fn first_upload_and_restore(minio: &Minio) {
    let (dir, (relay, config)) = (directory(), connect(minio, "first"));
    let (data, bytes) = (dir.path().join("data"), size(256_u64 << 20, 1 << 18));
    let broker = Broker::open(&data).unwrap();
    broker.create_topic("t", 8, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new().batch_size(64 << 10)).unwrap();
    (0..bytes >> 10).for_each(|number| _ = producer.send(ProducerRecord::new("t", &[number as u8; 1015])).unwrap());
    drop(producer);
    broker.close().unwrap();
    let is_complete = |_: &u32| {
        let broker = Broker::open_with(&data, config.clone()).unwrap();
        (wait_for_point(&broker, Instant::now() + Duration::from_secs(20)), broker.close()).0
    };
    let (runs, ratio) = ((1..100).find(is_complete).unwrap(), relay.uploaded_bytes() as f64 / bytes as f64);
    println!("a first upload of {} MiB takes {runs} runs of 20 s, and sends {ratio:.2} times the bytes", bytes >> 20);

    let mut count = 0;
    relay.set_rule(move |_| {
        count += 1;
        [Treatment::Throttle, Treatment::Break].get(count % 10).copied().unwrap_or(Treatment::Pass)
    });
    let restore =
        || _ = Replica::open_with(&config).unwrap().restore(dir.path().join("copy"), &RestoreOptions::new()).unwrap();
    println!("its restore takes {:.0?} while a fifth of the requests fail", time(restore));
}
