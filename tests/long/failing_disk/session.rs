//! The simulated application, which continues after errors and records every acknowledgement in the model.

use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind, SimulatedDisk};
use thalweg::{Ack, Broker, BrokerConfig, Durability, Error, ErrorKind, Producer, ProducerConfig, TopicPartition};

use super::case::FaultCase;
use super::model::{LogModel, Model, Presence, TopicModel};

pub(crate) const MS: Duration = Duration::from_millis(1);

/// A broker on a failing simulated disk, with the model of what it has acknowledged.
pub(crate) struct FaultSession<'a> {
    pub(crate) disk: SimulatedDisk,
    pub(crate) dir: PathBuf,
    pub(crate) model: Model,
    pub(crate) case: &'a FaultCase,
    pub(crate) open: Option<(Broker, Producer)>,
    /// The number of disk operations and the model at the end of the first step that had an error.
    pub(crate) snapshot: Option<(usize, Model)>,
    /// The completed backups, with their expected contents.
    pub(crate) backups: Vec<(PathBuf, Model)>,
    /// The number of steps since the fault was armed.
    pub(crate) steps: usize,
    /// All errors since the fault was armed.
    pub(crate) errors: Vec<Error>,
    pub(crate) violations: Vec<String>,
    /// Additional faults to arm, which are used to count operations.
    pub(crate) on_arm: Vec<Fault>,
    /// The acknowledgements that have not been waited for, with their partition and record index.
    pub(crate) pending: Vec<(TopicPartition, usize, Ack)>,
    is_armed: bool,
    pub(crate) offsets_failed: bool,
    pub(crate) count: usize,
}

pub(crate) fn broker_config() -> BrokerConfig {
    BrokerConfig::new().max_open_files(Some(3))
}

pub(crate) fn partition(topic: &str, number: i32) -> TopicPartition {
    TopicPartition::new(topic, number)
}

impl<'a> FaultSession<'a> {
    pub(crate) fn new(disk: SimulatedDisk, dir: &Path, case: &'a FaultCase) -> Self {
        FaultSession {
            disk,
            dir: dir.to_owned(),
            model: Model::default(),
            case,
            open: None,
            snapshot: None,
            backups: Vec::new(),
            steps: 0,
            errors: Vec::new(),
            violations: Vec::new(),
            on_arm: Vec::new(),
            pending: Vec::new(),
            is_armed: false,
            offsets_failed: false,
            count: 0,
        }
    }

    /// Arms the case's fault, so that it applies to the following operations.
    pub(crate) fn arm(&mut self) {
        assert!(self.errors.is_empty(), "before any fault: {:?}", self.errors);
        self.case.arm(&self.disk);
        for fault in self.on_arm.drain(..) {
            self.disk.fail(fault);
        }
        (self.is_armed, self.steps) = (true, 0);
    }

    pub(crate) fn broker(&self) -> Option<&Broker> {
        self.open.as_ref().map(|(broker, _)| broker)
    }

    /// Runs one step of the workload, and updates the model and the snapshot afterwards.
    pub(crate) fn step(&mut self, run: impl FnOnce(&mut Self)) {
        if self.is_armed && self.case.full_at == Some(self.steps) {
            self.disk.set_capacity(Some(0));
        }
        self.steps += 1;
        run(self);
        self.record_visible_as_durable();
        if !self.errors.is_empty() && self.snapshot.is_none() {
            self.snapshot = Some((self.disk.operations(), self.model.clone()));
        }
    }

    /// Records the error of a call, and a violation if the error does not fit the injected fault.
    pub(crate) fn record_error(&mut self, call: &str, error: Error) {
        if let Err(violation) = self.case.check_error(&error, self.errors.is_empty()) {
            self.violations.push(format!("{call}: {violation}: {error:?}"));
        }
        self.errors.push(error);
    }

    /// Runs a call, and retries it once after an error. After a single fault, the retry must succeed, unless a
    /// partition has failed. A backup whose final sync failed is also exempt, because its target then already exists.
    pub(crate) fn call_with_retry<T>(
        &mut self,
        call: &str,
        mut run: impl FnMut(&Broker) -> thalweg::Result<T>,
    ) -> Option<T> {
        let error = match run(self.broker()?) {
            Ok(done) => return Some(done),
            Err(error) => error,
        };
        self.record_error(call, error);
        match run(self.broker()?) {
            Ok(done) => Some(done),
            Err(error) => {
                let target_exists = call == "back up" && error.to_string().contains("directory not empty");
                let is_read_only = self.broker()?.stats().read_only_partitions > 0;
                if self.case.is_single_failure() && !target_exists && !is_read_only {
                    self.violations.push(format!("{call} failed again on retry: {error:?}"));
                }
                self.record_error(call, error);
                None
            }
        }
    }

