//! Sends mails with eight workers. A failed mail is retried later, and dead-lettered after the third attempt.
//!
//! It does the same as `examples/queue/mail_sender.rs`, with an SQLite table instead of the queue.
//!
//! ```text
//! cargo run --manifest-path examples/outbox/Cargo.toml --example mail_sender_sqlite
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, SystemTime};

use rusqlite::{Connection, OptionalExtension, TransactionBehavior, params};

const TRIES: i16 = 3;
const FIRST_RETRY_AFTER: i64 = 5; // ms
const LOCK_DURATION_MS: i64 = 300_000;

/// `due` is when a mail may be taken, in ms since the Unix epoch. Taking a mail moves it to when another worker may
/// retry, in case this one dies.
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS mails (id INTEGER PRIMARY KEY, mail TEXT NOT NULL, tries INTEGER NOT NULL, due INTEGER NOT NULL);
    CREATE INDEX IF NOT EXISTS mails_by_due ON mails (due);
    CREATE TABLE IF NOT EXISTS dead (id INTEGER PRIMARY KEY, mail TEXT NOT NULL, tries INTEGER NOT NULL, reason TEXT NOT NULL);
";
const PUSH: &str = "INSERT INTO mails (mail, tries, due) VALUES (?1, 0, 0)";
const TAKE: &str = "
    UPDATE mails SET tries = tries + 1, due = ?2
    WHERE id = (SELECT id FROM mails WHERE due <= ?1 ORDER BY due LIMIT 1) RETURNING id, mail, tries
";
/// These statements have no effect if another worker has taken the mail in the meantime.
const DONE: &str = "DELETE FROM mails WHERE id = ?1 AND tries = ?2";
const FAILED: &str = "UPDATE mails SET due = ?3 WHERE id = ?1 AND tries = ?2";
const DEAD: &str = "INSERT INTO dead SELECT id, mail, tries, ?3 FROM mails WHERE id = ?1 AND tries = ?2";

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?; // a real application uses a permanent directory
    let file = dir.path().join("mails.db");
    let database = open(&file)?;
    database.execute_batch(TABLES)?;
    for to in ["ann@home", "bob@busy", "carl@gone", "dora"] {
        database.execute(PUSH, [to])?; // durable: the mail is sent even if this program crashes
    }
    thread::scope(|scope| {
        let workers: Vec<_> = (0..8).map(|_| scope.spawn(|| work_until_empty(&file))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().unwrap())
    })?;

    let mut select = database.prepare("SELECT tries, reason FROM dead")?;
    let dead = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let dead: Vec<(i16, String)> = dead.collect::<Result<_, _>>()?;
    for (tries, reason) in &dead {
        println!("not sent after {tries} tries: {reason}");
    }
    println!("sent: {:?}", SENT.lock()?);
    assert_eq!((SENT.lock()?.len(), dead.len()), (2, 2));
    Ok(())
}

fn open(file: &Path) -> rusqlite::Result<Connection> {
    let database = Connection::open(file)?;
    database.busy_timeout(Duration::from_secs(60))?;
    database.pragma_update(None, "journal_mode", "WAL")?;
    database.pragma_update(None, "synchronous", "FULL")?;
    Ok(database)
}

fn work_until_empty(file: &Path) -> rusqlite::Result<()> {
    let mut database = open(file)?;
    loop {
        let times = [now(), now() + LOCK_DURATION_MS];
        let taken = database.query_row(TAKE, times, |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?))).optional()?;
        let Some((id, to, tries)): Option<(i64, String, i16)> = taken else {
            if database.query_row("SELECT count(*) FROM mails", [], |row| row.get::<_, i64>(0))? == 0 {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(10));
            continue;
        };
        match send(&to, tries) {
            SendResult::Accept => _ = database.execute(DONE, [id, tries.into()])?,
            SendResult::Fail(_) if tries < TRIES => {
                let due = now() + FIRST_RETRY_AFTER * i64::from(tries).pow(4);
                database.execute(FAILED, [id, tries.into(), due])?;
            }
            SendResult::Fail(reason) | SendResult::Reject(reason) => {
                let transaction = database.transaction_with_behavior(TransactionBehavior::Immediate)?;
                transaction.execute(DEAD, params![id, tries, reason])?;
                transaction.execute(DONE, [id, tries.into()])?;
                transaction.commit()?;
            }
        }
    }
}

fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64)
}

enum SendResult {
    Accept,
    Fail(String),
    Reject(String),
}

fn send(to: &str, tries: i16) -> SendResult {
    if !to.contains('@') {
        return SendResult::Reject("invalid address".to_owned()); // dead-lettered without a retry
    }
    mail_server(to, tries).map_or_else(SendResult::Fail, |()| SendResult::Accept) // an error causes a retry
}

static SENT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A stand-in for a real mail server.
fn mail_server(to: &str, attempt: i16) -> Result<(), String> {
    match to {
        "bob@busy" if attempt == 1 => return Err("the server is busy".to_owned()),
        "carl@gone" => return Err("the server does not respond".to_owned()),
        _ => SENT.lock().unwrap().insert(to.to_owned()),
    };
    Ok(())
}
