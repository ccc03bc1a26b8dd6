//! A consumer of the events, which ships each order exactly once.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ConsumerRecord};

use crate::{Result, TOPIC};

const TABLES: &str = "
    CREATE TABLE handled (event INTEGER PRIMARY KEY);
    CREATE TABLE shipped (id INTEGER PRIMARY KEY, item TEXT NOT NULL);
";

pub(crate) struct Warehouse {
    database: Connection,
    consumer: Consumer,
}

impl Warehouse {
    pub(crate) fn open(file: &Path, broker: &Broker) -> Result<Self> {
        let database = Connection::open(file)?;
        database.execute_batch(TABLES)?;
        let config = ConsumerConfig::new().group_id("warehouse").auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = broker.consumer(config.enable_auto_commit(false))?;
        consumer.subscribe(&[TOPIC])?;
        Ok(Warehouse { database, consumer })
    }

    /// Polls once and handles the events. Returns `false` if there were none.
    pub(crate) fn handle(&mut self) -> Result<bool> {
        let events = self.consumer.poll(Duration::from_millis(100))?;
        events.iter().try_for_each(|event| self.ship(&event))?;
        self.consumer.commit_sync()?; // events redelivered after a crash are also deduplicated by id
        Ok(!events.is_empty())
    }

    /// Ships an order unless its event was already handled. The event id and the shipment are stored in one
    /// transaction.
    fn ship(&mut self, record: &ConsumerRecord<'_>) -> Result<()> {
        let id = record.headers().get("event-id").and_then(|id| id.value()).ok_or("an event has no id")?;
        let id: i64 = str::from_utf8(id)?.parse()?;
        let item = str::from_utf8(record.value().unwrap_or_default())?;
        let transaction = self.database.transaction()?;
        if transaction.execute("INSERT OR IGNORE INTO handled (event) VALUES (?1)", [id])? == 1 {
            transaction.execute("INSERT INTO shipped (item) VALUES (?1)", [item])?;
        }
        Ok(transaction.commit()?)
    }

    pub(crate) fn shipped(&self) -> Result<Vec<String>> {
        let mut select = self.database.prepare("SELECT item FROM shipped ORDER BY id")?;
        Ok(select.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?)
    }
}
