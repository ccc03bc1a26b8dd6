//! The harness for scenarios: short hand-written sequences on one log, checked after a power cut at every disk
//! operation.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, FetchOptions, Offset, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

use crate::search_size::search_size;

/// The file name of a log's first segment.
pub(crate) const FIRST_SEGMENT: &str = "00000000000000000000.log";

/// A data directory on its own simulated disk.
pub(crate) struct Scenario {
    skipped_sync: Option<SyncPoint>,
    dir: TempDir,
    pub(crate) disk: SimulatedDisk,
    pub(crate) data: PathBuf,
}

/// A record as read from the log, with its leader epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedRecord {
    pub(crate) offset: Offset,
    pub(crate) epoch: i32,
    pub(crate) value: String,
}

/// The state of a data directory after a power cut, on a new simulated disk.
pub(crate) struct CrashedDirectory {
    /// The disk operation at which the power was cut.
    pub(crate) at: usize,
    pub(crate) disk: SimulatedDisk,
    pub(crate) data: PathBuf,
}

impl Scenario {
    pub(crate) fn begin(skipped_sync: Option<SyncPoint>) -> Self {
        let dir = crate::temp_dir();
        Scenario { skipped_sync, disk: disk(skipped_sync), data: dir.path().join("data"), dir }
    }

    pub(crate) fn open(&self) -> Broker {
        self.disk.open_broker(&self.data, BrokerConfig::new()).unwrap()
    }

    /// Switches to a new simulated disk, so that all current files count as durable.
    pub(crate) fn make_all_durable(&mut self) {
        self.disk = disk(self.skipped_sync);
    }

    /// Creates a cleanly closed log with one batch per value, and returns its directory.
    pub(crate) fn create_log(&mut self, config: TopicConfig, values: &[&str]) -> PathBuf {
        let broker = self.open();
        broker.create_topic("t", 1, config).unwrap();
        for value in values {
            drop(send(&broker, value));
        }
        broker.close().unwrap();
        self.make_all_durable();
        self.data.join("t-0")
    }

    pub(crate) fn now(&self) -> usize {
        self.disk.operations()
    }

    /// Simulates power cuts at every operation starting at `from`, and runs `check` on each resulting state.
    ///
    /// The sample checks every 13th operation, a different one for each survival pattern, except in a negative control.
    pub(crate) fn check_every_cut(
        &self,
        from: usize,
        check: impl Fn(&CrashedDirectory) -> Result<(), String>,
    ) -> Result<(), String> {
        let choices = if self.skipped_sync.is_some() { 100 } else { 3 }; // a negative control stops at its first failure
        let special = [Survival::Nothing, Survival::Entries, Survival::Content].map(|survival| (survival, 0));
        let patterns = special.into_iter().chain((1..=choices).map(|seed| (Survival::Some, seed)));
        let stride = if self.skipped_sync.is_some() { 1 } else { search_size(13, 1) };
        for (number, (survival, seed)) in patterns.enumerate() {
            for at in (from..=self.now()).filter(|at| (self.now() - at + number).is_multiple_of(stride)) {
                let (check_every_cut, after) = (Cut { at, survival, seed }, self.dir.path().join("after"));
                let exists = self.disk.cut(&check_every_cut).write(self.dir.path(), &after).unwrap();
                let state = CrashedDirectory { at, disk: disk(self.skipped_sync), data: after.join("data") };
                let outcome = if exists { check(&state) } else { Ok(()) };
                outcome.map_err(|failure| format!("{check_every_cut}: {failure}"))?;
                fs::remove_dir_all(&after).unwrap();
            }
        }
        Ok(())
    }
}

impl CrashedDirectory {
    /// Opens the directory, and fails if recovery finds corruption.
    pub(crate) fn open(&self) -> Result<Broker, String> {
        let broker = self.disk.open_broker(&self.data, BrokerConfig::new()).map_err(|error| error.to_string())?;
        if crate::is_usable(broker.recovery()) { Ok(broker) } else { Err(broker.recovery().to_string()) }
    }

