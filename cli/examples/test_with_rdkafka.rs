//! Tests code that uses `rdkafka` against an embedded broker, without Docker.
//!
//! `cargo run --manifest-path cli/Cargo.toml --example test_with_rdkafka`

use std::error::Error;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message};

fn main() -> Result<(), Box<dyn Error>> {
    let kafka = thalweg::testing::server()?; // stops and deletes its directory when dropped
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", kafka.bootstrap_servers());

    let producer: BaseProducer = config.create()?;
    producer.send(BaseRecord::to("orders").key("alice").payload("two pears")).map_err(|(error, _)| error)?;
    producer.flush(Duration::from_secs(30))?;

    let consumer: BaseConsumer = config.set("group.id", "billing").set("auto.offset.reset", "earliest").create()?;
    consumer.subscribe(&["orders"])?;
    // A poll can also return without a record when the consumer is assigned its partitions.
    let order = (0..30).find_map(|_| consumer.poll(Duration::from_secs(1))).ok_or("no order arrived")??;
    assert_eq!(order.payload(), Some(&b"two pears"[..]));
    println!("the order came back from {}", kafka.bootstrap_servers());
    Ok(())
}
