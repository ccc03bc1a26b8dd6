//! raft-engine: a write-ahead log that many Raft groups share, with one `write` per call. Concurrent writes share a sync.
//!
//! Compression is off, as for fjall. The entries of a group must be written in the order of their indexes, so each
//! writer has its own groups. In the partitioned log it has one for each partition. That spares raft-engine the work of
//! ordering the records that several threads append to one partition.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, LogBatch, MessageExt, ReadableSize};

use super::{Engine, Log, LogOptions, PartitionedLog, PartitionedOptions, PartitionedWriter, Visitor, Writer};
use crate::Result;

pub(super) const RAFT_ENGINE: Engine =
    Engine { name: "raft-engine", waits: true, syncs: true, open, create_partitioned: Some(create_partitioned) };

/// The group of the first writer, which is the only one in the workloads that read.
const FIRST_GROUP: u64 = 1;

/// The size of the index at the start of an entry, in bytes.
const INDEX_LEN: usize = 8;

/// Entries that start with their index in the group. The first index is 1.
struct Indexed;

impl MessageExt for Indexed {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        entry.value.first_chunk().map_or(0, |index| u64::from_le_bytes(*index))
    }
}

fn entry(index: u64, key: &[u8], value: &[u8]) -> BytesValue {
    BytesValue { value: [&index.to_le_bytes(), key, value].concat(), ..BytesValue::default() }
}

fn open_engine(dir: &Path) -> Result<raft_engine::Engine> {
    let config =
        Config { dir: dir.display().to_string(), batch_compression_threshold: ReadableSize(0), ..Config::default() };
    Ok(raft_engine::Engine::open(config)?)
}

struct RaftEngine {
    engine: raft_engine::Engine,
    next_group: AtomicU64,
    durable: bool,
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    Ok(Box::new(RaftEngine { engine: open_engine(dir)?, next_group: FIRST_GROUP.into(), durable: usage.durable }))
}

impl Log for RaftEngine {
    fn writer(&self) -> Result<Writer<'_>> {
        let group = self.next_group.fetch_add(1, Ordering::Relaxed);
        let (mut batch, mut next) = (LogBatch::default(), self.engine.last_index(group).unwrap_or(0) + 1);
        Ok(Box::new(move |records| {
            let entries: Vec<_> = (next..).zip(records).map(|(index, record)| entry(index, &[], record)).collect();
            next += entries.len() as u64;
            batch.add_entries::<Indexed>(group, &entries)?;
            self.engine.write(&mut batch, self.durable)?;
            Ok(())
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        let (mut next, end) = (1, self.engine.last_index(FIRST_GROUP).unwrap_or(0) + 1);
        let mut entries = Vec::new();
        while next < end {
            self.engine.fetch_entries_to::<Indexed>(FIRST_GROUP, next, end, Some(1 << 20), &mut entries)?;
            next += entries.len() as u64;
            entries.drain(..).for_each(|entry| visit(&entry.value[INDEX_LEN..]));
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let entry = self.engine.get_entry::<Indexed>(FIRST_GROUP, number + 1)?.ok_or("no such record")?;
        visit(&entry.value[INDEX_LEN..]);
        Ok(true)
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        let mut entries = Vec::new();
        if !numbers.is_empty() {
            self.engine.fetch_entries_to::<Indexed>(
                FIRST_GROUP,
                numbers.start + 1,
                numbers.end + 1,
                None,
                &mut entries,
            )?;
        }
        entries.iter().for_each(|entry| visit(&entry.value[INDEX_LEN..]));
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.engine.sync()?)
    }
}

struct Partitioned {
    engine: raft_engine::Engine,
    options: PartitionedOptions,
}

fn create_partitioned(dir: &Path, options: PartitionedOptions) -> Result<Box<dyn PartitionedLog>> {
    Ok(Box::new(Partitioned { engine: open_engine(dir)?, options }))
}

impl PartitionedLog for Partitioned {
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        let first_group = FIRST_GROUP + u64::from(thread) * u64::from(self.options.partitions);
        // The last index and the unwritten entries of each partition.
        let mut partitions = vec![(0, Vec::new()); self.options.partitions.into()];
        let (mut batch, mut position) = (LogBatch::default(), 0_u64);
        Ok(Box::new(move |records| {
            for record in records {
                let (index, entries) = &mut partitions[usize::from(record.partition)];
                *index += 1;
                entries.push(entry(*index, &record.key, record.value));
            }
            for (group, (_, entries)) in (first_group..).zip(&mut partitions) {
                batch.add_entries::<Indexed>(group, entries)?;
                entries.clear();
            }
            if self.options.is_transactional {
                position += 1;
                batch.put(first_group, b"position".to_vec(), position.to_le_bytes().to_vec())?;
            }
            self.engine.write(&mut batch, true)?;
            Ok(())
        }))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        Ok(self.engine.raft_groups().into_iter().filter_map(|group| self.engine.last_index(group)).sum())
    }
}
