//! Sends mails with eight workers. A failed mail is retried, and becomes a dead letter after the third attempt.
//!
//! ```text
//! cargo run --example mail_sender
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Mutex;
use std::time::Duration;

use thalweg::Broker;
use thalweg::queue::{Delivery, End, QueueConfig};

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?; // a real application uses a permanent directory
    let broker = Broker::open(dir.path())?;
    let config = QueueConfig::new().max_attempts(3).retry_backoff(Duration::from_millis(5));
    let mails = broker.queue_with("mails", config)?;
    for to in ["ann@home", "bob@busy", "carl@gone", "dora"] {
        mails.job(to).push().wait()?; // the job is durable, so it survives a crash
    }
    mails.work_until_empty(8, send)?; // a server would call `work`, which runs until `close`

    let dead = broker.dead_letters("mails")?;
    for mail in &dead {
        println!("not sent after {} attempts: {}", mail.delivery_count, mail.message);
    }
    println!("sent: {:?}", SENT.lock()?);
    assert_eq!((SENT.lock()?.len(), dead.len()), (2, 2));
    Ok(broker.close()?)
}

fn send(mail: &Delivery) -> Result<End, String> {
    let to = mail.text();
    if !to.contains('@') {
        return Ok(End::Reject("invalid address".to_owned())); // dead-lettered without a retry
    }
    mail_server(&to, mail.delivery_count())?; // after an error, the mail is retried
    Ok(End::Accept)
}

static SENT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Simulates a mail server.
fn mail_server(to: &str, attempt: i16) -> Result<(), String> {
    match to {
        "bob@busy" if attempt == 1 => return Err("the server is busy".to_owned()),
        "carl@gone" => return Err("the connection timed out".to_owned()),
        _ => SENT.lock().unwrap().insert(to.to_owned()),
    };
    Ok(())
}
