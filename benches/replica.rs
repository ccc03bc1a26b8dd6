//! What a replica in S3 costs, against a real server on loopback.
//!
//! `cargo bench -p thalweg-benches --features s3 --bench replica`. It needs `minio`, or its path in `THALWEG_MINIO`.
//! The server's files are in `/dev/shm`, so that its writes do not reach the
//! broker's disk. `THALWEG_BENCH_GIB` is the size of the restore, and measures nothing else.
//! `THALWEG_BENCH_LINK=1` measures only a slow link, which takes 20 minutes.

#![expect(clippy::unwrap_used, clippy::print_stdout, clippy::disallowed_methods, reason = "this is a benchmark")]

#[path = "../cli/tests/replica/minio.rs"]
mod minio;
#[path = "../cli/tests/replica/relay.rs"]
#[expect(dead_code, reason = "only the tests leave requests unanswered")]
mod relay;
#[path = "replica/slow_link.rs"]
mod slow_link;
mod support;

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use minio::{Minio, s3_config};
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, ObjectStoreExt};
use support::{median, size};
use thalweg::replica::{Replica, RestoreOptions};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

const PUSHERS: u32 = 8;
const HOUR: Duration = Duration::from_secs(3600);

fn main() {
    let store = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let Some(minio) = Minio::start(store.path()) else { return };
    if let Ok(gib) = std::env::var("THALWEG_BENCH_GIB") {
        return restore(&minio, gib.parse::<u64>().unwrap() << 30);
    }
    if std::env::var_os("THALWEG_BENCH_LINK").is_some() {
        return slow_link::measure(&minio);
    }
    jobs(&minio);
    requests(&minio);
    restore(&minio, size(1 << 30, 1 << 20));
    if support::is_test() {
        slow_link::measure(&minio);
    }
}

fn p99(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() * 99 / 100).copied().unwrap_or(f64::NAN)
}

