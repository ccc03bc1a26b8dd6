//! A stress test of backpressure. Eight threads use every send method of a producer with little memory, while topics
//! are created, altered and deleted and the producer is flushed and closed. Every acknowledgement must complete, every
//! callback must run once, and all memory must be released.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use thalweg::scheduler::{self, thread};
use thalweg::{Broker, Compression, ErrorKind, Producer, ProducerConfig, ProducerRecord, TopicConfig};

use crate::random::Random;
use crate::search_size::search_size;
use crate::support::{block_on, used_memory, with_schedules};

const THREADS: u64 = 8;
const RECORDS: u64 = 150;

#[derive(Default)]
struct Counts {
    /// Callbacks that were registered, and callbacks that ran.
    registered: AtomicU64,
    called: AtomicU64,
    /// Records that were acknowledged, that failed, and that the send call rejected.
    stored: AtomicU64,
    failed: AtomicU64,
    rejected: AtomicU64,
}

#[test]
fn all_sends_complete_without_leaking_buffer_memory_under_random_load() {
    let rounds: u64 = search_size(6, 20);
    let counts = Arc::new(Counts::default());
    let shared = Arc::clone(&counts);
    with_schedules(rounds, move || round(scheduler::random(), &shared));
    let _ = writeln!(std::io::stdout(), "{}", counts.text());
    assert!(counts.stored.load(Ordering::Relaxed) > 0 && counts.failed.load(Ordering::Relaxed) > 0);
}

fn topic(random: &mut Random) -> TopicConfig {
    let config = TopicConfig::new().max_message_bytes([300, 2000, 1 << 20][random.below_u64(3) as usize]);
    if random.below_u64(3) == 0 { config.compression_type(Compression::Lz4) } else { config }
}

fn round(seed: u64, counts: &Arc<Counts>) {
    let memory = std::path::Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let mut random = Random(seed);
    broker.create_topic("stays", 2, topic(&mut random)).unwrap();
    let config = ProducerConfig::new()
        .buffer_memory([1500, 4000, 20_000][random.below_u64(3) as usize])
        .batch_size([0, 500, 16_384][random.below_u64(3) as usize])
        .linger(Duration::from_millis([0, 5][random.below_u64(2) as usize]))
        .max_block(Duration::from_millis(300));
    let producer = broker.producer(config).unwrap();
    let is_over = AtomicBool::new(false);
    let closes_early = random.below_u64(3) == 0;
    thread::scope(|scope| {
        let senders: Vec<_> = (0..THREADS)
            .map(|thread| {
                let producer = &producer;
                scope.spawn(move || send(producer, Random(seed << 8 | thread), counts))
            })
            .collect();
        scope.spawn(|| change_topics(&broker, &is_over, Random(!seed)));
        scope.spawn(|| {
            let mut random = Random(seed ^ 0xf1);
            for _ in 0..random.below_u64(20) {
                let _ = producer.flush(); // a topic may go meanwhile
            }
            if closes_early {
                let timeout = Duration::from_millis(random.below_u64(20));
                let _ = producer.close_timeout(timeout);
            }
        });
        for sender in senders {
            sender.join().unwrap();
        }
        is_over.store(true, Ordering::Release);
    });
    let _ = producer.close();
    let registered = counts.registered.load(Ordering::Acquire);
    if closes_early {
        // The second close does not wait, and a background thread may still be completing a batch.
        thread::sleep(Duration::from_millis(100));
    }
    let called = counts.called.load(Ordering::Acquire);
    assert_eq!(registered, called, "every registered callback must run");
    thread::sleep(Duration::from_millis(100)); // the writer releases the memory of a batch after acknowledging it
    assert_eq!(used_memory(&producer), 0);
}

/// Creates, alters and deletes topics until `is_over` is set.
fn change_topics(broker: &Broker, is_over: &AtomicBool, mut random: Random) {
    let mut partitions = 2;
    while !is_over.load(Ordering::Acquire) {
        let config = topic(&mut random);
        match random.below_u64(5) {
            0 => _ = broker.create_topic("comes", 1 + random.below_u64(3) as i32, config),
            1 => _ = broker.delete_topic("comes"),
            2 if partitions < 6 => {
                partitions += 1;
                broker.create_partitions("stays", partitions).unwrap();
            }
            _ => _ = broker.alter_topic("stays", config).unwrap(),
        }
        thread::sleep(Duration::from_millis(random.below_u64(20)));
    }
}

fn send(producer: &Producer, mut random: Random, counts: &Arc<Counts>) {
    let value = vec![b'v'; 1200];
    let mut acks = Vec::new();
    for _ in 0..RECORDS {
        let topic = if random.below_u64(4) == 0 { "comes" } else { "stays" };
        let record = ProducerRecord::new(topic, &value[..random.below_u64(1200) as usize]).key("k");
        let sent = match random.below_u64(5) {
            0 => producer.try_send(record).map_err(|rejected| rejected.error),
            1 => block_on(producer.send_async(record)),
            2 => {
                let records = [record.clone(), record.clone(), record];
                match producer.send_all(records) {
                    Ok(all) => {
                        for outcome in all.wait_each() {
                            counts.record(outcome.map(drop));
                        }
                        continue;
                    }
                    Err(error) => Err(error),
                }
            }
            _ => producer.send(record),
        };
        match sent {
            Ok(ack) if random.below_u64(3) == 0 => {
                counts.registered.fetch_add(1, Ordering::AcqRel);
                let counts = Arc::clone(counts);
                ack.on_complete(move |outcome| {
                    counts.called.fetch_add(1, Ordering::AcqRel);
                    counts.record(outcome.map(drop));
                });
            }
            Ok(ack) => acks.push(ack),
            Err(error) => {
                let is_known = matches!(error.kind(), ErrorKind::Closed | ErrorKind::BufferExhausted { .. });
                assert!(is_known, "{error}");
                counts.rejected.fetch_add(1, Ordering::Relaxed);
            }
        }
        if random.below_u64(20) == 0 {
            for ack in acks.drain(..) {
                counts.record(block_on(ack).map(drop));
            }
        }
    }
    for ack in acks {
        counts.record(ack.wait().map(drop));
    }
}

impl Counts {
    fn record(&self, outcome: thalweg::Result<()>) {
        let count = if outcome.is_ok() { &self.stored } else { &self.failed };
        count.fetch_add(1, Ordering::Relaxed);
    }

    fn text(&self) -> String {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        format!(
            "{} stored, {} failed, {} rejected, {} of {} callbacks",
            load(&self.stored),
            load(&self.failed),
            load(&self.rejected),
            load(&self.called),
            load(&self.registered)
        )
    }
}
