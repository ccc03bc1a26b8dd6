//! Seeded workloads, which record every acknowledgement in the model.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg::queue::AcknowledgeType;
use thalweg::simulation::{Background, SimulatedDisk, SyncPoint};
use thalweg::{
    Ack, Broker, BrokerConfig, ConsumerConfig, Durability, Producer, ProducerConfig, TopicConfig, TopicPartition,
};

use super::model::{BackupModel, CallSpan, GROUP, SentRecord, TopicModel, WorkloadModel};
use super::workload_kind::{WorkloadKind, WorkloadStep};
use crate::random::Random;

const MS: Duration = Duration::from_millis(1);

/// A broker on a simulated disk, with the model of what it has acknowledged.
pub(crate) struct Workload {
    kind: WorkloadKind,
    pub(crate) disk: SimulatedDisk,
    /// The sync point that is disabled, both on this disk and on the disks after a power cut.
    pub(crate) skipped_sync: Option<SyncPoint>,
    pub(crate) dir: PathBuf,
    pub(crate) model: WorkloadModel,
    random: Random,
    open: Option<(Broker, Producer)>,
    /// The acknowledgements that have not been waited for, with their partitions.
    pending: Vec<(TopicPartition, Ack)>,
    count: usize,
    /// Whether the broker commits through the journal, with enough descriptors that no eviction syncs a segment.
    uses_journal: bool,
}

/// Creates a simulated disk on which the syncs at `skipped_sync` do nothing.
pub(crate) fn disk(skipped_sync: Option<SyncPoint>) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    if let Some(point) = skipped_sync {
        disk.switch_off(point);
    }
    disk
}

pub(crate) fn broker_config() -> BrokerConfig {
    BrokerConfig::new().max_open_files(Some(3)).share_coordinator_state_topic_num_partitions(1)
}

fn producer(broker: &Broker) -> Producer {
    broker.producer(ProducerConfig::new().linger(5 * MS).batch_size(700)).unwrap()
}

impl Workload {
    /// Opens a new broker in `dir`.
    fn begin(skipped_sync: Option<SyncPoint>, dir: &Path, seed: u64, kind: WorkloadKind) -> Self {
        let mut workload = Workload {
            kind,
            disk: disk(skipped_sync),
            skipped_sync,
            dir: dir.to_owned(),
            model: WorkloadModel::default(),
            random: Random(seed),
            open: None,
            pending: Vec::new(),
            count: 0,
            uses_journal: false,
        };
        workload.reopen();
        Background::of(workload.broker()).create_offsets_topic(1).unwrap();
        workload
    }

    /// Runs a workload of `steps` random steps in `dir`, and then closes or kills the broker.
    pub(crate) fn run(
        skipped_sync: Option<SyncPoint>,
        dir: &Path,
        seed: u64,
        kind: WorkloadKind,
        steps: usize,
    ) -> Self {
        let mut workload = Workload::begin(skipped_sync, dir, seed, kind);
        if seed % 4 >= 2 && skipped_sync.is_none() {
            workload.disk.enable_write_maps();
        }
        // Half of the workloads use the journal. No negative control does, because it would hide a segment's missing sync.
        if seed % 2 == 1 && skipped_sync.is_none() {
            workload.uses_journal = true;
            workload.close();
            workload.reopen();
        }
        for _ in 0..1 + workload.random.below(2) {
            workload.create_topic();
        }
        for _ in 0..steps {
            if workload.uses_journal {
                Background::of(workload.broker()).start_journal();
            }
            let step = kind.pick(&mut workload.random);
            workload.step(step);
        }
        if workload.random.percent(50) {
            workload.close();
        } else {
            workload.kill();
        }
        workload
    }

    fn broker(&self) -> &Broker {
        &self.open.as_ref().unwrap().0
    }

    fn producer(&self) -> &Producer {
        &self.open.as_ref().unwrap().1
    }

    fn now(&self) -> usize {
        self.disk.operations()
    }

