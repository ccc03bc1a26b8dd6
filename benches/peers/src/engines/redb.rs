//! redb: numbered records in a copy-on-write B+ tree, with one transaction per call.
//!
//! Non-durable transactions stay in memory until the next durable one, so they do not survive a process crash.

use std::path::Path;

use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const REDB: Engine = Engine { name: "redb", waits: true, syncs: true, open, create_partitioned: None };

const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

struct Redb {
    database: Database,
    durability: Durability,
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let database = Database::create(dir.join("log.redb"))?;
    let transaction = database.begin_write()?;
    transaction.open_table(RECORDS)?;
    transaction.commit()?;
    let durability = if usage.durable { Durability::Immediate } else { Durability::None };
    Ok(Box::new(Redb { database, durability }))
}

impl Log for Redb {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(self.durability)?;
            {
                let mut table = transaction.open_table(RECORDS)?;
                let next = table.last()?.map_or(0, |(number, _)| number.value() + 1);
                for (number, record) in (next..).zip(records) {
                    table.insert(number, record.as_slice())?;
                }
            }
            Ok(transaction.commit()?)
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        for entry in self.database.begin_read()?.open_table(RECORDS)?.iter()? {
            visit(entry?.1.value());
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let table = self.database.begin_read()?.open_table(RECORDS)?;
        visit(table.get(number)?.ok_or("no such record")?.value());
        Ok(true)
    }

    /// Commits an empty durable transaction, which also persists the earlier non-durable ones.
    fn close(self: Box<Self>) -> Result<()> {
        Ok(self.database.begin_write()?.commit()?)
    }
}
