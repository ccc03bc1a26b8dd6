//! Throughput to and from a Kafka cluster, compared with plain `rdkafka` with the same settings, and the overhead of a
//! mirror for the application whose records it replicates.
//!
//! ```text
//! cargo bench --manifest-path cli/Cargo.toml --bench cluster [-- WORDS OF A LINE]
//! ```
//!
//! Apache Kafka runs on the same machine: see `tests/kafka/README.md`. Each result is the median of several rounds that
//! alternate between the two sides.

#![expect(clippy::unwrap_used, reason = "a panic is how a benchmark fails")]
#![expect(clippy::print_stdout, reason = "prints the benchmark's results")]

#[path = "../tests/kafka/mod.rs"]
mod kafka;

use std::time::{Duration, Instant};

use kafka::Kafka;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::{
    AutoOffsetReset, Broker, Compression, ConsumerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

const ROUNDS: usize = 5;

/// Records per round. The next constant is the size of each record in bytes.
const COUNT: usize = 1_500_000;
const SIZE: usize = 300;

/// The number of records in one of the mirror's 32 MiB transactions.
const RECORDS_PER_TRANSACTION: usize = (32 << 20) / SIZE;

fn main() {
    if std::env::args().any(|argument| argument == "--test") {
        return;
    }
    let Some(kafka) = Kafka::start() else { return };
    println!("records per second ({SIZE} bytes each), median of {ROUNDS} rounds of {COUNT}\n");
    println!("{:<44} {:>10} {:>10} {:>7}", "", "thalweg", "rdkafka", "ratio");
    compare("handed over by a mirror", |round| mirror(&kafka, round), |round| transactions(&kafka, round));
    compare("sent by a producer", |round| send(&kafka, round), |round| send_with_rdkafka(&kafka, round));
    compare("polled by a consumer", |_| poll(&kafka), |_| poll_with_rdkafka(&kafka));
    println!("\n{:<44} {:>10} {:>10} {:>7}", "", "mirrored", "alone", "ratio");
    compare("sent to a broker, the cluster is away", |_| local(true), |_| local(false));
}

fn compare(what: &str, mut ours: impl FnMut(usize) -> Duration, mut others: impl FnMut(usize) -> Duration) {
    let filter = std::env::args().skip(1).find(|argument| !argument.starts_with("--"));
    if filter.is_some_and(|filter| !what.contains(&filter)) {
        return;
    }
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        times[0].push(ours(round));
        times[1].push(others(round));
    }
    let [ours, others] = times.map(|mut times| {
        times.sort_unstable();
        COUNT as f64 / times[ROUNDS / 2].as_secs_f64()
    });
    println!("{what:<44} {ours:>10.0} {others:>10.0} {:>6.0}%", 100.0 * ours / others);
}

fn time(work: impl FnOnce()) -> Duration {
    let began = Instant::now();
    work();
    began.elapsed()
}

/// Returns a record value that compresses about as well as a typical log line.
fn value(number: usize) -> Vec<u8> {
    let mut value = format!("{number} GET /orders/{} 200 ", number * 7919 % 100_003).into_bytes();
    value.resize_with(SIZE / 2, || b'.');
    let mut state = number as u64;
    value.resize_with(SIZE, || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    });
    value
}

fn fill(broker: &Broker) {
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Interval)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    (0..COUNT).for_each(|number| producer.send(ProducerRecord::new("t", &value(number))).unwrap().detach());
    producer.close().unwrap();
}

fn mirror(kafka: &Kafka, round: usize) -> Duration {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    fill(&broker);
    let config = MirrorConfig::new(kafka.address()).rename(move |topic| format!("mirrored-{topic}-{round}"));
    let mirror = broker.mirror(config).unwrap();
    time(|| mirror.run_once().unwrap())
}

/// Returns a client configuration with the mirror's producer settings.
fn client(kafka: &Kafka) -> ClientConfig {
    let mut client = ClientConfig::new();
    client.set("bootstrap.servers", kafka.address()).set("compression.type", "lz4").set("linger.ms", "20");
    client.set("batch.size", "1000000");
    client
}