    fn step(&mut self, step: WorkloadStep) {
        match step {
            WorkloadStep::Send => self.send(1, true),
            WorkloadStep::SendMany => {
                let count = 2 + self.random.below(20);
                self.send(count, true);
            }
            WorkloadStep::SendAsync => {
                let count = 1 + self.random.below(6);
                self.send(count, false);
            }
            WorkloadStep::WaitForAcks => self.wait_for_acks(),
            WorkloadStep::Flush => self.flush(),
            WorkloadStep::Timers => self.run_timers(),
            WorkloadStep::DeleteRecords => self.delete_records(),
            WorkloadStep::Commit => self.commit(),
            WorkloadStep::CreateTopic => self.create_topic(),
            WorkloadStep::DeleteTopic => self.delete_topic(),
            WorkloadStep::CreatePartitions => self.create_partitions(),
            WorkloadStep::BackUp => self.back_up(),
            WorkloadStep::Reopen => {
                self.close();
                self.reopen();
            }
            WorkloadStep::Kill => {
                self.kill();
                self.reopen();
            }
            WorkloadStep::Share => self.share(),
        }
        self.record_visible_as_durable();
    }

    /// Records the visible records as durable in topics with the durability `fsync`.
    fn record_visible_as_durable(&mut self) {
        let now = self.now();
        let Some((broker, _)) = &self.open else { return };
        for topic in self.model.live_mut() {
            if !has_durability(&topic.config, Durability::Fsync) {
                continue;
            }
            for number in 0..topic.logs.len() {
                let end = broker.partition(&topic.partition(number)).unwrap().high_watermark().unwrap();
                topic.logs[number].record_durable(now, end);
            }
        }
    }

    fn pick_partition(&mut self) -> Option<TopicPartition> {
        let partitions: Vec<_> =
            self.model.live().flat_map(|topic| (0..topic.logs.len()).map(|number| topic.partition(number))).collect();
        if partitions.is_empty() { None } else { Some(partitions[self.random.below(partitions.len())].clone()) }
    }

    fn pick_topic(&mut self) -> Option<String> {
        let names: Vec<_> = self.model.live().map(|topic| topic.name.clone()).collect();
        if names.is_empty() { None } else { Some(names[self.random.below(names.len())].clone()) }
    }

    fn topic(&mut self, name: &str) -> &mut TopicModel {
        self.model.live_mut().find(|topic| topic.name == name).unwrap()
    }

    fn send(&mut self, count: usize, waits: bool) {
        let Some(name) = self.pick_partition() else { return };
        for _ in 0..count {
            let padding = if self.random.percent(10) { self.random.below(1500) } else { self.random.below(60) };
            self.send_to(&name, padding);
        }
        if waits {
            self.wait_for_acks();
        }
    }

    /// Sends a record whose value has a little more than `padding` bytes.
    fn send_to(&mut self, name: &TopicPartition, padding: usize) {
        self.count += 1;
        let value: Arc<str> = format!("{name} {} {}", self.count, "x".repeat(padding)).into();
        let sent = SentRecord { began: self.now(), value };
        let ack = self.producer().send(sent.to_producer_record(name)).unwrap();
        let number = name.partition() as usize;
        self.topic(name.topic()).logs[number].sent.push(sent);
        self.pending.push((name.clone(), ack));
    }

    /// Waits for all pending acknowledgements, and records them in the model.
    fn wait_for_acks(&mut self) {
        for (name, ack) in std::mem::take(&mut self.pending) {
            let metadata = ack.wait().unwrap();
            let now = self.now();
            if metadata.durability == Durability::Fsync {
                self.topic(name.topic()).logs[name.partition() as usize].record_durable(now, metadata.offset + 1);
            }
        }
    }

    fn flush(&mut self) {
        Background::of(self.broker()).flush();
        let now = self.now();
        let (broker, _) = self.open.as_ref().unwrap();
        for topic in self.model.live_mut().filter(|topic| !has_durability(&topic.config, Durability::Os)) {
            for number in 0..topic.logs.len() {
                let end = broker.partition(&topic.partition(number)).unwrap().log_end().unwrap();
                topic.logs[number].record_durable(now, end);
            }
        }
    }

