//! The setup that all patterns share: a topic of orders, and an application that bills them.

use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{BrokerConfig, ConsumerRecord, ProducerConfig, ProducerRecord, Store, Timestamp, TopicConfig};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The application's handler for an order.
type Bill<'a> = dyn FnMut(&ConsumerRecord<'_>) -> Result<()> + 'a;

/// The number of orders. They are numbered from 0.
pub(crate) const COUNT: u32 = 20;

/// The message of the deliberate billing failure.
const FAILURE: &str = "the order cannot be billed";

/// Where the topic of orders is stored.
pub(crate) struct Backend {
    pub(crate) dir: PathBuf,
    /// The address of a Kafka cluster to use instead of the directory.
    pub(crate) cluster: Option<String>,
}

/// Opens a store, and fills its topic with orders.
pub(crate) fn open(backend: &Backend, partitions: i32) -> Result<Box<dyn Store>> {
    Ok(open_failing(backend, partitions)?.0)
}

/// Like [`open`], and also returns the simulated disk for injecting faults. Faults have no effect on a cluster.
pub(crate) fn open_failing(backend: &Backend, partitions: i32) -> Result<(Box<dyn Store>, SimulatedDisk)> {
    let disk = SimulatedDisk::new();
    let store: Box<dyn Store> = match &backend.cluster {
        None => Box::new(disk.open_broker(&backend.dir, BrokerConfig::new())?),
        Some(address) => connect(address)?,
    };
    send(&*store, partitions)?;
    Ok((store, disk))
}

/// Connects to a cluster. Fails if it already has a topic `orders`, because the patterns create and delete that topic.
#[cfg(feature = "kafka")]
fn connect(address: &str) -> Result<Box<dyn Store>> {
    let cluster = thalweg::kafka::Cluster::connect(address)?;
    if cluster.topic("orders").is_ok() {
        return Err(
            "the cluster already has a topic named orders; the example needs to create and delete its own".into()
        );
    }
    Ok(Box::new(cluster))
}

/// Deletes the topic that a pattern created on a cluster. The caller removes directories.
#[cfg(feature = "kafka")]
pub(crate) fn clean(backend: &Backend) -> Result<()> {
    let Some(address) = &backend.cluster else { return Ok(()) };
    let cluster = thalweg::kafka::Cluster::connect(address.as_str())?;
    cluster.delete_topic("orders")?;
    while cluster.topic("orders").is_ok() {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    Ok(())
}

#[cfg(not(feature = "kafka"))]
pub(crate) fn clean(_: &Backend) -> Result<()> {
    Ok(())
}

#[cfg(not(feature = "kafka"))]
fn connect(address: &str) -> Result<Box<dyn Store>> {
    Err(format!("to reach {address}, build it with --features kafka").into())
}

/// Creates the topic, and sends the orders to its partitions round-robin.
fn send(store: &dyn Store, partitions: i32) -> Result<()> {
    // Turn off retention, because the orders' timestamps are older than the default allows.
    store.create_topic("orders", partitions, TopicConfig::new().retention(None))?;
    let producer = store.producer(ProducerConfig::new())?;
    let mut acks = Vec::new();
    for (order, partition) in (0..COUNT).zip((0..partitions).cycle()) {
        let number = order.to_string();
        let record = ProducerRecord::new("orders", &number).partition(partition).timestamp(placed_at(order));
        acks.push(producer.send(record)?);
    }
    acks.into_iter().try_for_each(|ack| ack.wait().map(drop))?;
    Ok(producer.close()?)
}

/// Returns the timestamp of an order. They are one minute apart.
pub(crate) fn placed_at(order: u32) -> Timestamp {
    const FIRST: Timestamp = 1_700_000_000_000;
    FIRST + Timestamp::from(order) * 60_000
}

/// Parses the order number in a record.
pub(crate) fn number(record: &ConsumerRecord<'_>) -> Result<u32> {
    Ok(str::from_utf8(record.value().unwrap_or_default())?.parse()?)
}

/// Runs `consume` until billing the order `failing` fails, then runs it again until all orders are billed. Returns the
/// billed orders in sequence, including duplicates.
pub(crate) fn bill_all(failing: u32, consume: impl Fn(&AtomicBool, &mut Bill<'_>) -> Result<()>) -> Result<Vec<u32>> {
    let (stop, mut billed) = (AtomicBool::new(false), Vec::new());
    let failed = consume(&stop, &mut |record| match number(record)? {
        order if order == failing => Err(FAILURE.into()),
        order => {
            billed.push(order);
            Ok(())
        }
    });
    match failed {
        Err(error) if error.to_string() == FAILURE => {}
        Err(error) => return Err(error),
        Ok(()) => return Err(format!("order {failing} did not fail").into()),
    }
    consume(&stop, &mut |record| {
        billed.push(number(record)?);
        stop.store((0..COUNT).all(|order| billed.contains(&order)), Ordering::Relaxed);
        Ok(())
    })?;
    Ok(billed)
}

/// Fails unless exactly the expected orders were billed, in that sequence.
pub(crate) fn expect(billed: &[u32], expected: impl IntoIterator<Item = u32>) -> Result<()> {
    let expected: Vec<_> = expected.into_iter().collect();
    if billed == expected { Ok(()) } else { Err(format!("billed {billed:?} instead of {expected:?}").into()) }
}

/// Fails unless each order was billed exactly once, in any sequence.
pub(crate) fn expect_each_once(mut billed: Vec<u32>) -> Result<()> {
    billed.sort_unstable();
    expect(&billed, 0..COUNT)
}

/// Returns a fault that fails the next write once with `ENOMEM`, which is a transient error.
pub(crate) fn short_of_memory() -> Fault {
    const ENOMEM: i32 = 12;
    Fault::of(OperationKind::Write).errno(ENOMEM)
}
