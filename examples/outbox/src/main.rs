//! The transactional outbox pattern: an event is published if and only if its database transaction commits.
//!
//! ```text
//! cargo run --manifest-path examples/outbox/Cargo.toml
//! ```
//!
//! An application that writes to its database and to a topic can fail between the two. Instead, the shop writes the
//! order and its event in one database transaction, and a relay moves the events to the topic. The relay can fail
//! between sending an event and deleting it, and then sends it again. So consumers of the topic must deduplicate events
//! by id.
//!
//! In this example the relay stops at that point once, and each order is still shipped only once.

mod relay;
mod shop;
mod warehouse;

use std::error::Error;
use std::io::{self, Write};

use thalweg::{Broker, TopicConfig, TopicPartition};

use relay::Relay;
use shop::Shop;
use warehouse::Warehouse;

const TOPIC: &str = "orders";

const ITEMS: [&str; 5] = ["two pears", "a melon", "ten plums", "a fig", "six dates"];

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (data, shop_file) = (dir.path().join("data"), dir.path().join("shop.db"));
    let mut shop = Shop::open(&shop_file)?;
    let broker = Broker::open(&data)?;
    broker.create_topic(TOPIC, 1, TopicConfig::new())?;
    let mut relay = Relay::new(&shop_file, &broker)?;

    ITEMS[..3].iter().try_for_each(|item| shop.order(item))?;
    say(&format!("relayed {} events", relay.run()?))?;
    ITEMS[3..].iter().try_for_each(|item| shop.order(item))?;
    say(&format!("relayed {} events, and stopped before deleting them", relay.send()?.len()))?;
    drop(relay);
    broker.close()?;

    let broker = Broker::open(&data)?;
    let mut relay = Relay::new(&shop_file, &broker)?;
    say(&format!("relayed {} events after a restart", relay.run()?))?;
    let sent = broker.partition(&TopicPartition::new(TOPIC, 0))?.high_watermark()?;

    let mut warehouse = Warehouse::open(&dir.path().join("warehouse.db"), &broker)?;
    while warehouse.handle()? {}
    let shipped = warehouse.shipped()?;
    say(&format!("the topic has {sent} events, and the warehouse has shipped {}", shipped.join(", ")))?;
    drop((relay, warehouse));
    broker.close()?;
    if sent != 7 || shipped != ITEMS { Err("the shipments do not match the orders".into()) } else { Ok(()) }
}

fn say(what: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{what}")
}