    /// Records the visible records as durable in topics that have always required fsync.
    fn record_visible_as_durable(&mut self) {
        let Some((broker, _)) = &self.open else { return };
        for (name, topic) in self.model.topics.iter_mut().filter(|(_, topic)| topic.visible_is_durable) {
            for (number, log) in topic.logs.iter_mut().enumerate() {
                let end = broker.partition(&partition(name, number as i32)).and_then(|found| found.high_watermark());
                log.durable = log.durable.max(end.unwrap_or(0));
            }
        }
    }

    pub(crate) fn open(&mut self) {
        self.step(|session| {
            for is_retry in [false, true] {
                match session.disk.open_broker(&session.dir, broker_config()) {
                    Ok(broker) if crate::is_usable(broker.recovery()) => {
                        let config = ProducerConfig::new().retries(0).linger(5 * MS).batch_size(700);
                        let producer = broker.producer(config).unwrap();
                        session.forget_lost(&broker);
                        session.open = Some((broker, producer));
                        return;
                    }
                    Ok(broker) => {
                        let report = broker.recovery().clone();
                        let damage = report.partitions.into_iter().filter_map(|partition| partition.damage);
                        let recovery_errors: Vec<_> = report.failed.into_iter().chain(damage).collect();
                        for error in recovery_errors {
                            session.record_error("open", error);
                        }
                    }
                    Err(error) => session.record_error("open", error),
                }
                let can_fail_sync = session.case.can_fail_sync();
                for log in session.logs() {
                    log.has_failed_sync |= can_fail_sync;
                }
                if is_retry && session.case.is_single_failure() {
                    session.violations.push(format!("the open failed again on retry: {:?}", session.errors.last()));
                }
            }
        });
    }

    /// Removes from the model the records that recovery dropped after a failed sync.
    fn forget_lost(&mut self, broker: &Broker) {
        for (name, topic) in &mut self.model.topics {
            for (number, log) in topic.logs.iter_mut().enumerate().filter(|(_, log)| log.has_failed_sync) {
                if let Ok(found) = broker.partition(&partition(name, number as i32)) {
                    let _ = log.acked.split_off(&found.log_end().unwrap());
                    log.has_failed_sync = false;
                }
            }
        }
    }

    pub(crate) fn topic(&mut self, name: &str) -> &mut TopicModel {
        self.model.topics.get_mut(name).unwrap()
    }

    /// Returns whether the broker is open and the topic is known to exist.
    pub(crate) fn has_topic(&self, name: &str) -> bool {
        let exists = |topic: &TopicModel| topic.presence == Presence::Yes;
        self.open.is_some() && self.model.topics.get(name).is_some_and(exists)
    }

    pub(crate) fn advance(&mut self, by: Duration) {
        self.disk.clock().advance(by);
    }

    pub(crate) fn flush(&mut self) {
        self.step(|session| {
            if let Some(broker) = session.broker() {
                Background::of(broker).flush();
            }
        });
    }

    pub(crate) fn run_timers(&mut self) {
        self.step(|session| {
            session.advance(20 * MS);
            if let Some(broker) = session.broker() {
                Background::of(broker).run_timers();
            }
        });
    }

    pub(crate) fn tick(&mut self) {
        self.step(|session| {
            if let Some(broker) = session.broker() {
                Background::of(broker).tick();
            }
        });
    }

    pub(crate) fn back_up(&mut self) {
        self.step(|session| {
            session.wait_for_acks_now();
            let mut model = session.model.clone();
            let Some((broker, _)) = &session.open else { return };
            for (name, topic) in &mut model.topics {
                for (number, log) in topic.logs.iter_mut().enumerate() {
                    let end =
                        broker.partition(&partition(name, number as i32)).and_then(|found| found.high_watermark());
                    log.durable = end.unwrap_or(0);
                }
            }
            let path = session.dir.with_file_name(format!("backup-{}", session.backups.len()));
            if session.call_with_retry("back up", |broker| broker.checkpoint(&path)).is_some() {
                session.backups.push((path, model));
            }
        });
    }