/// Runs `work`, and calls `sample` every 10 ms meanwhile.
fn sampling<T>(sample: impl Fn() -> Option<f64> + Sync, work: impl FnOnce() -> T) -> (T, Vec<f64>) {
    let (is_done, sample) = (&AtomicBool::new(false), &sample);
    thread::scope(|scope| {
        let ticks = || std::iter::repeat_with(|| thread::sleep(Duration::from_millis(10)));
        let sampler = scope.spawn(move || {
            ticks().take_while(|()| !is_done.load(Ordering::Relaxed)).filter_map(|()| sample()).collect()
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        (result, sampler.join().unwrap())
    })
}

/// Pushes durable jobs of 200 bytes to a queue with workers. Returns the jobs per second, and the p99 of a push and of the newest
/// point's age, in milliseconds.
fn push_jobs(config: BrokerConfig, per_second: Option<u32>, time: Duration) -> [f64; 3] {
    let dir = support::directory();
    let broker = Broker::open_with(dir.path(), config.replica_close_timeout(Duration::from_millis(1))).unwrap();
    let (queue, replica) = (broker.queue("jobs").unwrap(), broker.replica().ok());
    let age =
        || Some((UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - replica.as_ref()?.stats().newest_point?) as f64);
    let push = |start: Instant| {
        let mut latencies = Vec::new();
        while start.elapsed() < time {
            let due = per_second.map(|rate| start + Duration::from_secs(1) * latencies.len() as u32 * PUSHERS / rate);
            thread::sleep(due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now())));
            let begun = Instant::now();
            queue.push([7; 200]).unwrap().wait().unwrap();
            latencies.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        latencies
    };
    let (latencies, ages) = sampling(age, || {
        thread::scope(|scope| {
            scope.spawn(|| queue.work(4, |_| ()).unwrap());
            let (now, push) = (Instant::now(), &push);
            let pushers: Vec<_> =
                (0..PUSHERS).map(|it| scope.spawn(move || push(now + Duration::from_micros(500) * it))).collect();
            let latencies: Vec<_> = pushers.into_iter().flat_map(|pusher| pusher.join().unwrap()).collect();
            queue.close(HOUR).unwrap();
            latencies
        })
    });
    [latencies.len() as f64 / time.as_secs_f64(), p99(latencies), p99(ages)]
}

fn jobs(minio: &Minio) {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (time, rounds) = size((Duration::from_secs(5), 3), (Duration::from_millis(50), 1));
    for (name, rate) in [("2,000 jobs a second", Some(2000)), ("as many as 8 threads push", None)] {
        let round = |round| {
            let configs =
                [BrokerConfig::new(), s3_config(minio.address, &format!("jobs-{}-{round}", rate.unwrap_or(0)))];
            let [without, with] = configs.map(|config| push_jobs(config, rate, time));
            [without, with, push_jobs(s3_config(silent.local_addr().unwrap(), "p"), rate, time)]
        };
        let rounds: Vec<_> = (0..rounds).map(round).collect();
        println!("{name}, medians of {} rounds", rounds.len());
        for (index, store) in ["no replica", "replica", "hanging store"].into_iter().enumerate() {
            let [jobs, push, age] = [0, 1, 2].map(|figure| median(rounds.iter().map(|round| round[index][figure])));
            let [jobs_ratio, push_ratio] =
                [0, 1].map(|figure| median(rounds.iter().map(|round| round[index][figure] / round[0][figure])));
            println!(
                "  {store:14} {jobs:7.0} jobs/s ({jobs_ratio:.2}), p99 of a push {push:.2} ms ({push_ratio:.2}), p99 of the age {age:.0} ms"
            );
        }
    }
}

fn requests(minio: &Minio) {
    for partitions in [1, size(1000, 10)] {
        let dir = support::directory();
        let config = s3_config(minio.address, &format!("requests-{partitions}")).replica_interval(HOUR);
        let broker = Broker::open_with(dir.path(), config).unwrap();
        broker.create_topic("t", partitions, TopicConfig::new().durability(Durability::Os)).unwrap();
        let (producer, replica) = (broker.producer(ProducerConfig::new()).unwrap(), broker.replica().unwrap());
        let flush_ten_times = |partitions: i32| {
            replica.flush(HOUR).unwrap();
            let before = replica.stats();
            for _ in 0..10 {
                (0..partitions).for_each(|it| _ = producer.send(ProducerRecord::new("t", "v").partition(it)).unwrap());
                producer.flush().and_then(|()| replica.flush(HOUR)).unwrap();
            }
            (replica.stats().requests - before.requests, replica.stats().puts - before.puts)
        };
        let ((requests, puts), (_, idle_puts)) = (flush_ten_times(partitions), flush_ten_times(0));
        println!(
            "{partitions} partitions: ten flushed points take {requests} requests, of which {puts} are puts; idle, {idle_puts} puts"
        );
    }
}

/// Runs `work`, and returns its seconds and the most heap that it has added, in MiB. The heap is known only on Linux.
fn measure(work: impl FnOnce()) -> (f64, f64) {
    let anonymous = || {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
    };
    let before = anonymous().unwrap_or(0.0);
    let (time, samples) = sampling(anonymous, || support::time(work));
    (time.as_secs_f64(), samples.into_iter().fold(before, f64::max) - before)
}

fn restore(minio: &Minio, bytes: u64) {
    let (dir, config) = (support::directory(), s3_config(minio.address, "restore"));
    let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
    let broker = Broker::open(&data).unwrap();
    broker.create_topic("t", 8, TopicConfig::new().durability(Durability::Os).segment_bytes(128 << 20)).unwrap();
    let producer = broker.producer(ProducerConfig::new().batch_size(64 << 10)).unwrap();
    (0..bytes >> 10).for_each(|number| _ = producer.send(ProducerRecord::new("t", &[number as u8; 1015])).unwrap());
    drop(producer);
    broker.close().unwrap();
    let (seconds, heap) =
        measure(|| Broker::open_with(&data, config.clone().replica_close_timeout(HOUR)).unwrap().close().unwrap());
    println!("{} MiB: the first upload takes {seconds:.1} s and {heap:.0} MiB of heap", bytes >> 20);
    std::fs::remove_dir_all(&data).unwrap();
    for _ in 0..if bytes == 1 << 30 { 3 } else { 1 } {
        let (seconds, heap) =
            measure(|| _ = Replica::open_with(&config).unwrap().restore(&copy, &RestoreOptions::new()).unwrap());
        std::fs::remove_dir_all(&copy).unwrap();
        let (bare, _) = measure(|| download(minio, &copy));
        std::fs::remove_dir_all(&copy).unwrap();
        println!(
            "  a restore takes {seconds:.1} s and {heap:.0} MiB of heap, and a download {bare:.1} s ({:.2})",
            seconds / bare
        );
    }
}

/// Downloads the packs into files, three at a time, and syncs each.
fn download(minio: &Minio, target: &Path) {
    #[allow(deprecated, reason = "the library uses this provider too")]
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let builder = AmazonS3Builder::new().with_endpoint(format!("http://{}", minio.address)).with_allow_http(true);
    let builder = builder.with_access_key_id(minio::KEY_ID).with_secret_access_key(minio::SECRET);
    let (store, runtime) =
        (builder.with_bucket_name(minio::BUCKET).build().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let packs = runtime.block_on(store.list_with_delimiter(Some(&"restore/0000000001/packs".into()))).unwrap().objects;
    let next = AtomicUsize::new(0);
    std::fs::create_dir(target).unwrap();
    let copy_packs = || {
        while let Some(pack) = packs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let bytes = runtime.block_on(async { store.get(&pack.location).await?.bytes().await }).unwrap();
            let mut file = std::fs::File::create(target.join(pack.location.filename().unwrap())).unwrap();
            file.write_all(&bytes).and_then(|()| file.sync_data()).unwrap();
        }
    };
    thread::scope(|scope| (0..3).for_each(|_| _ = scope.spawn(copy_packs)));
}
