//! The transactional outbox pattern: an event is published if and only if its database transaction commits.
//!
//! ```text
//! cargo run --manifest-path examples/outbox/Cargo.toml
//! ```
//!
//! An application that writes to its database and to a queue can fail between the two. Instead, the shop writes the
//! order and its event in one database transaction, and a relay moves the events to the queue. The relay can fail
//! between pushing an event and deleting it, and then pushes it again. So it uses the event's id as a unique key, with a
//! window that outlasts the job. The warehouse stores that id with each shipment, which covers an outage beyond the window.
//!
//! In this example the relay stops at that point once, and each order still becomes one job.

mod relay;
mod shop;
mod warehouse;

use std::error::Error;
use std::io::{self, Write};

use thalweg::Broker;
use thalweg::queue::QueueConfig;

use relay::Relay;
use shop::Shop;
use warehouse::Warehouse;

const ITEMS: [&str; 5] = ["two pears", "a melon", "ten plums", "a fig", "six dates"];

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (data, shop_file) = (dir.path().join("data"), dir.path().join("shop.db"));
    let mut shop = Shop::open(&shop_file)?;
    let warehouse = Warehouse::open(&dir.path().join("warehouse.db"))?;
    let broker = Broker::open(&data)?;
    let orders = broker.queue_with("orders", QueueConfig::new().one_at_a_time_by_key())?;
    let mut relay = Relay::new(&shop_file, orders.clone())?;

    ITEMS[..3].iter().try_for_each(|item| shop.order(item))?;
    say(&format!("relayed {} events", relay.run()?))?;
    ITEMS[3..].iter().try_for_each(|item| shop.order(item))?;
    say(&format!("relayed {} events, and stopped before deleting them", relay.send()?.len()))?;
    let mut job_count = orders.run_due(|job| warehouse.ship(job))?;
    drop((relay, orders));
    broker.close()?;

    let broker = Broker::open(&data)?;
    let orders = broker.queue("orders")?;
    say(&format!("relayed {} events again after a restart", Relay::new(&shop_file, orders.clone())?.run()?))?;
    job_count += orders.run_due(|job| warehouse.ship(job))?;
    let shipped = warehouse.shipped()?;
    say(&format!("{job_count} jobs have run, and the warehouse has shipped {}", shipped.join(", ")))?;
    broker.close()?;
    if job_count != 5 || shipped != ITEMS { Err("the shipments do not match the orders".into()) } else { Ok(()) }
}

fn say(what: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{what}")
}