    pub(crate) fn close(&mut self) {
        self.step(|session| {
            session.wait_for_acks_now();
            let Some((broker, producer)) = session.open.take() else { return };
            drop(producer);
            match broker.close() {
                Ok(()) => {
                    for log in session.logs() {
                        log.durable = log.durable.max(log.acked_end());
                    }
                }
                Err(error) => {
                    // `close` returns only its first error, so the sync of any log may have failed.
                    let can_fail_sync = session.case.can_fail_sync();
                    for log in session.logs() {
                        log.has_failed_sync |= can_fail_sync;
                    }
                    session.record_error("close", error);
                }
            }
            session.reset_failures();
        });
    }

    /// Kills the process, and discards its pending acknowledgements.
    pub(crate) fn kill(&mut self) {
        self.disk.kill();
        self.pending.clear();
        self.open = None;
        self.disk.restart();
        self.reset_failures();
    }

    fn reset_failures(&mut self) {
        self.offsets_failed = false;
        for log in self.logs() {
            log.failed = None;
        }
    }

    fn logs(&mut self) -> impl Iterator<Item = &mut LogModel> {
        self.model.topics.values_mut().flat_map(|topic| &mut topic.logs)
    }

    /// Kills the process during an append, leaving the first `written` bytes of the batch in the file.
    pub(crate) fn kill_in_an_append(&mut self, topic: &str, number: i32, written: usize) {
        assert!(!self.is_armed);
        self.disk.fail(Fault::of(OperationKind::Write).written(written));
        self.disk.fail(Fault::of(OperationKind::SetLen));
        self.send_and_wait(topic, number, 1, 100);
        assert_eq!(self.errors.len(), 1, "{:?}", self.errors);
        self.kill();
        self.clear_errors();
    }

    /// Kills the process during a topic deletion.
    pub(crate) fn kill_in_a_deletion(&mut self, name: &str) {
        assert!(!self.is_armed);
        self.disk.fail(Fault::of(OperationKind::Remove).for_ever());
        self.delete(name);
        self.kill();
        self.clear_errors();
    }

    fn clear_errors(&mut self) {
        self.disk.heal();
        self.errors.clear();
        self.violations.clear();
        self.snapshot = None;
    }

    /// Continues after the workload on a healthy disk. Each partition must either accept a record or report its
    /// failure, and all visible records must be readable.
    pub(crate) fn continue_after_healing(&mut self) -> Result<(), String> {
        self.wait_for_acks_now();
        let (partitions, before) = (self.partitions(), self.errors.len());
        if let Some(broker) = self.broker() {
            let panics = broker.stats().background_panics;
            if panics > 0 {
                return Err(format!("{panics} panics on background threads"));
            }
        }
        for name in &partitions {
            self.send_now(name, 1, 40, Durability::Os);
            self.wait_for_acks_now();
        }
        if let Some(name) = partitions.first() {
            self.commit_now(name, 1);
        }
        if self.case.is_resource_shortage() && self.errors.len() > before {
            return Err(format!("calls still fail after the shortage has ended: {:?}", &self.errors[before..]));
        }
        if let Some(error) = self.errors[before..].iter().find(|error| matches!(error.kind(), ErrorKind::Io { .. })) {
            self.violations
                .push(format!("a permanent failure is reported as a plain I/O error, without advice: {error:?}"));
        }
        let Some(broker) = self.broker() else { return Ok(()) };
        for name in &partitions {
            let found = broker.partition(name).map_err(|error| error.to_string())?;
            let range = || Ok((found.log_start()?, found.high_watermark()?));
            let (start, end) = range().map_err(|error: Error| error.to_string())?;
            let log = &self.model.topics[name.topic()].logs[name.partition() as usize];
            log.check_records(&found, start, end)
                .map_err(|failure| format!("in the running broker, {name}: {failure}"))?;
        }
        self.violations.first().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// Returns all partitions of the topics that are known to exist.
    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        let Some(broker) = self.broker() else { return Vec::new() };
        let topics = broker.topics().into_iter().filter(|topic| self.has_topic(topic.name()));
        topics.flat_map(|topic| (0..topic.partitions()).map(move |at| partition(topic.name(), at))).collect()
    }
}
