//! LMDB through `heed`: numbered records in a B+ tree, with one transaction per call.
//!
//! Non-durable transactions write to a shared memory map, which the page cache keeps if the process dies. There are no
//! checksums.

use std::ops::Range;
use std::path::Path;

use heed::byteorder::BE;
use heed::types::{Bytes, U64};
use heed::{Database, Env, EnvFlags, EnvOpenOptions, PutFlags};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const LMDB: Engine = Engine { name: "LMDB", waits: true, syncs: true, open, create_partitioned: None };

/// The size of the map in address space. The file grows as it is filled.
const MAP: usize = 8 << 30;

struct Lmdb {
    environment: Env,
    records: Database<U64<BE>, Bytes>,
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let flags = if usage.durable { EnvFlags::empty() } else { EnvFlags::WRITE_MAP | EnvFlags::NO_SYNC };
    let mut options = EnvOpenOptions::new();
    options.map_size(MAP);
    #[expect(unsafe_code, reason = "heed maps the file")]
    // SAFETY: no other process writes to the files in this directory, and it is never open twice at the same time.
    let environment = unsafe { options.flags(flags).open(dir)? };
    let mut transaction = environment.write_txn()?;
    let records = environment.create_database(&mut transaction, None)?;
    transaction.commit()?;
    Ok(Box::new(Lmdb { environment, records }))
}

impl Log for Lmdb {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut transaction = self.environment.write_txn()?;
            let next = self.records.last(&transaction)?.map_or(0, |(number, _)| number + 1);
            for (number, record) in (next..).zip(records) {
                self.records.put_with_flags(&mut transaction, PutFlags::APPEND, &number, record)?;
            }
            Ok(transaction.commit()?)
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        let transaction = self.environment.read_txn()?;
        for entry in self.records.iter(&transaction)? {
            visit(entry?.1);
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let transaction = self.environment.read_txn()?;
        visit(self.records.get(&transaction, &number)?.ok_or("no such record")?);
        Ok(true)
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        let transaction = self.environment.read_txn()?;
        for entry in self.records.range(&transaction, &numbers)? {
            visit(entry?.1);
        }
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.environment.force_sync()?)
    }
}
