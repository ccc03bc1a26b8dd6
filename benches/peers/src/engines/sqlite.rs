//! SQLite with a write-ahead log: numbered records in a table, with one transaction per call.
//!
//! Without `synchronous = FULL`, a committed transaction is in the page cache but not synced.
//!
//! The partitioned log is one table with a column for the partition. It has no index on that column, which would slow
//! down appends, although a reader of one partition would need it.

use std::ops::Range;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rusqlite::{Connection, TransactionBehavior};

use super::{Engine, Log, LogOptions, PartitionedLog, PartitionedOptions, PartitionedWriter, Visitor, Writer};
use crate::Result;

pub(super) const SQLITE: Engine =
    Engine { name: "SQLite", waits: true, syncs: true, open, create_partitioned: Some(create_partitioned) };

const INSERT: &str = "INSERT INTO log (record) VALUES (?1)";

struct Sqlite {
    connection: Mutex<Connection>,
    /// A second connection, which reads while the first one writes.
    reader: Mutex<Option<Connection>>,
    dir: PathBuf,
}

fn connect(dir: &Path, durable: bool) -> Result<Connection> {
    let connection = Connection::open(dir.join("log.sqlite"))?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", if durable { "FULL" } else { "NORMAL" })?;
    connection.pragma_update(None, "mmap_size", 1 << 30)?;
    Ok(connection)
}

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let connection = connect(dir, usage.durable)?;
    connection.execute_batch("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, record BLOB NOT NULL)")?;
    Ok(Box::new(Sqlite { connection: Mutex::new(connection), reader: Mutex::default(), dir: dir.to_owned() }))
}

impl Log for Sqlite {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut connection = self.connection.lock();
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
        let connection = self.connection.lock();
        let mut select = connection.prepare_cached("SELECT record FROM log ORDER BY id")?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            visit(row.get_ref(0)?.as_blob()?);
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let connection = self.connection.lock();
        let mut select = connection.prepare_cached("SELECT record FROM log WHERE id = ?1")?;
        let mut rows = select.query([number as i64 + 1])?; // row ids start at 1
        visit(rows.next()?.ok_or("no such record")?.get_ref(0)?.as_blob()?);
        Ok(true)
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        let mut reader = self.reader.lock();
        let connection = match &mut *reader {
            Some(connection) => connection,
            None => reader.insert(connect(&self.dir, true)?),
        };
        let mut select = connection.prepare_cached("SELECT record FROM log WHERE ?1 < id AND id <= ?2")?;
        let mut rows = select.query([numbers.start as i64, numbers.end as i64])?;
        while let Some(row) = rows.next()? {
            visit(row.get_ref(0)?.as_blob()?);
        }
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.connection.into_inner().close().map_err(|(_, error)| error.into())
    }
}

const PARTITIONED_TABLES: &str = "
    CREATE TABLE log (id INTEGER PRIMARY KEY, part INTEGER NOT NULL, key BLOB NOT NULL, value BLOB NOT NULL);
    CREATE TABLE positions (thread INTEGER PRIMARY KEY, position INTEGER NOT NULL);
";

struct Partitioned {
    connection: Mutex<Connection>,
    is_transactional: bool,
}

fn create_partitioned(dir: &Path, options: PartitionedOptions) -> Result<Box<dyn PartitionedLog>> {
    let connection = connect(dir, true)?;
    connection.execute_batch(PARTITIONED_TABLES)?;
    Ok(Box::new(Partitioned { connection: Mutex::new(connection), is_transactional: options.is_transactional }))
}

impl PartitionedLog for Partitioned {
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        let mut position = 0_i64;
        Ok(Box::new(move |records| {
            let mut connection = self.connection.lock();
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            {
                let mut insert =
                    transaction.prepare_cached("INSERT INTO log (part, key, value) VALUES (?1, ?2, ?3)")?;
                for record in records {
                    insert.execute((record.partition, &record.key[..], record.value))?;
                }
            }
            if self.is_transactional {
                position += 1;
                transaction.prepare_cached("REPLACE INTO positions VALUES (?1, ?2)")?.execute((thread, position))?;
            }
            Ok(transaction.commit()?)
        }))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        let connection = self.connection.into_inner();
        let count: i64 = connection.query_row("SELECT count(*) FROM log", [], |row| row.get(0))?;
        connection.close().map_err(|(_, error)| error)?;
        Ok(count as u64)
    }
}
