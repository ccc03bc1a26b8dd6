//! The child process, which runs all kinds of operations concurrently until it is killed.

use std::collections::VecDeque;
use std::future::Future;
use std::io::Write;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::task::{Context, Poll, Wake};
use std::thread::Thread;
use std::time::Duration;

use thalweg::{
    Ack, AutoOffsetReset, Broker, Consumer, ConsumerConfig, Durability, Error, Producer, ProducerConfig,
    ProducerRecord, RecordMetadata, TopicConfig, TopicPartition,
};

use super::values::{LANES, id, value};
use crate::random::Random;
use crate::search_size::search_size;

/// The topics that the consumer group reads. Offsets of the deletable topic are committed by another group.
pub(crate) const SUBSCRIBED: [&str; 2] = ["kept", "retained"];

/// The lowest `retention.bytes` that the topic `retained` ever has. The sample writes less, so it retains less.
pub(crate) fn retention_bytes_min() -> u64 {
    search_size(2000, 50_000)
}

/// The number of lanes that all senders use. The remaining lanes are the partitions of the topic `deletable`.
const SHARED_LANES: usize = 5;

/// The capacity of the channel that passes acknowledgements to the collector thread.
const UNCOLLECTED_MAX: usize = 200;

/// Returns the group that commits the offsets of `topic`.
pub(crate) fn group_of(topic: &str) -> &'static str {
    if SUBSCRIBED.contains(&topic) { "readers" } else { "administrators" }
}

pub(crate) fn consumer(broker: &Broker, group: &str) -> Consumer {
    let config = ConsumerConfig::new().group_id(group).auto_offset_reset(AutoOffsetReset::Earliest);
    broker.consumer(config.enable_auto_commit(false)).unwrap()
}

/// Returns version `number` of the settings for the topic `retained`. Settings that it does not vary are taken from
/// `config`.
pub(crate) fn retained_config(config: TopicConfig, number: u64) -> TopicConfig {
    let durability = [Durability::Fsync, Durability::Os, Durability::Interval][number as usize % 3];
    let config = if number == 0 { config } else { config.durability(durability).preallocate(number.is_multiple_of(2)) };
    let retention_bytes = retention_bytes_min() + search_size(1000, 10_000) * (number % 3);
    config.index_interval_bytes(1000 + number).retention_bytes(Some(retention_bytes))
}

/// Returns the version number that was passed to [`retained_config`].
pub(crate) fn settings_number(config: &TopicConfig) -> u64 {
    let properties = config.to_properties();
    let (_, bytes) = properties.iter().find(|(key, _)| *key == "index.interval.bytes").unwrap();
    bytes.parse::<u64>().unwrap() - 1000
}

/// Runs the child's threads until the process is killed.
pub(crate) fn run_until_killed(directory: &Path, run: u64) -> ! {
    let panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        panic(info);
        std::process::exit(1); // otherwise a panicked thread would go unnoticed
    }));
    let broker = &Broker::open(directory).unwrap();
    let producer = &broker.producer(ProducerConfig::new().batch_size(2000)).unwrap();
    report("started;");
    std::thread::scope(|scope| {
        let (to_collector, collected) = mpsc::sync_channel(UNCOLLECTED_MAX);
        scope.spawn(move || send_in_rounds(LaneSender::new(producer, run, 0)));
        scope.spawn(move || send_in_a_window(LaneSender::new(producer, run, 1)));
        scope.spawn(move || send_to_collector(LaneSender::new(producer, run, 2), &to_collector));
        scope.spawn(move || collect(&collected));
        scope.spawn(move || consume(broker));
        administrate(broker, LaneSender::new(producer, run, 3));
    });
    unreachable!("the parent kills this process")
}

/// Writes two records to the first lane, and writes and deletes one in the second.
pub(crate) fn write_sample_records(directory: &Path) {
    let broker = Broker::open(directory).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let mut sender = LaneSender::new(&producer, 1, 0);
    for lane in [0, 0, 1] {
        sender.send(lane).unwrap().1.wait().unwrap();
    }
    broker.partition(&TopicPartition::new("kept", 1)).unwrap().delete_records(1).unwrap();
    broker.close().unwrap();
}

/// The state of one thread that sends through the shared producer.
struct LaneSender<'a> {
    producer: &'a Producer,
    run: u64,
    number: u64,
    /// The number of records that this sender has sent to each lane.
    sequences: [u64; LANES.len()],
    random: Random,
}

impl<'a> LaneSender<'a> {
    fn new(producer: &'a Producer, run: u64, number: u64) -> Self {
        LaneSender { producer, run, number, sequences: [0; LANES.len()], random: Random(run * 16 + number) }
    }

    /// Sends the next record of a lane.
    fn send(&mut self, lane: usize) -> Result<(u64, Ack), Error> {
        let id = id(self.run, self.number, lane, self.sequences[lane]);
        let (topic, partition) = LANES[lane];
        let ack = self.producer.send(ProducerRecord::new(topic, &value(id)).partition(partition))?;
        self.sequences[lane] += 1;
        Ok((id, ack))
    }

