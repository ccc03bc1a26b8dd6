//! The application, which uses only its database and knows nothing about topics.

use std::path::Path;

use rusqlite::Connection;

use crate::Result;

/// `AUTOINCREMENT` prevents the reuse of ids after events are deleted. The queue would mistake reused ids for
/// duplicates.
const TABLES: &str = "
    CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL);
    CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT NOT NULL, value TEXT NOT NULL);
";

pub(crate) struct Shop(Connection);

impl Shop {
    pub(crate) fn open(file: &Path) -> Result<Self> {
        let database = Connection::open(file)?;
        database.execute_batch(TABLES)?;
        Ok(Shop(database))
    }

    /// Stores an order and its event atomically.
    pub(crate) fn order(&mut self, item: &str) -> Result<()> {
        let transaction = self.0.transaction()?;
        transaction.execute("INSERT INTO orders (item) VALUES (?1)", [item])?;
        let order = transaction.last_insert_rowid().to_string();
        transaction.execute("INSERT INTO outbox (key, value) VALUES (?1, ?2)", [&*order, item])?;
        Ok(transaction.commit()?)
    }
}
