//! fjall: numbered records in an LSM tree, with a journal that is in the page cache when a call returns.
//!
//! Compression is off, because random records do not compress and the other engines do not try.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use fjall::config::CompressionPolicy;
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const FJALL: Engine = Engine { name: "fjall", waits: true, syncs: true, open };

struct Fjall {
    database: Database,
    records: Keyspace,
    next: AtomicU64,
    durable: bool,
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let database = Database::builder(dir).journal_compression(CompressionType::None).open()?;
    let options = || KeyspaceCreateOptions::default().data_block_compression_policy(CompressionPolicy::disabled());
    let records = database.keyspace("log", options)?;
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

    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.database.persist(PersistMode::SyncAll)?)
    }
}
