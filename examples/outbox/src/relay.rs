//! The relay, which moves events from the database to the queue. Only one may run at a time. It can run in its own
//! process.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use thalweg::queue::Queue;

use crate::Result;

pub(crate) const EVENT_ID_HEADER: &str = "event-id";

/// How long a finished job still holds its key. If the relay crashes and stays down for longer, it pushes its last batch again,
/// and the warehouse ignores those jobs by their [`EVENT_ID_HEADER`].
///
/// The rate of events times this window must stay below `QueueConfig::max_unique_keys`. With its default of one million, an hour
/// allows 270 events a second.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(3600);

pub(crate) struct Relay {
    database: Connection,
    queue: Queue,
}

/// A row of the outbox table. Events with the same key keep their order.
struct Event {
    id: i64,
    key: String,
    value: String,
}

impl Relay {
    pub(crate) fn new(database: &Path, queue: Queue) -> Result<Self> {
        Ok(Relay { database: Connection::open(database)?, queue })
    }

    /// Moves a batch of events, oldest first, and returns their number. An application calls it in a loop.
    pub(crate) fn run(&mut self) -> Result<usize> {
        let sent = self.send()?;
        // Delete by id, not by range. With concurrent writers, an event with a smaller id may have been committed in
        // the meantime.
        let transaction = self.database.transaction()?;
        for id in &sent {
            transaction.execute("DELETE FROM outbox WHERE id = ?1", [id])?;
        }
        transaction.commit()?;
        Ok(sent.len())
    }

    /// Sends events, and returns the ids of those that were acknowledged.
    ///
    /// It waits for each event before sending the next, so that a newer event never overtakes one that failed.
    pub(crate) fn send(&self) -> Result<Vec<i64>> {
        let mut sent = Vec::new();
        for event in self.oldest()? {
            let job = self.queue.job(&event.value).key(&event.key).header(EVENT_ID_HEADER, event.id.to_string());
            match job.unique_for(event.id.to_string(), DEDUPLICATION_WINDOW).push().wait() {
                Ok(_) => sent.push(event.id),
                Err(error) if sent.is_empty() => return Err(error.into()),
                Err(_) => break, // the next call retries this event first
            }
        }
        Ok(sent)
    }

    fn oldest(&self) -> Result<Vec<Event>> {
        let mut select = self.database.prepare("SELECT id, key, value FROM outbox ORDER BY id LIMIT 100")?;
        let event = |row: &rusqlite::Row<'_>| Ok(Event { id: row.get(0)?, key: row.get(1)?, value: row.get(2)? });
        Ok(select.query_map([], event)?.collect::<rusqlite::Result<_>>()?)
    }
}
