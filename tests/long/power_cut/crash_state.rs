//! The checks for one power cut: recovery, comparison with the model, further appends, and possibly a second power cut.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, Survived, SyncPoint};
use thalweg::{Broker, ConsumerConfig, Finding, ProducerConfig, Severity};

use super::metadata_files;
use super::model::{CallSpan, GROUP, SentRecord, WorkloadModel};
use super::shares;
use super::workload::{self, Workload, broker_config};
use crate::random::Random;

/// Checks one power cut of a workload. The error describes the failure and how to reproduce it.
pub(crate) fn check_cut(workload: &Workload, seed: u64, cut: Cut) -> Result<(), String> {
    let tried = catch_unwind(AssertUnwindSafe(|| check_cut_in(workload, cut, &crate::temp_dir().path().join("data"))));
    let outcome = tried.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_default()))
    });
    outcome.map_err(|failure| format!("workload {seed}, {cut}: {failure}"))
}

fn check_cut_in(workload: &Workload, cut: Cut, to: &Path) -> Result<(), String> {
    let mut survived = workload.disk.cut(&cut);
    let exists = survived.write(&workload.dir, to).unwrap();
    let mut random = Random(cut.seed ^ cut.at as u64);
    if !exists {
        let promises_nothing = workload.model.may_be_missing(cut.at);
        return if promises_nothing { Ok(()) } else { Err("the data directory is missing".to_owned()) };
    }
    // Write out all directories before opening any, because they may share hard-linked files.
    let mut backups = Vec::new();
    for (number, backup) in
        workload.model.backups.iter().enumerate().filter(|(_, backup)| backup.created.acked <= cut.at)
    {
        let to = to.with_file_name(format!("backup-{number}"));
        if !survived.write(&backup.path, &to).unwrap() {
            return Err("a backup is missing".to_owned());
        }
        backups.push((to, backup));
    }
    let first = Expectation { model: &workload.model, at: cut.at };
    let cuts_twice = random.percent(if workload.skipped_sync.is_some() { 100 } else { 35 });
    first.recover_and_check(workload.skipped_sync, &survived, to, cuts_twice.then_some(&mut random))?;
    for (to, backup) in backups {
        let expectation = Expectation { model: &backup.model, at: usize::MAX };
        let outcome =
            expectation.recover_and_check(workload.skipped_sync, &survived, &to, cuts_twice.then_some(&mut random));
        outcome.map_err(|failure| format!("{}: {failure}", to.display()))?;
    }
    Ok(())
}

/// The guarantees that the model gives for a power cut at operation `at`.
#[derive(Clone, Copy)]
struct Expectation<'a> {
    model: &'a WorkloadModel,
    at: usize,
}

impl Expectation<'_> {
    /// Recovers the directory and continues using it. If `second_cut` is given, also checks a random second power cut
    /// during that.
    fn recover_and_check(
        self,
        skipped_sync: Option<SyncPoint>,
        survived: &Survived,
        dir: &Path,
        second_cut: Option<&mut Random>,
    ) -> Result<(), String> {
        let (disk, mut is_closed) = (SimulatedDisk::after(survived), self.model.is_closed(self.at));
        if let Some(point) = skipped_sync {
            disk.switch_off(point);
        }
        let mut second_cut = second_cut;
        if skipped_sync.is_none()
            && let Some(random) = second_cut.as_mut()
            && random.percent(40)
        {
            fail_to_open(&disk, dir, random);
            is_closed = false;
        }
        let (next, opened) = self.open_and_continue(&disk, dir, is_closed)?;
        let Some(random) = second_cut else { return Ok(()) };
        let at = match random.below(4) {
            0 => random.below(opened + 1),
            1 => opened.saturating_sub(random.below(6)),
            _ => random.below(disk.operations() + 1),
        };
        let survival = if random.percent(60) { Survival::Some } else { random.pick(Survival::ALL) };
        let cut = Cut { at, survival, seed: random.next() };
        let after = dir.with_extension("again");
        if disk.cut(&cut).write(dir, &after).unwrap() {
            let expectation = if at < opened { self } else { Expectation { model: &next, at } };
            let outcome = expectation.open_and_continue(&workload::disk(skipped_sync), &after, false);
            outcome.map_err(|failure| format!("second cut {cut} (the open took {opened} operations): {failure}"))?;
        } else if !self.model.may_be_missing(self.at) {
            return Err(format!("second cut {cut}: the data directory is missing"));
        }
        Ok(())
    }

    /// Opens the directory, compares it with the model, appends to it, closes it and checks it again. `is_closed` is
    /// whether it must count as cleanly closed. Returns the updated model, and the number of disk operations of the
    /// first open.
    fn open_and_continue(
        self,
        disk: &SimulatedDisk,
        dir: &Path,
        is_closed: bool,
    ) -> Result<(WorkloadModel, usize), String> {
        let open = || disk.open_broker(dir, broker_config()).map_err(|error| format!("open failed: {error}"));
        metadata_files::check(dir)?;
        if self.model.is_in_use(self.at) && !metadata_files::has_meta_properties(dir) {
            return Err("meta.properties is missing".to_owned());
        }
        let broker = open()?;
        let opened = disk.operations();
        if self.model.is_in_use(self.at) && broker.recovery().clean {
            return Err("the directory was in use, but is reported as cleanly closed".to_owned());
        }
        if is_closed && !broker.recovery().clean {
            return Err("the directory was closed cleanly, but is reported as unclean".to_owned());
        }
        self.model.check(self.at, &broker)?;
        let mut model = self.model.rebased_on_recovered(self.at, &broker);
        append(disk, &broker, self.model, &mut model).map_err(|error| format!("append failed: {error}"))?;
        model.check(usize::MAX, &broker).map_err(|failure| format!("after an append: {failure}"))?;
        if self.model.has_share_progress() {
            shares::check(self.at, self.model, &broker, 1)?;
            shares::record_accepted(&mut model, &broker);
        }
        model.in_use.push((opened, disk.operations()));
        broker.close().map_err(|error| format!("close failed: {error}"))?;
        // Verify only a quarter of the states, and every backup, because it takes as long as all other checks together.
        if self.at % 4 == 3 {
            verify(dir, &model)?;
        }
        for log in model.topics.iter_mut().flat_map(|topic| &mut topic.logs) {
            log.record_durable(disk.operations(), log.sent.len() as i64);
        }
        let broker = open()?;
        if !broker.recovery().clean {
            return Err("the directory was closed cleanly, but is reported as unclean".to_owned());
        }
        model.check(usize::MAX, &broker).map_err(|failure| format!("after the second open: {failure}"))?;
        if model.has_share_progress() {
            shares::check(usize::MAX, &model, &broker, 0)
                .map_err(|failure| format!("after the second open: {failure}"))?;
        }
        Ok((model, opened))
    }
}

