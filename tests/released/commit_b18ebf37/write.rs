//! Writes the directory that `readers.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit b18ebf37.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::queue::{End, JobId};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, OnCorruption, ProducerConfig, ProducerRecord, QueueConfig, TopicConfig,
    TopicPartition,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn main() {
    let out = Path::new(&std::env::args().nth(1).unwrap()).join("readers");
    fs::create_dir_all(&out).unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(out.join("data"), BrokerConfig::new().store_reserve_bytes(4096)).unwrap();
    write_buffer(&broker);
    write_released_log(&broker);
    write_start_position(&broker);
    write_overtaken_group(&broker);
    let job = write_letter_of_letter(&disk, &broker);
    fs::write(out.join("time.txt"), format!("{}\n", disk.clock().timestamp())).unwrap();
    fs::write(out.join("jobs.tsv"), format!("payment\t{job}\n")).unwrap();
    broker.close().unwrap();
}

/// Appends a record for each number, with that number as its one byte.
fn append(broker: &Broker, topic: &str, numbers: std::ops::Range<u8>) {
    let mut writer = broker.partition_writer(&TopicPartition::new(topic, 0)).unwrap();
    for number in numbers {
        writer.append(ProducerRecord::new(topic, &[number])).unwrap();
    }
}

fn commit(broker: &Broker, group: &str, topic: &str, offset: i64) {
    broker.alter_group_offsets(group, &[(TopicPartition::new(topic, 0), offset.into())]).unwrap();
}

fn write_buffer(broker: &Broker) {
    let config = TopicConfig::new().retention(Some(DAY)).retention_groups(&["fast", "slow"]);
    broker.create_topic("buffer", 1, config.on_corruption(OnCorruption::Skip)).unwrap();
    append(broker, "buffer", 0..10);
    commit(broker, "fast", "buffer", 7);
    commit(broker, "slow", "buffer", 3);
}

fn write_released_log(broker: &Broker) {
    broker.create_topic("released", 1, TopicConfig::new().retention(Some(DAY))).unwrap();
    append(broker, "released", 0..10);
    broker.partition(&TopicPartition::new("released", 0)).unwrap().release(4).unwrap();
}

fn write_start_position(broker: &Broker) {
    broker.create_topic("events", 1, TopicConfig::new().retention(None)).unwrap();
    append(broker, "events", 0..2);
    let name = TopicPartition::new("events", 0);
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id("new").enable_auto_commit(false)).unwrap();
    consumer.assign(std::slice::from_ref(&name)).unwrap();
    assert_eq!(consumer.position(&name).unwrap(), 2);
    consumer.close().unwrap();
    append(broker, "events", 2..5);
}

fn write_overtaken_group(broker: &Broker) {
    broker.create_topic("transfers", 1, TopicConfig::new().retention(None)).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("transfers")).unwrap();
    producer.init_transactions().unwrap();
    for _ in 0..3 {
        producer.begin_transaction().unwrap();
        for change in ["debit", "credit"] {
            producer.send(ProducerRecord::new("transfers", change)).unwrap().detach();
        }
        producer.commit_transaction().unwrap();
    }
    commit(broker, "late", "transfers", 0);
    broker.partition(&TopicPartition::new("transfers", 0)).unwrap().delete_records(6).unwrap();
}

fn write_letter_of_letter(disk: &SimulatedDisk, broker: &Broker) -> JobId {
    let run_background_work = || {
        disk.clock().advance(Duration::from_secs(1));
        Background::of(broker).run().unwrap();
    };
    let payments = broker.queue("payments").unwrap();
    let job = payments.job("payment").push().wait().unwrap().id;
    payments.run_due(|_| End::Reject("declined".to_owned())).unwrap();
    run_background_work();
    let letters = broker.queue_with("dlq.payments", QueueConfig::new().max_attempts(1)).unwrap();
    letters.run_due(|_| End::Fail("the bank is down".to_owned())).unwrap();
    run_background_work();
    assert_eq!(broker.dead_letters("dlq.payments").unwrap().len(), 1);
    job
}
