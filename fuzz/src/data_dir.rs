//! Template data directories for fuzz targets, and helpers that read their records.

use std::path::Path;

use thalweg::{Broker, FetchOptions, Offset, Records, TopicPartition};

use crate::runner::directory::{Directory, filled};

pub use crate::runner::directory::Files;

/// The file that marks a clean shutdown.
pub const CLEAN_MARK: &str = ".kafka_cleanshutdown";

/// Offset, key and value of each record.
pub type Log = Vec<(Offset, Option<Vec<u8>>, Option<Vec<u8>>)>;

/// A temporary data directory, with the template files that are restored for every input.
pub struct TemplateDir {
    directory: Directory,
    /// The files of the template.
    pub files: Files,
}

impl TemplateDir {
    /// Creates the template by running `fill` on a new broker.
    pub fn new(fill: impl FnOnce(&Broker)) -> Self {
        let mut files = filled(fill);
        files.retain(|path, _| !path.to_string_lossy().starts_with("thalweg.reserve")); // their content is irrelevant
        TemplateDir { files, directory: Directory::create() }
    }

    /// Returns the directory's path.
    pub fn dir(&self) -> &Path {
        self.directory.dir()
    }

    /// Replaces the directory's content with `files`.
    pub fn write(&self, files: &Files) {
        self.directory.write(files);
    }
}

/// Returns the records of each partition of a topic, or the first error.
pub fn read_topic(broker: &Broker, topic: &str) -> Result<Vec<Log>, String> {
    let count = broker.topic(topic).map_err(|error| error.to_string())?.partitions();
    (0..count)
        .map(|number| {
            let (log, error) = read_partition(broker, &TopicPartition::new(topic, number));
            error.map_or(Ok(log), Err)
        })
        .collect()
}

/// Returns all readable records of a partition, and the first error. A batch that cannot be decoded is skipped, and a
/// failed fetch ends the read.
pub fn read_partition(broker: &Broker, name: &TopicPartition) -> (Log, Option<String>) {
    let mut reader = PartitionReader::default();
    if let Err(error) = reader.read(broker, name) {
        reader.first_error.get_or_insert(error.to_string());
    }
    (reader.log, reader.first_error)
}

#[derive(Default)]
struct PartitionReader {
    log: Log,
    first_error: Option<String>,
}

impl PartitionReader {
    fn read(&mut self, broker: &Broker, name: &TopicPartition) -> thalweg::Result<()> {
        let partition = broker.partition(name)?;
        let (mut offset, end) = (partition.log_start()?, partition.high_watermark()?);
        assert!(offset <= end && end <= partition.log_end()?, "{offset} {end}");
        while offset < end {
            // Fetch one batch at a time, so that an undecodable batch does not hide others.
            let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(1))?;
            let mut next_offset = fetched.next_offset();
            match fetched.decode(true) {
                Ok(records) => {
                    next_offset = records.next_offset();
                    self.take(offset, end, &records);
                }
                Err(error) => {
                    self.first_error.get_or_insert(error.to_string());
                }
            }
            if next_offset <= offset {
                self.first_error.get_or_insert(format!("cannot read past offset {offset}"));
                break;
            }
            offset = next_offset;
        }
        Ok(())
    }

    fn take(&mut self, offset: Offset, end: Offset, records: &Records) {
        assert!(offset <= records.next_offset() && records.next_offset() <= end, "{} {end}", records.next_offset());
        assert_eq!(records.iter().count(), records.len());
        for record in records {
            assert!((offset..end).contains(&record.offset()), "{} {offset} {end}", record.offset());
            assert!(self.log.last().is_none_or(|last| last.0 < record.offset()), "offsets increase");
            record.headers().for_each(|header| drop((header.key(), header.value())));
            self.log.push((record.offset(), record.key().map(<[u8]>::to_vec), record.value().map(<[u8]>::to_vec)));
        }
    }
}
