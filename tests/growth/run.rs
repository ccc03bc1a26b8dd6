//! One run of a workload: the steady state, two restarts, each first call, and the drain.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg::BrokerConfig;
use thalweg::simulation::{Background, SimulatedDisk};

use crate::meter::{Count, DiskMeter, assert_nothing_is_mapped};
use crate::workload::{Basis, Condition, DAY, Load, Row, SECRET, World, broker_config, is_accepted};

/// The manual's bound on erasure.
const ERASURE_DAYS: u32 = 15;

/// The last days of a run, which are its steady state. All periodic work repeats within that time.
const STEADY_DAYS: u32 = 14;

/// The application writes this many items, and then reads.
const ITEMS_PER_TURN: u64 = 4;

const OUTAGE_LOAD_DAYS: u32 = 3;

/// A store has this much room beyond its days of load.
const STORE_BYTES_MIN: u64 = 64 << 10;

/// The default of `journal.max.bytes`.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) items_per_day: u64,
    pub(crate) days: u32,
}

pub(crate) const STEADY_STATE: &str = "the steady state";

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) counts: BTreeMap<(&'static str, Count), (Basis, u64)>,
    /// The number of items that the store has accepted in the steady state.
    pub(crate) accepted: u64,
    pub(crate) faults: Vec<String>,
}

struct Run<L> {
    row: Row<L>,
    condition: Condition,
    size: Size,
    directory: tempfile::TempDir,
    next_number: u64,
    outcome: Outcome,
}

pub(crate) fn run<L: Load>(row: Row<L>, condition: Condition, size: Size) -> Outcome {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let mut run = Run { row, condition, size, directory, next_number: 0, outcome: Outcome::default() };
    let (disk, store) = (SimulatedDisk::new(), SimulatedDisk::new());
    disk.set_replica_disk(&store);
    [&disk, &store].into_iter().for_each(|disk| disk.set_observer(Some(Arc::new(DiskMeter))));
    std::fs::create_dir(run.path("replica")).unwrap();
    let world = run.measure("the whole run", Basis::History, |run| run.live(run.open(disk, 0)));
    let world = run.restart(world);
    run.drain(world);
    run.outcome
}

impl<L: Load> Run<L> {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn config(&self) -> BrokerConfig {
        let daily_bytes = self.size.items_per_day * (self.row.item_bytes as u64 + 100);
        let limit = STORE_BYTES_MIN + self.row.store_days * daily_bytes;
        let config = broker_config().store_max_bytes((self.condition == Condition::FullStore).then_some(limit));
        let config = if self.row.has_journal { config } else { config.journal_max_bytes(0) };
        if self.row.has_replica { config.replica_url(self.path("replica")) } else { config }
    }

    fn open(&self, disk: SimulatedDisk, day: u32) -> World {
        let broker = disk.open_broker(self.path("data"), self.config()).unwrap();
        World { broker, disk, day, item_bytes: self.row.item_bytes }
    }

    fn measure<T>(&mut self, phase: &'static str, basis: Basis, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = Count::OF_WORK.map(Count::total);
        let result = work(self);
        for (count, before) in Count::OF_WORK.into_iter().zip(before) {
            self.outcome.counts.insert((phase, count), (basis, count.total() - before));
        }
        result
    }

    /// Returns what the space and the heap may grow with.
    fn basis_of_state(&self) -> Basis {
        if self.row.lifetime_days.is_some() { Basis::Load } else { Basis::History }
    }

    /// Returns the size of the journal, which grows with the writes until it reaches a limit of its own.
    fn journal_bytes(&self) -> u64 {
        let journal = self.path("data/thalweg.journal");
        let files = if journal.exists() { files_in(&journal) } else { Vec::new() };
        let bytes = files.iter().map(|file| file.metadata().unwrap().len()).sum();
        assert!(bytes <= JOURNAL_BYTES_MAX, "the journal has {bytes} bytes");
        bytes
    }

