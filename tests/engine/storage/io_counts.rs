//! The write calls, syncs and written bytes of durable operations, compared with a checked-in table.
//!
//! A simulated broker has no threads, so the counts are exact. They exclude background work, which runs between the operations.
//! The disk has writable maps, as ext4 does. The zeros that precede a map count as a write.

use std::fmt::Write;
use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{Broker, BrokerConfig, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::{SimulatedBroker, tp};

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/instructions/counts-io.txt");
/// Enough for every partition to have its map during the counted operations.
const OPERATIONS: usize = 100;
const VALUE: [u8; 300] = [7; 300];

type Operation = Box<dyn FnMut()>;
type Prepare = fn(&Broker) -> Operation;

/// Sends `count` records to the partitions in turn, and then waits for all.
fn records(broker: &Broker, partitions: i32, count: i32) -> Operation {
    broker.create_topic("t", partitions, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    Box::new(move || {
        let send = |number| producer.send(ProducerRecord::new("t", &VALUE).partition(number % partitions)).unwrap();
        (0..count).map(send).collect::<Vec<_>>().into_iter().for_each(|ack| _ = ack.wait().unwrap());
    })
}

/// Commits nine records in three partitions, and an offset.
fn transaction(broker: &Broker) -> Operation {
    broker.create_topic("t", 3, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    let group = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap().group_metadata().unwrap();
    Box::new(move || {
        producer.begin_transaction().unwrap();
        (0..9)
            .for_each(|number| producer.send(ProducerRecord::new("t", &VALUE).partition(number % 3)).unwrap().detach());
        producer.send_offsets_to_transaction(&[(tp(0), 0.into())], &group).unwrap();
        producer.commit_transaction().unwrap();
    })
}

/// Pushes a job, takes it, and accepts it.
fn job(broker: &Broker) -> Operation {
    let queue = broker.queue("jobs").unwrap();
    Box::new(move || {
        queue.job(VALUE).push().wait().unwrap();
        queue.take(Duration::ZERO).unwrap().unwrap().accept().wait().unwrap();
    })
}

fn offset_commit(broker: &Broker) -> Operation {
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let (mut consumer, mut offset) = (broker.consumer(ConsumerConfig::new().group_id("g")).unwrap(), 0);
    Box::new(move || {
        offset += 1;
        consumer.commit_sync_offsets(&[(tp(0), offset.into())]).unwrap();
    })
}

/// Returns the write calls, syncs and written KiB of one operation. It averages over `operations`, after as many for a warm-up.
fn count(config: BrokerConfig, prepare: Prepare, operations: usize) -> [f64; 3] {
    let SimulatedBroker { broker, disk, store: _store } = SimulatedBroker::new(config);
    disk.enable_write_maps();
    let (mut operation, background, mut counted) = (prepare(&broker), Background::of(&broker), Vec::new());
    for _ in 0..2 * operations {
        let start = disk.operations();
        operation();
        counted.push(start..disk.operations());
        background.run_due();
    }
    let history = disk.history();
    let measured = || counted[operations..].iter().flat_map(|range| &history[range.clone()]);
    let writes = || measured().filter(|it| it.kind == "write");
    let syncs = measured().filter(|it| it.kind.starts_with("sync")).count();
    let kibibytes = writes().map(|it| it.len).sum::<u64>() as f64 / 1024.0;
    [writes().count() as f64, syncs as f64, kibibytes].map(|total| total / operations as f64)
}

#[test]
fn durable_operations_cost_what_the_table_says() {
    let rows: [(_, Prepare); 7] = [
        ("1 record", |broker| records(broker, 1, 1)),
        ("100 records in 1 partition", |broker| records(broker, 1, 100)),
        ("100 records in 16 partitions", |broker| records(broker, 16, 100)),
        ("256 records in 64 partitions", |broker| records(broker, 64, 256)),
        ("transaction", transaction),
        ("job", job),
        ("offset commit", offset_commit),
    ];
    let mut table = "# For one durable operation: THALWEG_RENEW=1 cargo test --test engine io_counts\n".to_owned();
    writeln!(table, "{:<30}{:>8}{:>8}{:>8}", "#", "writes", "syncs", "KiB").unwrap();
    for (name, prepare) in rows {
        let [writes, syncs, kibibytes] = count(BrokerConfig::new(), prepare, OPERATIONS);
        writeln!(table, "{name:<30}{writes:>8.1}{syncs:>8.1}{kibibytes:>8.0}").unwrap();
    }
    if std::env::var_os("THALWEG_RENEW").is_some() {
        std::fs::write(TABLE, &table).unwrap();
    }
    assert!(std::fs::read_to_string(TABLE).unwrap().lines().eq(table.lines()), "the counts are now:\n{table}");
}

#[test]
fn counts_show_the_syncs_that_the_journal_saves() {
    let syncs = |config| count(config, transaction, 20)[1]; // all within the journal's first file
    assert_eq!([BrokerConfig::new(), BrokerConfig::new().journal_max_bytes(0)].map(syncs), [1.0, 5.0]);
}