    fn send_to_random_lane(&mut self) -> (u64, Ack) {
        let lane = self.random.below_u64(SHARED_LANES as u64) as usize;
        self.send(lane).unwrap()
    }
}

/// Repeatedly sends a group of records and waits for all of them.
fn send_in_rounds(mut sender: LaneSender<'_>) {
    loop {
        let count = 1 + sender.random.below_u64(30);
        let acks: Vec<_> = (0..count).map(|_| sender.send_to_random_lane()).collect();
        for (id, ack) in acks {
            report_ack(id, &ack.wait().unwrap());
        }
    }
}

/// Sends continuously, and waits for the oldest record whenever more than 60 are in flight.
fn send_in_a_window(mut sender: LaneSender<'_>) {
    let mut in_flight = VecDeque::new();
    loop {
        in_flight.push_back(sender.send_to_random_lane());
        if in_flight.len() > 60 {
            let (id, ack) = in_flight.pop_front().unwrap();
            report_ack(id, &ack.wait().unwrap());
        }
    }
}

/// Sends continuously and passes the acknowledgements to the collector. It blocks only if the collector lags.
fn send_to_collector(mut sender: LaneSender<'_>, to_collector: &SyncSender<(u64, Ack)>) {
    loop {
        to_collector.send(sender.send_to_random_lane()).unwrap();
    }
}

/// Awaits acknowledgements as futures, so that other threads perform the syncs.
fn collect(acks: &Receiver<(u64, Ack)>) {
    for (id, ack) in acks {
        report_ack(id, &block_on(ack).unwrap());
    }
}

fn report_ack(id: u64, sent: &RecordMetadata) {
    report(&format!("sent {} {} {} {id};", sent.partition.topic(), sent.partition.partition(), sent.offset));
}

/// Consumes and commits in a loop, and reports each commit.
fn consume(broker: &Broker) {
    let mut consumer = consumer(broker, group_of(SUBSCRIBED[0]));
    consumer.subscribe(&SUBSCRIBED).unwrap();
    loop {
        let records = consumer.poll(Duration::from_millis(5)).unwrap();
        let ends = records.partitions().map(|(partition, records)| (partition.clone(), records.next_offset()));
        let ends: Vec<_> = ends.collect();
        if !ends.is_empty() {
            consumer.commit_sync().unwrap();
        }
        for (partition, offset) in ends {
            report(&format!("committed {} {} {offset};", partition.topic(), partition.partition()));
        }
    }
}

/// Deletes records, alters settings, and creates or deletes a topic, in a loop. It also sends between these steps, so
/// that sends are not starved.
fn administrate(broker: &Broker, mut sender: LaneSender<'_>) {
    let mut random = Random(sender.run);
    loop {
        match random.below_u64(8) {
            0 => alter(broker),
            1 => create_or_delete(broker, &mut sender),
            2..5 => _ = broker.enforce_retention().unwrap(),
            number => delete_records(broker, number as i32 - 5, &mut random),
        }
        let (id, ack) = sender.send_to_random_lane();
        report_ack(id, &ack.wait().unwrap());
    }
}

fn alter(broker: &Broker) {
    let config = broker.topic("retained").unwrap().config().clone();
    let number = settings_number(&config) + 1;
    report(&format!("altering {number};"));
    broker.alter_topic("retained", retained_config(config, number)).unwrap();
    report(&format!("altered {number};"));
}

fn delete_records(broker: &Broker, number: i32, random: &mut Random) {
    let partition = broker.partition(&TopicPartition::new("kept", number)).unwrap();
    let (start, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
    let before = end - random.below_u64((end - start).min(500) as u64 + 1) as i64;
    report(&format!("asked kept {number} {before};"));
    let start = partition.delete_records(before).unwrap();
    report(&format!("deleted kept {number} {start};"));
}

/// Creates the topic `deletable` with records and a committed offset, or deletes it while records for it are in flight.
fn create_or_delete(broker: &Broker, sender: &mut LaneSender<'_>) {
    if broker.topic("deletable").is_ok() {
        for lane in SHARED_LANES..LANES.len() {
            sender.send(lane).unwrap().1.detach();
        }
        report("deleting;");
        broker.delete_topic("deletable").unwrap();
        report("deleted;");
        return;
    }
    report("creating;");
    let config = TopicConfig::new().internal_segment_bytes(1000).durability(Durability::Os);
    broker.create_topic("deletable", 2, config).unwrap();
    report("created;");
    for lane in (0..6).map(|at| SHARED_LANES + at % 2) {
        let (id, ack) = sender.send(lane).unwrap();
        report_ack(id, &ack.wait().unwrap());
    }
    let offset = (TopicPartition::new("deletable", 1), 2.into());
    consumer(broker, group_of("deletable")).commit_sync_offsets(&[offset]).unwrap();
    report("committed deletable 1 2;");
}

/// Prints a line for the parent, and flushes it before returning.
fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1); // the parent has exited
    }
}

/// Blocks on a future, like a minimal async runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut future = pin!(future);
    let waker = Arc::new(Unpark(std::thread::current())).into();
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::park(),
        }
    }
}
