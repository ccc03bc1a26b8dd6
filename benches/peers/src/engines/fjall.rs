//! fjall: numbered records in an LSM tree, with a journal that is in the page cache when a call returns.
//!
//! Compression is off, because random records do not compress and the other engines do not try.
//!
//! The partitioned log is one keyspace, ordered by partition and record number. Each call is one atomic batch.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use fjall::config::CompressionPolicy;
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::{Engine, Log, LogOptions, PartitionedLog, PartitionedOptions, PartitionedWriter, Visitor, Writer};
use crate::Result;

pub(super) const FJALL: Engine =
    Engine { name: "fjall", waits: true, syncs: true, open, create_partitioned: Some(create_partitioned) };

struct Fjall {
    database: Database,
    records: Keyspace,
    next: AtomicU64,
    durable: bool,
}

fn open_keyspace(dir: &Path) -> Result<(Database, Keyspace)> {
    let database = Database::builder(dir).journal_compression(CompressionType::None).open()?;
    let options = || KeyspaceCreateOptions::default().data_block_compression_policy(CompressionPolicy::disabled());
    let records = database.keyspace("log", options)?;
    Ok((database, records))
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let (database, records) = open_keyspace(dir)?;
    let next = match records.last_key_value() {
        Some(entry) => u64::from_be_bytes(entry.key()?.as_ref().try_into()?) + 1,
        None => 0,
    };
    Ok(Box::new(Fjall { database, records, next: AtomicU64::new(next), durable: usage.durable }))
}

impl Log for Fjall {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let next = self.next.fetch_add(records.len() as u64, Ordering::Relaxed);
            if let [record] = records {
                self.records.insert(next.to_be_bytes(), record.as_slice())?;
                return if self.durable { Ok(self.database.persist(PersistMode::SyncData)?) } else { Ok(()) };
            }
            let mode = if self.durable { PersistMode::SyncData } else { PersistMode::Buffer }; // the same as `insert`
            let mut batch = self.database.batch().durability(Some(mode));
            for (number, record) in (next..).zip(records) {
                batch.insert(&self.records, number.to_be_bytes(), record.as_slice());
            }
            Ok(batch.commit()?)
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        for entry in self.records.iter() {
            visit(&entry.value()?);
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        visit(&self.records.get(number.to_be_bytes())?.ok_or("no such record")?);
        Ok(true)
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        for entry in self.records.range(numbers.start.to_be_bytes()..numbers.end.to_be_bytes()) {
            visit(&entry.value()?);
        }
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.database.persist(PersistMode::SyncAll)?)
    }
}

struct Partitioned {
    database: Database,
    records: Keyspace,
    /// The position of each thread, if the threads write transactions.
    positions: Option<Keyspace>,
    next: AtomicU64,
}

fn create_partitioned(dir: &Path, options: PartitionedOptions) -> Result<Box<dyn PartitionedLog>> {
    let (database, records) = open_keyspace(dir)?;
    let positions = options.is_transactional.then(|| database.keyspace("positions", KeyspaceCreateOptions::default));
    Ok(Box::new(Partitioned { positions: positions.transpose()?, database, records, next: AtomicU64::new(0) }))
}

impl PartitionedLog for Partitioned {
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        let mut position = 0_u64;
        Ok(Box::new(move |records| {
            let next = self.next.fetch_add(records.len() as u64, Ordering::Relaxed);
            let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
            for (number, record) in (next..).zip(records) {
                let key = u64::from(record.partition) << 56 | number;
                batch.insert(&self.records, key.to_be_bytes(), [&record.key, record.value].concat());
            }
            if let Some(positions) = &self.positions {
                position += 1;
                batch.insert(positions, [thread], position.to_be_bytes());
            }
            Ok(batch.commit()?)
        }))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        Ok(self.records.len()? as u64)
    }
}