/// Runs `verify` on the cleanly closed directory, which must show no trace of the crash. Indexes and producer snapshots
/// are exempt: they are never synced, stay as the power cut left them until needed, and are validated before use.
fn verify(dir: &Path, model: &WorkloadModel) -> Result<(), String> {
    let found = thalweg::verify(dir).map_err(|error| format!("verify failed: {error}"))?;
    let is_hint = |finding: &Finding| {
        finding.file.extension().is_some_and(|kind| ["index", "timeindex", "snapshot"].iter().any(|hint| kind == *hint))
    };
    let is_problem =
        |finding: &&Finding| finding.severity > Severity::Note && !is_hint(finding) && !is_below_start(model, finding);
    match found.findings.iter().find(is_problem) {
        Some(failure) => Err(format!("verify reports a problem after a clean close: {failure}")),
        None if !found.clean => Err("verify reports a cleanly closed directory as unclean".to_owned()),
        None => Ok(()),
    }
}

/// Returns whether a finding concerns unsynced records that were deleted before the power cut, and so can never be
/// read.
fn is_below_start(model: &WorkloadModel, finding: &Finding) -> bool {
    let log = finding.partition.as_ref().and_then(|name| model.log_of(name));
    let start = log.and_then(|log| log.starts.last()).map(|(_, start)| *start);
    finding.offset.zip(start).is_some_and(|(offset, start)| offset < start)
}

/// Opens the directory with an injected fault and kills the broker, which leaves a partial recovery.
fn fail_to_open(disk: &SimulatedDisk, dir: &Path, random: &mut Random) {
    const EIO: i32 = 5;
    const ENOSPC: i32 = 28;
    let kinds = [OperationKind::Create, OperationKind::Write, OperationKind::SetLen, OperationKind::Rename];
    let (kind, errno) = match random.below(3) {
        0 => (OperationKind::Sync, EIO),
        1 => (OperationKind::SyncDir, EIO),
        _ => (random.pick(&kinds), ENOSPC),
    };
    let fault = Fault::of(kind).after(random.below(4)).errno(errno);
    disk.fail(if random.percent(50) { fault } else { fault.for_ever() });
    if let Ok(broker) = disk.open_broker(dir, broker_config()) {
        disk.kill_broker(broker);
    }
    disk.heal();
}

/// Appends a record to every partition, and commits one offset.
fn append(
    disk: &SimulatedDisk,
    broker: &Broker,
    before: &WorkloadModel,
    model: &mut WorkloadModel,
) -> thalweg::Result<()> {
    let producer = broker.producer(ProducerConfig::new())?;
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false))?;
    for topic in &mut model.topics {
        for number in 0..topic.logs.len() {
            let name = topic.partition(number);
            let log = &mut topic.logs[number];
            // Match the length of the lost record at this offset, so that stale batches after it would line up if they
            // reappeared.
            let offset = log.sent.len();
            let lost_record = before.log_of(&name).and_then(|log| log.sent.get(offset));
            let len = lost_record.map_or(0, |sent| sent.value.len());
            let value = format!("{name} {offset} after the cut");
            let value = if value.len() < len { value.clone() + &"z".repeat(len - value.len()) } else { value };
            let sent = SentRecord { began: disk.operations(), value: value.into() };
            let ack = producer.send(sent.to_producer_record(&name));
            log.sent.push(sent.clone());
            let metadata = ack?.wait()?;
            if metadata.durability == thalweg::Durability::Fsync {
                log.record_durable(disk.operations(), metadata.offset + 1);
            }
        }
    }
    if let Some(topic) = model.topics.first_mut() {
        let (name, log) = (topic.partition(0), &mut topic.logs[0]);
        let (began, offset) = (disk.operations(), log.sent.len() as i64);
        consumer.commit_sync_offsets(&[(name, offset.into())])?;
        log.commits.push((CallSpan { began, acked: disk.operations() }, offset));
    }
    Ok(())
}