    /// Returns all values of the log after recovery. Also checks that they stay the same after another append, a kill
    /// and a reopen.
    pub(crate) fn values(&self) -> Result<Vec<String>, String> {
        let broker = self.open()?;
        let mut found = read(&broker)?;
        found.push(ObservedRecord { value: "one more".to_owned(), ..send(&broker, "one more")? });
        self.disk.kill_broker(broker);
        let again = read(&self.open()?)?;
        let offsets_and_values =
            |seen: &[ObservedRecord]| seen.iter().map(|seen| (seen.offset, seen.value.clone())).collect::<Vec<_>>();
        if offsets_and_values(&found) != offsets_and_values(&again) {
            return Err(format!("after reopening, the log has {again:?} instead of {found:?}"));
        }
        found.pop();
        Ok(found.into_iter().map(|seen| seen.value).collect())
    }
}

/// Creates a simulated disk on which the syncs at `skipped_sync` do nothing.
fn disk(skipped_sync: Option<SyncPoint>) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    if let Some(point) = skipped_sync {
        disk.switch_off(point);
    }
    disk
}

/// Returns settings with which the broker must often close a file to open another.
pub(crate) fn config_with_few_handles() -> BrokerConfig {
    BrokerConfig::new().max_open_files(Some(3))
}

pub(crate) fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Sends one record and waits for its acknowledgement.
pub(crate) fn send(broker: &Broker, value: &str) -> Result<ObservedRecord, String> {
    let producer = broker.producer(ProducerConfig::new()).map_err(|error| error.to_string())?;
    let sent = producer.send(ProducerRecord::new("t", value).partition(0)).map_err(|error| error.to_string())?;
    let metadata = sent.wait().map_err(|error| format!("append failed: {error}"))?;
    Ok(ObservedRecord { offset: metadata.offset, epoch: -1, value: value.to_owned() })
}

/// Returns all readable records of the log.
pub(crate) fn read(broker: &Broker) -> Result<Vec<ObservedRecord>, String> {
    let text = |error: thalweg::Error| error.to_string();
    let partition = broker.partition(&name()).map_err(text)?;
    let (mut next, end) = (partition.log_start().map_err(text)?, partition.high_watermark().map_err(text)?);
    let mut seen = Vec::new();
    while next < end {
        let fetched = partition.fetch(next, &FetchOptions::new()).map_err(text)?;
        let epochs: Vec<_> = fetched.slices().flat_map(|slice| epochs(&slice)).collect();
        let records = fetched.decode(true).map_err(text)?;
        for record in records.iter() {
            let offset = record.offset();
            let epoch = epochs.iter().rev().find(|(base, _)| *base <= offset).map_or(-1, |(_, epoch)| *epoch);
            let value = String::from_utf8_lossy(record.value().unwrap_or_default()).into_owned();
            seen.push(ObservedRecord { offset, epoch, value });
        }
        if records.next_offset() <= next {
            return Err(format!("no record is readable at offset {next}, below the high watermark {end}"));
        }
        next = records.next_offset();
    }
    Ok(seen)
}

/// Returns the base offset and leader epoch of each batch.
fn epochs(mut batches: &[u8]) -> Vec<(Offset, i32)> {
    let mut epochs = Vec::new();
    while let (Some(base), Some(len), Some(epoch)) = (batches.get(..8), batches.get(8..12), batches.get(12..16)) {
        let len = i32::from_be_bytes(len.try_into().unwrap()) as usize;
        epochs.push((i64::from_be_bytes(base.try_into().unwrap()), i32::from_be_bytes(epoch.try_into().unwrap())));
        batches = batches.get(12 + len..).unwrap_or_default();
    }
    epochs
}

/// Returns the name and content of each file in a directory, sorted by name.
pub(crate) fn contents(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(Result::unwrap);
    let files = entries.filter(|entry| entry.path().is_file());
    let mut files: Vec<_> =
        files.map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())).collect();
    files.sort();
    files
}