fn send_all(producer: &BaseProducer, topic: &str, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let value = value(number);
        let mut record = BaseRecord::<[u8], [u8]>::to(topic).partition(0).payload(&value);
        while let Err((error, again)) = producer.send(record) {
            assert_eq!(error, KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull));
            producer.poll(Duration::from_millis(1));
            record = again;
        }
    }
}

fn transactions(kafka: &Kafka, round: usize) -> Duration {
    let topic = format!("alone-{round}");
    kafka.create(&topic, 1, &[]);
    let id = format!("alone-{round}");
    time(|| {
        let producer: BaseProducer = client(kafka).set("transactional.id", &id).create().unwrap();
        producer.init_transactions(Duration::from_secs(30)).unwrap();
        for first in (0..COUNT).step_by(RECORDS_PER_TRANSACTION) {
            producer.begin_transaction().unwrap();
            send_all(&producer, &topic, first..(first + RECORDS_PER_TRANSACTION).min(COUNT));
            producer.commit_transaction(Duration::from_secs(30)).unwrap();
        }
    })
}

fn send(kafka: &Kafka, round: usize) -> Duration {
    let cluster = Cluster::connect(kafka.address()).unwrap();
    let topic = format!("sent-{round}");
    cluster.create_topic(&topic, 1, TopicConfig::new()).unwrap();
    let config = ProducerConfig::new().compression_type(Compression::Lz4).linger(Duration::from_millis(20));
    let config = config.batch_size(1_000_000).buffer_memory(1 << 30);
    time(|| {
        let producer = cluster.producer(config).unwrap();
        let acks: Vec<_> =
            (0..COUNT).map(|number| producer.send(ProducerRecord::new(&topic, &value(number))).unwrap()).collect();
        acks.into_iter().for_each(|ack| drop(ack.wait().unwrap()));
    })
}

fn send_with_rdkafka(kafka: &Kafka, round: usize) -> Duration {
    let topic = format!("sent-alone-{round}");
    kafka.create(&topic, 1, &[]);
    time(|| {
        let producer: BaseProducer = client(kafka).set("enable.idempotence", "true").create().unwrap();
        send_all(&producer, &topic, 0..COUNT);
        producer.flush(Duration::from_secs(60)).unwrap();
    })
}

fn poll(kafka: &Kafka) -> Duration {
    let cluster = Cluster::connect(kafka.address()).unwrap();
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(5000);
    time(|| {
        let mut consumer = cluster.consumer(config).unwrap();
        consumer.assign(&[TopicPartition::new("sent-0", 0)]).unwrap();
        let mut count = 0;
        while count < COUNT {
            let records = consumer.poll(Duration::from_secs(30)).unwrap();
            count += records.iter().filter(|record| record.value().is_some_and(|value| value.len() == SIZE)).count();
        }
    })
}

fn poll_with_rdkafka(kafka: &Kafka) -> Duration {
    time(|| {
        let consumer: BaseConsumer = client(kafka).set("group.id", "alone").create().unwrap();
        let mut all = TopicPartitionList::new();
        all.add_partition_offset("sent-0", 0, Offset::Beginning).unwrap();
        consumer.assign(&all).unwrap();
        for _ in 0..COUNT {
            let message = consumer.poll(Duration::from_secs(30)).unwrap().unwrap();
            assert_eq!(message.payload().unwrap().len(), SIZE);
        }
    })
}

/// Times sending to a local topic, with or without a mirror that is retrying an unreachable cluster.
fn local(has_mirror: bool) -> Duration {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Interval)).unwrap();
    let mirror = broker.mirror(MirrorConfig::new("127.0.0.1:1")).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    std::thread::scope(|scope| {
        if has_mirror {
            scope.spawn(|| mirror.run());
            std::thread::sleep(Duration::from_millis(300));
        }
        let took = time(|| {
            for number in 0..COUNT {
                producer.send(ProducerRecord::new("t", &value(number))).unwrap().detach();
            }
            producer.flush().unwrap();
        });
        mirror.stop();
        took
    })
}
