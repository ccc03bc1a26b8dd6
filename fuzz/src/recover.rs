//! The fuzz target that recovers arbitrary bytes as a partition's log after an unclean shutdown.

use std::path::Path;
use std::sync::LazyLock;

use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use crate::data_dir::{self, CLEAN_MARK, TemplateDir};

const TOPIC: &str = "t";
const LOG: &str = "t-0/00000000000000000000.log";
const CHECKPOINT: &str = "t-0/thalweg-checkpoint";

/// Recovers `bytes` as the only segment of a log without a checkpoint. They are tried both as is and with corrected
/// CRCs, which a fuzzer cannot guess.
pub fn recover(bytes: &[u8]) {
    recover_log(bytes);
    let corrected = with_correct_checksums(bytes);
    if corrected != bytes {
        recover_log(&corrected);
    }
}

/// Checks that the log opens whatever it contains. Its readable records, and one appended afterward, must survive both
/// a clean and an unclean restart.
fn recover_log(bytes: &[u8]) {
    let dir = TEMPLATE_DIR.dir();
    let mut files = TEMPLATE_DIR.files.clone();
    files.insert(LOG.into(), bytes.to_vec());
    TEMPLATE_DIR.write(&files);

    let broker = Broker::open(dir).unwrap();
    let recovery = broker.recovery();
    assert!(!recovery.clean && recovery.failed.is_empty(), "{recovery}");
    let unscanned =
        bytes.get(recovery.scanned_bytes() as usize..).expect("recovery should not scan more bytes than the file has");
    assert!(unscanned.iter().all(|byte| *byte == 0), "{recovery}");
    assert!(recovery.cut_bytes() <= bytes.len() as u64);
    let partition = TopicPartition::new(TOPIC, 0);
    let (mut log, error) = data_dir::read_partition(&broker, &partition);
    let end = broker.partition(&partition).unwrap().log_end().unwrap();
    assert!(!bytes.is_empty() || end == 0);

    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let sent = producer.send(ProducerRecord::new(TOPIC, b"value").key(b"key")).unwrap().wait();
    match sent {
        Ok(sent) => {
            assert_eq!(sent.offset, end);
            log.push((end, Some(b"key".to_vec()), Some(b"value".to_vec())));
        }
        Err(error) => assert!(end > i64::MAX - 2, "{error}"), // the offsets are exhausted
    }
    drop(producer);
    broker.close().unwrap();

    for clean in [true, false] {
        if !clean {
            std::fs::remove_file(dir.join(CLEAN_MARK)).unwrap();
            std::fs::remove_file(dir.join(CHECKPOINT)).unwrap();
        }
        let broker = Broker::open(dir).unwrap();
        let recovery = broker.recovery();
        assert!(recovery.clean == clean && recovery.failed.is_empty() && recovery.cut_bytes() == 0, "{recovery}");
        assert_eq!(data_dir::read_partition(&broker, &partition), (log.clone(), error.clone()));
        broker.close().unwrap();
    }
}

/// Treats `bytes` as consecutive batches for as long as their lengths fit, and gives each a correct CRC-32C.
fn with_correct_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let mut rest = bytes.as_mut_slice();
    while let Some(length) = rest.get(8..).and_then(|rest| rest.first_chunk()) {
        let size = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX).saturating_add(12);
        let Some((batch, after)) = rest.split_at_mut_checked(size) else { break };
        if let Some((header, covered)) = batch.split_at_mut_checked(21) {
            header[17..].copy_from_slice(&crc32c(covered).to_be_bytes());
        }
        rest = after;
    }
    bytes
}

fn crc32c(bytes: &[u8]) -> u32 {
    !bytes
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1))))
}

/// A directory with an empty topic, as left by an unclean shutdown.
static TEMPLATE_DIR: LazyLock<TemplateDir> = LazyLock::new(|| {
    let mut template_dir = TemplateDir::new(|broker| {
        broker.create_topic(TOPIC, 1, TopicConfig::new()).unwrap();
    });
    template_dir.files.remove(Path::new(CLEAN_MARK)).unwrap();
    template_dir.files.remove(Path::new(CHECKPOINT)).unwrap();
    assert!(template_dir.files.contains_key(Path::new(LOG)));
    template_dir
});
