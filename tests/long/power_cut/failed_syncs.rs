//! Failed syncs and writes, followed by process restarts on the same disk and then a power cut. Every record that any
//! of the processes acknowledged must survive.
//!
//! After a failed sync, the page cache holds data that the device lacks. The next process reads from that cache, and
//! must not treat its contents as durable.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, Durability, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::scenario::config_with_few_handles;
use crate::random::Random;
use crate::search_size::{is_long_search, search_size};

/// When the simulated disk honors a request to drop a file's cached pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropsCache {
    Always,
    /// Except while the current process has the file mapped.
    UnlessMapped,
    /// Also except while an older map exists, held by fetched records or by another reading process.
    UnlessHeld,
    Never,
}

/// Returns the seeds of the scenarios to run.
fn seeds() -> Range<u64> {
    1..1 + if is_long_search() { 125 } else { search_size(4, 41) }
}

/// Returns enough seeds for a negative control, which stops at the first failure.
fn seeds_of_controls() -> Range<u64> {
    1..201
}

#[test]
fn records_acknowledged_after_recovery_from_failed_fsync_survive_power_cut() {
    for drops in [DropsCache::Always, DropsCache::UnlessMapped, DropsCache::UnlessHeld] {
        let failure: Vec<_> = seeds().filter_map(|seed| run_scenario(seed, drops).err()).collect();
        assert!(
            failure.is_empty(),
            "{drops:?}: {} failures: {:#?}",
            failure.len(),
            failure.iter().take(5).collect::<Vec<_>>()
        );
    }
}

#[test]
fn negative_control_trusting_page_cache_after_failed_fsync_is_detected() {
    // Few seeds detect this fault, so the sample starts with one that is known to.
    let mut seeds = search_size(Some(80), None).into_iter().chain(seeds_of_controls());
    let failure = seeds.find_map(|seed| run_scenario(seed, DropsCache::Never).err());
    println!("{failure:?}");
    assert!(failure.is_some());
}

/// If the cache cannot be dropped, recovery copies the file instead, and must sync that copy.
#[test]
fn negative_control_missing_fsync_of_recovered_segment_is_detected() {
    let failure = seeds_of_controls()
        .find_map(|seed| run_scenario_without_sync(seed, DropsCache::UnlessHeld, Some(SyncPoint::RecoveredCopy)).err());
    println!("{failure:?}");
    assert!(failure.is_some());
}

