//! Parts of the target `files`: a broker with arbitrary bytes in an index or a checkpoint.

use std::path::PathBuf;
use std::sync::LazyLock;

use thalweg::{
    Broker, Durability, Offset, OffsetSpec, Partition, ProducerConfig, ProducerRecord, Timestamp, TimestampOffset,
    TopicConfig, TopicPartition,
};

use crate::data_dir::{self, CLEAN_MARK, Log, TemplateDir};
use crate::parsers::with_correct_text_checksum;
use crate::runner::input::Input;

const TOPIC: &str = "t";
const CHECKPOINT: &str = "t-0/thalweg-checkpoint";
const RECORDS: i32 = 60;

/// Checks that every record is found by offset and by timestamp, whatever an index file contains. The first byte
/// selects the file, and the second whether it is replaced, truncated or patched with the rest.
pub(crate) fn index(bytes: &[u8]) {
    let store = &*INDEXED_LOG;
    let mut input = Input::new(bytes);
    let path = &store.indexes[input.below(store.indexes.len())];
    let mut files = store.template_dir.files.clone();
    let content = files.get_mut(path).unwrap();
    match input.below(3) {
        0 => *content = input.take(usize::MAX).to_vec(),
        1 => content.truncate(usize::from(input.u16())),
        _ => {
            let at = usize::from(input.u16()) % (content.len() + 1);
            let patch = input.take(usize::MAX);
            let end = content.len().min(at + patch.len());
            content.splice(at..end, patch.iter().copied());
        }
    }
    store.template_dir.write(&files);
    let broker = Broker::open(store.template_dir.dir()).unwrap();
    assert!(broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
    store.assert_intact(&broker);
    broker.close().unwrap();
    let _ = thalweg::verify(store.template_dir.dir()).unwrap().to_string();
}

/// Checks that no checkpoint content makes the engine return a record that was not sent, or truncate an intact one. The
/// first byte selects a clean or unclean shutdown. The rest is the file's content, tried both as is and with a
/// corrected checksum.
pub(crate) fn checkpoint(bytes: &[u8]) {
    let Some((how, content)) = bytes.split_first() else { return };
    let corrected = with_correct_text_checksum(&String::from_utf8_lossy(content));
    for content in [content, corrected.as_bytes()] {
        open_with_checkpoint(content, how % 2 == 0);
    }
}

fn open_with_checkpoint(content: &[u8], clean: bool) {
    let store = &*INDEXED_LOG;
    let mut files = store.template_dir.files.clone();
    files.insert(CHECKPOINT.into(), content.to_vec());
    if !clean {
        files.remove(&PathBuf::from(CLEAN_MARK));
    }
    store.template_dir.write(&files);
    for _ in 0..2 {
        let broker = Broker::open(store.template_dir.dir()).unwrap();
        assert_eq!(broker.recovery().cut_bytes(), 0, "{}", broker.recovery());
        let (log, error) = data_dir::read_partition(&broker, &TopicPartition::new(TOPIC, 0));
        assert!(log.iter().all(|record| store.log.contains(record)), "records that were never sent");
        if broker.recovery().is_whole() && error.is_none() {
            // A moved log start hides earlier records, but nothing else may be missing.
            assert!(store.log.ends_with(&log), "{} of {} records", log.len(), store.log.len());
        }
        broker.close().unwrap();
        let _ = thalweg::verify(store.template_dir.dir()).unwrap().to_string();
    }
}

struct IndexedLog {
    template_dir: TemplateDir,
    /// The index files of the log.
    indexes: Vec<PathBuf>,
    log: Log,
}

impl IndexedLog {
    fn assert_intact(&self, broker: &Broker) {
        let name = TopicPartition::new(TOPIC, 0);
        let (log, error) = data_dir::read_partition(broker, &name);
        assert_eq!((&log, error), (&self.log, None));
        let partition = broker.partition(&name).unwrap();
        let newest = time_of(RECORDS - 1);
        for number in 0..RECORDS {
            let time = time_of(number);
            let expected = TimestampOffset { timestamp: time, offset: Offset::from(number) };
            assert_eq!(at_time(&partition, time), Some(expected));
            assert_eq!(at_time(&partition, time - 1), Some(expected));
        }
        assert_eq!(at_time(&partition, newest + 1), None);
        assert_eq!(partition.list_offset(OffsetSpec::MaxTimestamp).unwrap().unwrap().timestamp, newest);
    }
}

fn at_time(partition: &Partition, timestamp: Timestamp) -> Option<TimestampOffset> {
    partition.list_offset(OffsetSpec::Timestamp(timestamp)).unwrap()
}

/// Returns a record's timestamp. Timestamps strictly increase, so that each one identifies a single batch.
fn time_of(number: i32) -> Timestamp {
    1_700_000_000_000 + 2 * i64::from(number)
}

static INDEXED_LOG: LazyLock<IndexedLog> = LazyLock::new(|| {
    let mut log = Vec::new();
    let template_dir = TemplateDir::new(|broker| {
        let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(2000);
        broker.create_topic(TOPIC, 1, config.index_interval_bytes(100).retention(None)).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for number in 0..RECORDS {
            let value = number.to_string().repeat(10);
            producer.send(ProducerRecord::new(TOPIC, &value).timestamp(time_of(number))).unwrap().wait().unwrap();
        }
        log = data_dir::read_topic(broker, TOPIC).unwrap().remove(0);
    });
    let is_index = |path: &&PathBuf| path.starts_with("t-0") && path.to_string_lossy().ends_with("index");
    let indexes: Vec<_> = template_dir.files.keys().filter(is_index).cloned().collect();
    assert!(indexes.len() >= 6 && log.len() == RECORDS as usize);
    IndexedLog { template_dir, indexes, log }
});
