//! The checks for one power cut: recovery, comparison with the model, further appends, and possibly a second power cut.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, Survived, SyncPoint};
use thalweg::{Broker, ConsumerConfig, Finding, ProducerConfig, Severity};

use crate::metadata_files;
use crate::model::{Event, GROUP, KEYS, Sent, Topic, World};
use crate::random::Random;
use crate::shares;
use crate::workload::{self, Workload, broker_config};

/// Checks one power cut of a workload. The error describes the failure and how to reproduce it.
pub(crate) fn try_cut(workload: &Workload, seed: u64, cut: Cut) -> Result<(), String> {
    let tried = catch_unwind(AssertUnwindSafe(|| try_in(workload, cut, &crate::directory().path().join("data"))));
    let outcome = tried.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_default()))
    });
    outcome.map_err(|wrong| format!("workload {seed}, {cut}: {wrong}"))
}

fn try_in(workload: &Workload, cut: Cut, to: &Path) -> Result<(), String> {
    let mut survived = workload.disk.cut(&cut);
    let is_there = survived.write(&workload.dir, to).unwrap();
    let mut random = Random(cut.seed ^ cut.at as u64);
    if !is_there {
        let promises_nothing = workload.world.promises_nothing(cut.at);
        return if promises_nothing { Ok(()) } else { Err("the data directory is missing".to_owned()) };
    }
    // Write out all directories before opening any, because they may share hard-linked files.
    let mut backups = Vec::new();
    for (number, backup) in workload.world.backups.iter().enumerate().filter(|(_, backup)| backup.made.acked <= cut.at)
    {
        let to = to.with_file_name(format!("backup-{number}"));
        if !survived.write(&backup.path, &to).unwrap() {
            return Err("a backup is missing".to_owned());
        }
        backups.push((to, backup));
    }
    let first = Promised { world: &workload.world, at: cut.at };
    let goes_twice = random.percent(if workload.switched_off.is_some() { 100 } else { 35 });
    first.try_out(workload.switched_off, &survived, to, goes_twice.then_some(&mut random))?;
    for (to, backup) in backups {
        let promised = Promised { world: &backup.world, at: usize::MAX };
        let outcome = promised.try_out(workload.switched_off, &survived, &to, goes_twice.then_some(&mut random));
        outcome.map_err(|wrong| format!("{}: {wrong}", to.display()))?;
    }
    Ok(())
}

/// The guarantees that the model gives for a power cut at operation `at`.
#[derive(Clone, Copy)]
struct Promised<'a> {
    world: &'a World,
    at: usize,
}

impl Promised<'_> {
    /// Recovers the directory and continues using it. If `second_cut` is given, also checks a random second power cut
    /// during that.
    fn try_out(
        self,
        off: Option<SyncPoint>,
        survived: &Survived,
        dir: &Path,
        again: Option<&mut Random>,
    ) -> Result<(), String> {
        let (disk, mut is_closed) = (SimulatedDisk::after(survived), self.world.is_closed(self.at));
        if let Some(point) = off {
            disk.switch_off(point);
        }
        let mut again = again;
        if off.is_none()
            && let Some(random) = again.as_mut()
            && random.percent(40)
        {
            fail_to_open(&disk, dir, random);
            is_closed = false;
        }
        let (next, opened) = self.open_and_go_on(&disk, dir, is_closed)?;
        let Some(random) = again else { return Ok(()) };
        let at = match random.below(4) {
            0 => random.below(opened + 1),
            1 => opened.saturating_sub(random.below(6)),
            _ => random.below(disk.operations() + 1),
        };
        let survival = if random.percent(60) { Survival::Some } else { random.pick(Survival::ALL) };
        let cut = Cut { at, survival, seed: random.next() };
        let after = dir.with_extension("again");
        if disk.cut(&cut).write(dir, &after).unwrap() {
            let promised = if at < opened { self } else { Promised { world: &next, at } };
            let outcome = promised.open_and_go_on(&workload::disk(off), &after, false);
            outcome.map_err(|wrong| format!("second cut {cut} (the open took {opened} operations): {wrong}"))?;
        } else if !self.world.promises_nothing(self.at) {
            return Err(format!("second cut {cut}: the data directory is missing"));
        }
        Ok(())
    }

    /// Opens the directory, compares it with the model, appends to it, closes it and checks it again. `is_closed` is
    /// whether it must count as cleanly closed. Returns the updated model, and the number of disk operations of the
    /// first open.
    fn open_and_go_on(self, disk: &SimulatedDisk, dir: &Path, is_closed: bool) -> Result<(World, usize), String> {
        let open = || disk.open_broker(dir, broker_config()).map_err(|error| format!("open failed: {error}"));
        metadata_files::check(dir)?;
        if self.world.is_in_use(self.at) && !metadata_files::are_there(dir) {
            return Err("meta.properties is missing".to_owned());
        }
        let broker = open()?;
        let opened = disk.operations();
        if self.world.is_in_use(self.at) && broker.recovery().clean {
            return Err("the directory was in use, but is reported as cleanly closed".to_owned());
        }
        if is_closed && !broker.recovery().clean {
            return Err("the directory was closed cleanly, but is reported as unclean".to_owned());
        }
        self.world.check(self.at, &broker)?;
        let mut world = self.world.found(self.at, &broker);
        append(disk, &broker, self.world, &mut world).map_err(|error| format!("append failed: {error}"))?;
        world.check(usize::MAX, &broker).map_err(|wrong| format!("after an append: {wrong}"))?;
        if self.world.is_shared() {
            shares::check(self.at, self.world, &broker, 1)?;
            shares::note_done(&mut world, &broker);
        }
        if world.topics.iter().any(Topic::is_compacted) {
            broker.compact_now().map_err(|error| format!("compaction failed: {error}"))?;
            world.check(usize::MAX, &broker).map_err(|wrong| format!("after compaction: {wrong}"))?;
        }
        world.in_use.push((opened, disk.operations()));
        broker.close().map_err(|error| format!("close failed: {error}"))?;
        // Verify only a quarter of the states, and every backup, because it takes as long as all other checks together.
        if self.at % 4 == 3 {
            verify(dir, &world)?;
        }
        for log in world.topics.iter_mut().flat_map(|topic| &mut topic.logs) {
            log.promise(disk.operations(), log.sent.len() as i64);
        }
        let broker = open()?;
        if !broker.recovery().clean {
            return Err("the directory was closed cleanly, but is reported as unclean".to_owned());
        }
        world.check(usize::MAX, &broker).map_err(|wrong| format!("after the second open: {wrong}"))?;
        if world.is_shared() {
            shares::check(usize::MAX, &world, &broker, 0).map_err(|wrong| format!("after the second open: {wrong}"))?;
        }
        Ok((world, opened))
    }
}