    fn run_timers(&mut self) {
        self.disk.clock().advance(20 * MS);
        Background::of(self.broker()).run_timers();
    }

    fn record_log_starts(&mut self, began: usize) {
        let acked = self.now();
        let (broker, _) = self.open.as_ref().unwrap();
        for topic in self.model.live_mut() {
            for number in 0..topic.logs.len() {
                let start = broker.partition(&topic.partition(number)).unwrap().log_start().unwrap();
                let starts = &mut topic.logs[number].starts;
                if starts.last().map_or(0, |(_, last)| *last) < start {
                    starts.push((CallSpan { began, acked }, start));
                }
            }
        }
    }

    fn delete_records(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let partition = self.broker().partition(&name).unwrap();
        let before = self.random.below(partition.high_watermark().unwrap() as usize + 1);
        let began = self.now();
        partition.delete_records(before as i64).unwrap();
        self.record_log_starts(began);
    }

    fn commit(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let end = self.broker().partition(&name).unwrap().high_watermark().unwrap();
        let offset = self.random.below(end as usize + 1) as i64;
        let config = ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false);
        let mut consumer = self.broker().consumer(config).unwrap();
        let began = self.now();
        consumer.commit_sync_offsets(&[(name.clone(), offset.into())]).unwrap();
        let event = CallSpan { began, acked: self.now() };
        self.topic(name.topic()).logs[name.partition() as usize].commits.push((event, offset));
    }

    fn share(&mut self) {
        let Some(name) = self.pick_topic() else { return };
        let count = 1 + self.random.below(30);
        let mut member = super::shares::member(self.broker(), &[&name], count);
        let records = member.poll(Duration::ZERO).unwrap();
        let ends =
            [AcknowledgeType::Accept, AcknowledgeType::Accept, AcknowledgeType::Reject, AcknowledgeType::Release];
        let mut done = Vec::new();
        for record in &records {
            let end = self.random.pick(&ends);
            member.acknowledge(&record, end).unwrap();
            if end != AcknowledgeType::Release {
                done.push((record.partition() as usize, record.offset()));
            }
        }
        let began = self.now();
        let is_awaited = self.random.percent(70);
        let acks = member.commit_async().unwrap();
        for (_, ack) in acks.into_iter().filter(|_| is_awaited) {
            ack.wait().unwrap();
        }
        let event = CallSpan { began, acked: if is_awaited { self.now() } else { usize::MAX } };
        let topic = self.topic(&name);
        for (number, offset) in done {
            topic.logs[number].accepted.push((event, offset));
        }
        if self.random.percent(10) {
            let _held = member.poll(Duration::ZERO).unwrap();
            self.disk.kill();
            drop(member);
            self.kill();
            self.reopen();
        }
    }

    fn config(&mut self) -> TopicConfig {
        let (kind, random) = (self.kind, &mut self.random);
        let durability = random.pick(&[Durability::Fsync, Durability::Fsync, Durability::Interval, Durability::Os]);
        let durability = if kind == WorkloadKind::Kills { Durability::Fsync } else { durability };
        let config = TopicConfig::new()
            .durability(durability)
            .preallocate(random.percent(40))
            .internal_segment_bytes(random.pick(if kind == WorkloadKind::Kills {
                &[2000]
            } else {
                &[2000, 4000, 20_000]
            }))
            .index_interval_bytes(random.pick(&[0, 500, 4096]));
        match random.below(3) {
            0 => config.retention_bytes(Some(6000)),
            1 => config.retention(Some(Duration::from_secs(60))),
            _ => config,
        }
    }

    fn create_topic(&mut self) {
        let free = ["a", "b", "c"].into_iter().find(|name| self.model.live().all(|topic| topic.name != *name));
        let Some(name) = free else { return };
        let (partitions, config) = (1 + self.random.below(2) as i32, self.config());
        let began = self.now();
        self.broker().create_topic(name, partitions, config.clone()).unwrap();
        let created = CallSpan { began, acked: self.now() };
        self.model.topics.push(TopicModel::new(name, created, partitions, config));
    }

    fn delete_topic(&mut self) {
        let Some(name) = self.pick_topic() else { return };
        self.wait_for_acks();
        let began = self.now();
        self.broker().delete_topic(&name).unwrap();
        let acked = self.now();
        self.topic(&name).deleted = Some(CallSpan { began, acked });
    }

    fn create_partitions(&mut self) {
        let Some(name) = self.pick_topic() else { return };
        let count = self.topic(&name).logs.len() + 1;
        if count > 4 {
            return;
        }
        let began = self.now();
        self.broker().create_partitions(&name, count as i32).unwrap();
        let event = CallSpan { began, acked: self.now() };
        let topic = self.topic(&name);
        topic.counts.push((event, count as i32));
        topic.logs.resize_with(count, Default::default);
    }

    fn back_up(&mut self) {
        let path = self.dir.with_file_name(format!("backup-{}", self.model.backups.len()));
        let mut model = WorkloadModel { topics: self.model.live().cloned().collect(), ..WorkloadModel::default() };
        let (broker, _) = self.open.as_ref().unwrap();
        for topic in &mut model.topics {
            for number in 0..topic.logs.len() {
                let end = broker.partition(&topic.partition(number)).unwrap().high_watermark().unwrap();
                topic.logs[number].record_durable(0, end);
            }
        }
        let began = self.now();
        self.broker().checkpoint(&path).unwrap();
        let created = CallSpan { began, acked: self.now() };
        self.model.backups.push(BackupModel { path, created, model });
    }

    fn close(&mut self) {
        self.wait_for_acks();
        let (broker, producer) = self.open.take().unwrap();
        drop(producer);
        let closing = self.now();
        for (_, until) in &mut self.model.in_use {
            *until = closing.min(*until);
        }
        broker.close().unwrap();
        let now = self.now();
        for log in self.model.live_mut().flat_map(|topic| &mut topic.logs) {
            log.record_durable(now, log.sent.len() as i64);
        }
        self.model.closed.push((now, usize::MAX));
    }

    /// Kills the process. Its unsynced writes stay in the page cache.
    fn kill(&mut self) {
        let (broker, producer) = self.open.take().unwrap();
        self.disk.kill();
        self.pending.clear();
        drop(producer);
        drop(broker);
        self.disk.restart();
    }

    fn reopen(&mut self) {
        let now = self.now();
        if let Some((_, reopened)) = self.model.closed.last_mut() {
            *reopened = now.min(*reopened);
        }
        let broker = self
            .disk
            .open_broker(
                &self.dir,
                if self.uses_journal {
                    broker_config().max_open_files(None).journal_max_bytes(32 << 10)
                } else {
                    broker_config()
                },
            )
            .unwrap();
        assert!(crate::is_usable(broker.recovery()), "{}", broker.recovery());
        self.model.in_use.push((self.now(), usize::MAX));
        for topic in self.model.live_mut() {
            for number in 0..topic.logs.len() {
                let end = broker.partition(&topic.partition(number)).unwrap().log_end().unwrap();
                topic.logs[number].sent.truncate(end as usize); // later records were never written
            }
        }
        let producer = producer(&broker);
        self.open = Some((broker, producer));
        self.record_visible_as_durable();
    }
}

/// Returns whether `config` has this durability. `TopicConfig` has no public getter for it.
fn has_durability(config: &TopicConfig, durability: Durability) -> bool {
    config.clone().durability(durability) == *config
}

impl super::model::LogModel {
    pub(crate) fn record_durable(&mut self, now: usize, end: i64) {
        if self.durable.last().is_none_or(|(_, last)| *last < end) {
            self.durable.push((now, end));
        }
    }
}