struct FailedSyncScenario {
    disk: SimulatedDisk,
    random: Random,
    /// Every value that was sent, in order, whether or not it was acknowledged.
    sent: Vec<String>,
    /// The acknowledged records by offset, each with the number of disk operations at its acknowledgement.
    acked: BTreeMap<i64, (usize, String)>,
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn run_scenario(seed: u64, drops: DropsCache) -> Result<(), String> {
    run_scenario_without_sync(seed, drops, None)
}

/// Like [`run_scenario`], but with the sync `point` disabled.
fn run_scenario_without_sync(seed: u64, drops: DropsCache, point: Option<SyncPoint>) -> Result<(), String> {
    let dir = crate::temp_dir();
    let data = dir.path().join("data");
    let mut scenario = FailedSyncScenario {
        disk: SimulatedDisk::new(),
        random: Random(seed),
        sent: Vec::new(),
        acked: BTreeMap::new(),
    };
    match drops {
        DropsCache::Always => {}
        DropsCache::UnlessMapped | DropsCache::UnlessHeld => scenario.disk.set_cache_is_pinned(true),
        DropsCache::Never => scenario.disk.switch_off_drop_cache(),
    }
    if let Some(point) = point {
        scenario.disk.switch_off(point);
    }
    let broker = scenario.disk.open_broker(&data, config_with_few_handles()).unwrap();
    let preallocate = scenario.random.percent(50);
    let config = TopicConfig::new().durability(Durability::Fsync).preallocate(preallocate);
    broker.create_topic("t", 1, config.internal_segment_bytes(scenario.random.pick(&[1000, 20_000]))).unwrap();
    let mut broker = Some(broker);
    for _ in 0..1 + scenario.random.below(3) {
        scenario.send_with_faults(broker.take().unwrap(), &data, drops == DropsCache::UnlessHeld);
        let open = || scenario.disk.open_broker(&data, config_with_few_handles());
        let opened = open();
        let opened = opened.map_err(|error| format!("seed {seed}: reopening failed: {error}"))?;
        scenario.check(&opened, usize::MAX).map_err(|failure| format!("seed {seed}: after reopening: {failure}"))?;
        scenario.send(&opened, 4); // without faults
        broker = Some(opened);
    }
    let broker = broker.unwrap();
    let operations = scenario.disk.operations();
    let from = scenario.acked.values().map(|(at, _)| *at).max().unwrap_or(0);
    for number in 0..4 {
        let at = from + scenario.random.below(operations - from + 1);
        let survival = scenario.random.pick(&[Survival::Nothing, Survival::Some, Survival::Entries]);
        let cut = Cut { at, survival, seed: scenario.random.next() };
        let to = dir.path().join(format!("after-{number}"));
        let failure = |failure: String| format!("seed {seed}, {cut}: {failure}");
        assert!(scenario.disk.cut(&cut).write(&data, &to).unwrap());
        let after = SimulatedDisk::new().open_broker(&to, config_with_few_handles());
        scenario.check(&after.map_err(|error| failure(error.to_string()))?, at).map_err(failure)?;
    }
    drop(broker);
    Ok(())
}

impl FailedSyncScenario {
    /// Sends records with one to three injected faults, and then closes or kills the broker.
    fn send_with_faults(&mut self, broker: Broker, data: &Path, is_held: bool) {
        self.send(&broker, 3);
        for _ in 0..1 + self.random.below(3) {
            let kind = self.random.pick(&[
                OperationKind::Sync,
                OperationKind::Sync,
                OperationKind::Write,
                OperationKind::SyncDir,
                OperationKind::Create,
            ]);
            self.disk.fail(Fault::of(kind).after(self.random.below(3)));
            if self.random.percent(25) {
                self.disk.fail_writeback(data.join("t-0/00000000000000000000.log")).ok();
            }
            self.send(&broker, 3);
        }
        self.disk.heal();
        if is_held {
            let _ = broker.close();
        } else if self.random.percent(50) {
            let _ = broker.close();
            self.disk.restart();
        } else {
            self.disk.kill_broker(broker);
        }
    }

    fn send(&mut self, broker: &Broker, count: usize) {
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..count {
            let value = format!("{} {}", self.sent.len(), "x".repeat(self.random.below(400)));
            self.sent.push(value.clone());
            let ack = producer.send(ProducerRecord::new("t", &value).partition(0)).unwrap();
            if let Ok(metadata) = ack.wait() {
                let previous = self.acked.insert(metadata.offset, (self.disk.operations(), value));
                assert!(previous.is_none(), "offset {} was acknowledged twice", metadata.offset);
            }
        }
    }

    /// Checks that all records acknowledged by operation `at` exist, and that the log holds only sent records, in
    /// order.
    fn check(&self, broker: &Broker, at: usize) -> Result<(), String> {
        if !crate::is_usable(broker.recovery()) {
            return Err(format!("recovery found corruption: {:?}", broker.recovery()));
        }
        let partition = broker.partition(&name()).map_err(|error| error.to_string())?;
        let (mut next, end) = (0, partition.log_end().unwrap());
        let (mut found, mut last) = (BTreeMap::new(), None);
        while next < end {
            let fetched = partition.fetch(next, &FetchOptions::new()).map_err(|error| format!("at {next}: {error}"))?;
            let records = fetched.decode(true).map_err(|error| format!("at {next}: {error}"))?;
            if records.is_empty() {
                return Err(format!("no record is readable at offset {next}, below the log end {end}"));
            }
            for record in records.iter() {
                let value = String::from_utf8_lossy(record.value().unwrap_or_default()).into_owned();
                let send_index = self.sent.iter().position(|sent| *sent == value);
                if send_index.is_none() || send_index <= last || record.offset() != next {
                    return Err(format!(
                        "offset {next} has the value {value:.20} with send index {send_index:?}, after send index {last:?}"
                    ));
                }
                last = send_index;
                found.insert(next, value);
                next += 1;
            }
        }
        for (offset, (_, value)) in self.acked.iter().filter(|(_, (acked, _))| *acked <= at) {
            if found.get(offset) != Some(value) {
                return Err(format!(
                    "the acknowledged record at offset {offset}, {value:.20}, is missing; the log ends at {end}"
                ));
            }
        }
        Ok(())
    }
}
