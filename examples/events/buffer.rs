//! A bounded disk buffer between two async tasks.
//!
//! The writer waits while the buffer is full, and the shipper releases what its sink has accepted. After a crash, the last
//! second of records is shipped again, and none is lost.

use std::{error::Error, path::Path, sync::Arc, time::Duration};

use thalweg::{Broker, BrokerConfig, Durability, ErrorKind, FetchOptions, Offset, OnCorruption, Partition, Producer};
use thalweg::{ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

async fn write(producer: &Producer, buffer: &Partition, value: &[u8]) -> thalweg::Result<Offset> {
    loop {
        match async { producer.send_async(ProducerRecord::new("buffer", value)).await?.await }.await {
            Err(error) if matches!(error.kind(), ErrorKind::StoreFull { .. }) => {
                buffer.wait_for_room(value.len()).await?
            }
            sent => return sent.map(|sent| sent.offset),
        }
    }
}

async fn ship(buffer: &Arc<Partition>, end: Offset) -> thalweg::Result<()> {
    let (mut next, options) = (buffer.log_start()?, FetchOptions::new().max_wait(Duration::from_secs(1)));
    while next < end {
        match buffer.fetch_async(next, &options).await.and_then(|fetched| fetched.decode(true)) {
            Ok(records) => {
                tokio::time::sleep(Duration::from_millis(50)).await; // stands in for a slow sink
                println!("shipped {} records from offset {next}", records.len());
                next = records.next_offset();
            }
            Err(error) => {
                eprintln!("{error}");
                next = error.next_readable_offset().ok_or(error)?; // passes a corrupt batch
            }
        }
        buffer.release(next)?;
    }
    Ok(())
}

async fn run(directory: &Path, count: Offset) -> thalweg::Result<()> {
    let broker = Broker::open_with(directory, BrokerConfig::new().store_max_bytes(Some(1 << 20)))?;
    // The default retention would delete unshipped records after an outage of seven days.
    let topic = TopicConfig::new().retention(None).durability(Durability::Interval).on_corruption(OnCorruption::Skip);
    broker.create_topic_if_missing("buffer", 1, topic)?;
    let buffer = broker.partition(&TopicPartition::new("buffer", 0))?;
    let producer = broker.producer(ProducerConfig::new().linger(Duration::ZERO))?;
    println!("the backlog has {} bytes", buffer.bytes_from(buffer.log_start()?)?);

    let end = buffer.log_end()? + count;
    let writer = async {
        for _ in 0..count {
            let offset = write(&producer, &buffer, &[7; 4000]).await?;
            if offset % 100 == 0 {
                println!("accepted offset {offset}");
            }
        }
        Ok(())
    };
    tokio::try_join!(writer, ship(&buffer, end))?;
    broker.close()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    Ok(run(tempfile::tempdir()?.path(), 1000).await?)
}

#[cfg(test)]
#[path = "tests/buffer.rs"]
mod tests;
