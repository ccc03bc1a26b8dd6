//! A write-ahead log with a checkpoint.
//!
//! The database is one sum. Each change is appended to the log, and a sync commits a group of them. A checkpoint stores the sum
//! with the offset of the next change, and then releases the log before it.

use std::{error::Error, fs, fs::File, io, io::Write, path::Path};

use thalweg::{Broker, Durability, FetchOptions, Offset, ProducerRecord, TopicConfig, TopicPartition};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn load_checkpoint(directory: &Path) -> Result<(Offset, i64)> {
    let text = match fs::read_to_string(directory.join("checkpoint")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((0, 0)),
        text => text?,
    };
    let (next, sum) = text.split_once(' ').ok_or("the checkpoint is corrupt")?;
    Ok((next.parse()?, sum.parse()?))
}

fn store_checkpoint(directory: &Path, next: Offset, sum: i64) -> io::Result<()> {
    let mut file = File::create(directory.join("checkpoint.tmp"))?;
    write!(file, "{next} {sum}")?;
    file.sync_all()?;
    fs::rename(directory.join("checkpoint.tmp"), directory.join("checkpoint"))?;
    if cfg!(unix) { File::open(directory)?.sync_all() } else { Ok(()) }
}

fn run(directory: &Path, commits: u32) -> Result<()> {
    let broker = Broker::open(directory.join("wal"))?;
    if !broker.recovery().is_whole() {
        eprintln!("{}", broker.recovery());
    }
    // The default retention would delete changes that no checkpoint covers.
    broker.create_topic_if_missing("wal", 1, TopicConfig::new().retention(None).durability(Durability::Os))?;
    let name = TopicPartition::new("wal", 0);
    let (log, mut writer) = (broker.partition(&name)?, broker.partition_writer(&name)?);

    let (mut next, mut sum) = load_checkpoint(directory)?;
    while next < log.high_watermark()? {
        let records = log.fetch(next, &FetchOptions::new())?.decode(true)?;
        for record in &records {
            sum += record.text().parse::<i64>()?;
        }
        next = records.next_offset();
    }
    println!("recovered {next} changes with the sum {sum}");

    for commit in 1..=commits {
        for _ in 0..10 {
            let change = next % 7;
            next = writer.append(ProducerRecord::new("wal", &change.to_string()))? + 1;
            sum += change;
        }
        println!("committed {} changes", log.sync()?);
        if commit % 5 == 0 {
            store_checkpoint(directory, next, sum)?; // after the sync, so that it is never ahead of the log
            log.release(next)?;
        }
    }
    Ok(broker.close()?)
}

fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    run(directory.path(), 7)?;
    run(directory.path(), 0)
}

#[cfg(test)]
#[path = "tests/wal.rs"]
mod tests;
