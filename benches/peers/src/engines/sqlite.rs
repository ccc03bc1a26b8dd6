//! SQLite with a write-ahead log: numbered records in a table, with one transaction per call.
//!
//! Without `synchronous = FULL`, a committed transaction is in the page cache but not synced.

use std::path::Path;

use parking_lot::Mutex;
use rusqlite::{Connection, TransactionBehavior};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const SQLITE: Engine = Engine { name: "SQLite", waits: true, syncs: true, open };

const INSERT: &str = "INSERT INTO log (record) VALUES (?1)";

struct Sqlite(Mutex<Connection>);

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let connection = Connection::open(dir.join("log.sqlite"))?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", if usage.durable { "FULL" } else { "NORMAL" })?;
    connection.pragma_update(None, "mmap_size", 1 << 30)?;
    connection.execute_batch("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, record BLOB NOT NULL)")?;
    Ok(Box::new(Sqlite(Mutex::new(connection))))
}

impl Log for Sqlite {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut connection = self.0.lock();
            if let [record] = records {
                connection.prepare_cached(INSERT)?.execute([record])?; // an implicit transaction
                return Ok(());
            }
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            {
                let mut insert = transaction.prepare_cached(INSERT)?;
                for record in records {
                    insert.execute([record])?;
                }
            }
            Ok(transaction.commit()?)
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        let connection = self.0.lock();
        let mut select = connection.prepare_cached("SELECT record FROM log ORDER BY id")?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            visit(row.get_ref(0)?.as_blob()?);
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let connection = self.0.lock();
        let mut select = connection.prepare_cached("SELECT record FROM log WHERE id = ?1")?;
        let mut rows = select.query([number as i64 + 1])?; // row ids start at 1
        visit(rows.next()?.ok_or("no such record")?.get_ref(0)?.as_blob()?);
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.0.into_inner().close().map_err(|(_, error)| error.into())
    }
}
