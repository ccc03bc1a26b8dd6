//! LMDB through `heed`: numbered records in a B+ tree, with one transaction per call.
//!
//! Non-durable transactions write to a shared memory map, which the page cache keeps if the process dies. There are no
//! checksums.

use std::ops::Range;
use std::path::Path;

use heed::byteorder::BE;
use heed::types::{Bytes, U64};
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, PutFlags};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const LMDB: Engine = Engine { name: "LMDB", waits: true, syncs: true, open, create_partitioned: None };

/// The size of the map in address space. The file grows as it is filled.
const MAP: usize = 8 << 30;

type Records<'environment> = Database<'environment, U64<BE>, Bytes>;

self_cell::self_cell!(
    struct Lmdb {
        owner: Env,
        #[covariant]
        dependent: Records,
    }
);

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let flags = if usage.durable { EnvFlags::empty() } else { EnvFlags::WRITE_MAP | EnvFlags::NO_SYNC };
    let mut options = EnvOpenOptions::new();
    options.map_size(MAP);
    #[expect(unsafe_code, reason = "heed maps the file")]
    // SAFETY: no other process writes to the files in this directory, and it is never open twice at the same time.
    let environment = unsafe { options.flags(flags).open(dir)? };
    Ok(Box::new(Lmdb::try_new(environment, create_records)?))
}

fn create_records(environment: &Env) -> heed::Result<Records<'_>> {
    let created = environment.create_databases_and_commit(environment.write_txn()?, |opener, transaction| {
        opener.create_database(transaction, None).map(CommitOrAbort::<Records<'_>, ()>::Commit)
    })?;
    Ok(created.unwrap_commit())
}

impl Log for Lmdb {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut transaction = self.borrow_owner().write_txn()?;
            let next = self.borrow_dependent().last(&transaction)?.map_or(0, |(number, _)| number + 1);
            for (number, record) in (next..).zip(records) {
                self.borrow_dependent().put_with_flags(&mut transaction, PutFlags::APPEND, &number, record)?;
            }
            Ok(transaction.commit()?)
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        let transaction = self.borrow_owner().read_txn()?;
        for entry in self.borrow_dependent().iter(&transaction)? {
            visit(entry?.1);
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let transaction = self.borrow_owner().read_txn()?;
        visit(self.borrow_dependent().get(&transaction, &number)?.ok_or("no such record")?);
        Ok(true)
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        let transaction = self.borrow_owner().read_txn()?;
        for entry in self.borrow_dependent().range(&transaction, &numbers)? {
            visit(entry?.1);
        }
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.borrow_owner().force_sync()?)
    }
}
