//! The worker, which ships each order exactly once.

use std::path::Path;

use rusqlite::Connection;
use thalweg::queue::Delivery;

use crate::Result;
use crate::relay::EVENT_ID_HEADER;

pub(crate) struct Warehouse(Connection);

impl Warehouse {
    pub(crate) fn open(file: &Path) -> Result<Self> {
        let database = Connection::open(file)?;
        database.execute_batch("CREATE TABLE shipped (event BLOB UNIQUE NOT NULL, item TEXT NOT NULL)")?;
        Ok(Warehouse(database))
    }

    /// Ships an order. An event that is delivered or pushed again after a crash has the same id, and is ignored.
    pub(crate) fn ship(&self, job: &Delivery) -> Result<()> {
        let event = job.headers().get(EVENT_ID_HEADER).and_then(|id| id.value()).ok_or("the job has no event id")?;
        let insert = "INSERT OR IGNORE INTO shipped (event, item) VALUES (?1, ?2)";
        self.0.execute(insert, (event, job.text()))?;
        Ok(())
    }

    pub(crate) fn shipped(&self) -> Result<Vec<String>> {
        let mut select = self.0.prepare("SELECT item FROM shipped ORDER BY rowid")?;
        Ok(select.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?)
    }
}