/// Runs `verify` on the cleanly closed directory, which must show no trace of the crash. Indexes and producer snapshots
/// are exempt: they are never synced, stay as the power cut left them until needed, and are validated before use.
fn verify(dir: &Path, world: &World) -> Result<(), String> {
    let found = thalweg::verify(dir).map_err(|error| format!("verify failed: {error}"))?;
    let is_hint = |finding: &Finding| {
        finding.file.extension().is_some_and(|kind| ["index", "timeindex", "snapshot"].iter().any(|hint| kind == *hint))
    };
    let is_wrong =
        |finding: &&Finding| finding.severity > Severity::Note && !is_hint(finding) && !is_below_start(world, finding);
    match found.findings.iter().find(is_wrong) {
        Some(wrong) => Err(format!("verify reports a problem after a clean close: {wrong}")),
        None if !found.clean => Err("verify reports a cleanly closed directory as unclean".to_owned()),
        None => Ok(()),
    }
}

/// Returns whether a finding concerns unsynced records that were deleted before the power cut, and so can never be
/// read.
fn is_below_start(world: &World, finding: &Finding) -> bool {
    let log = finding.partition.as_ref().and_then(|name| world.log_of(name));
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
fn append(disk: &SimulatedDisk, broker: &Broker, before: &World, world: &mut World) -> thalweg::Result<()> {
    let producer = broker.producer(ProducerConfig::new())?;
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false))?;
    for topic in &mut world.topics {
        let is_compacted = topic.is_compacted();
        for number in 0..topic.logs.len() {
            let name = topic.partition(number);
            let log = &mut topic.logs[number];
            // Match the length of the lost record at this offset, so that stale batches after it would line up if they
            // reappeared.
            let offset = log.sent.len();
            let stood_there = before.log_of(&name).and_then(|log| log.sent.get(offset));
            let len = stood_there.and_then(|sent| sent.value.as_ref()).map_or(0, |value| value.len());
            let value = format!("{name} {offset} after the cut");
            let value = if value.len() < len { value.clone() + &"z".repeat(len - value.len()) } else { value };
            let key = is_compacted.then(|| KEYS[offset % KEYS.len()]);
            let sent = Sent { began: disk.operations(), key, value: Some(value.into()) };
            let ack = producer.send(sent.to(&name));
            log.sent.push(sent.clone());
            let metadata = ack?.wait()?;
            if metadata.durability == thalweg::Durability::Fsync {
                log.promise(disk.operations(), metadata.offset + 1);
            }
        }
    }
    if let Some(topic) = world.topics.first_mut() {
        let (name, log) = (topic.partition(0), &mut topic.logs[0]);
        let (began, offset) = (disk.operations(), log.sent.len() as i64);
        consumer.commit_sync_offsets(&[(name, offset.into())])?;
        log.commits.push((Event { began, acked: disk.operations() }, offset));
    }
    Ok(())
}