    fn live(&mut self, mut world: World) -> World {
        let mut handles = self.row.load.open(&world);
        while self.condition == Condition::FullStore && self.next_number < 4 * self.size.items_per_day {
            self.offer(&mut handles, &world, 1);
        }
        while world.day + STEADY_DAYS < self.size.days {
            self.live_one_day(&mut handles, &mut world);
        }
        self.outcome.accepted = 0;
        let mut disk_bytes = 0;
        self.measure(STEADY_STATE, Basis::Load, |run| {
            while world.day < run.size.days {
                run.live_one_day(&mut handles, &mut world);
                disk_bytes = disk_bytes.max(world.disk.used_bytes() - run.journal_bytes());
            }
        });
        self.outcome.counts.insert((STEADY_STATE, Count::DiskBytes), (self.basis_of_state(), disk_bytes));
        assert_nothing_is_mapped(self.directory.path());
        if let Some(lifetime) = self.row.lifetime_days.filter(|_| self.condition != Condition::Outage) {
            let backlog_days = if self.condition == Condition::FullStore { 6 } else { 0 };
            self.check_erasure(&world, world.day.saturating_sub(lifetime + backlog_days + ERASURE_DAYS), STEADY_STATE);
        }

        // The disk keeps its history on the heap, so the broker's share is what its end frees.
        let (World { broker, disk, day, .. }, heap_bytes) = (world, Count::HeapBytes.total());
        disk.kill();
        drop((handles, broker));
        let heap_bytes = heap_bytes.wrapping_sub(Count::HeapBytes.total());
        self.outcome.counts.insert((STEADY_STATE, Count::HeapBytes), (self.basis_of_state(), heap_bytes));
        disk.restart();
        let journal_bytes = self.journal_bytes();
        let earlier_reads = Count::JournalReadBytes.total();
        let world = self.measure("an open after a kill", self.row.open_basis, |run| run.open(disk, day));
        let reads = Count::JournalReadBytes.total() - earlier_reads;
        if 2 * journal_bytes + Count::JournalReadBytes.noise() < reads {
            self.outcome.faults.push(format!("an open reads {reads} bytes of a journal that has {journal_bytes}"));
        }
        world
    }

    fn offer(&mut self, handles: &mut L::Handles, world: &World, count: u64) {
        for _ in 0..count {
            self.outcome.accepted += u64::from(is_accepted(self.row.load.produce(handles, world, self.next_number)));
            self.next_number += 1;
            world.disk.clock().advance(Duration::from_millis(1));
        }
    }

    fn live_one_day(&mut self, handles: &mut L::Handles, world: &mut World) {
        let (load, count) = (self.row.load, ITEMS_PER_TURN);
        for _ in 0..self.size.items_per_day / ITEMS_PER_TURN {
            if self.condition != Condition::Outage || world.day < OUTAGE_LOAD_DAYS {
                self.offer(handles, world, count);
            }
            match self.condition {
                Condition::Healthy => _ = load.consume(handles, world, u64::MAX),
                Condition::Outage => load.fail(handles, world),
                Condition::FullStore => _ = load.consume(handles, world, count),
            }
        }
        world.advance(DAY);
        world.day += 1;
    }

    /// Gives each first call a process of its own.
    fn restart(&mut self, mut world: World) -> World {
        // A write to a full store frees space, whose cost the steady state shows.
        let writes = (self.condition != Condition::FullStore).then_some(&L::FIRST_WRITE);
        for (name, basis, call) in L::FIRST_READS.iter().chain(writes) {
            let World { broker, disk, day, .. } = world;
            broker.close().unwrap();
            world = self.measure("an open after a close", self.row.open_basis, |run| run.open(disk, day));
            // After an outage, the first write rolls the segment with the backlog, and so writes the indexes of that segment.
            let rolls_backlog = self.condition == Condition::Outage && *name == L::FIRST_WRITE.0;
            let basis = if rolls_backlog { Basis::Load } else { *basis };
            self.measure(name, basis, |run| call(&run.row.load, &world));
        }
        world
    }

    fn drain(&mut self, world: World) {
        let load = self.row.load;
        let mut handles = load.open(&world);
        self.measure("the drain", self.basis_of_state(), |run| {
            for _ in 0..=run.row.lifetime_days.unwrap_or(0) {
                while 0 < load.consume(&mut handles, &world, u64::MAX) {}
                world.advance(DAY);
            }
            load.give_up(&mut handles, &world);
        });
        for _ in 0..self.row.lifetime_days.unwrap_or(0) + ERASURE_DAYS {
            world.advance(DAY);
        }
        self.check_erasure(&world, u32::MAX, "the drain");
    }

    /// Checks that no file has a text from before `first_day`.
    fn check_erasure(&mut self, world: &World, first_day: u32, phase: &str) {
        (0..=10).for_each(|_| Background::of(&world.broker).tick_journal()); // ten quiet seconds remove the journal
        for file in files_in(self.directory.path()) {
            let content = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
            let days = content.split(SECRET).skip(1).filter_map(|rest| rest.get(..5)?.parse::<u32>().ok());
            if let Some(day) = days.min().filter(|day| *day < first_day) {
                let file = file.strip_prefix(self.directory.path()).unwrap().display();
                return self.outcome.faults.push(format!("after {phase}, {file} has a text of day {day}"));
            }
        }
    }
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}
