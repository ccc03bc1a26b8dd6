//! One damaged byte costs one batch, wherever it is and however the process has ended.

use std::ops::Range;
use std::path::PathBuf;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, FetchOptions, OnCorruption, ProducerRecord, TopicConfig};

use crate::support::{TestDir, overwrite, tp};

const BATCHES: usize = 12;
const RECORDS_PER_BATCH: usize = 3;
const END: i64 = (BATCHES * RECORDS_PER_BATCH) as i64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    Close,
    Kill,
    /// A kill that the next process cannot tell from a power cut.
    Crash,
}

/// A closed directory whose log has [`BATCHES`] batches of equal size.
struct Stopped {
    disk: SimulatedDisk,
    store: TestDir,
    batch_len: usize,
}

impl Stopped {
    fn new(topic: TopicConfig, exit: Exit, before_exit: impl FnOnce(&Broker)) -> Self {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, topic).unwrap();
        let mut writer = broker.partition_writer(&tp(0)).unwrap();
        for _ in 0..BATCHES {
            writer.append_batch(vec![ProducerRecord::new("t", &[7; 200]); RECORDS_PER_BATCH]).unwrap();
        }
        let batch_len = broker.partition(&tp(0)).unwrap().size().unwrap() as usize / BATCHES;
        before_exit(&broker);
        drop(writer);
        if exit == Exit::Close {
            broker.close().unwrap()
        } else {
            disk.kill_broker(broker)
        }
        if exit == Exit::Crash {
            std::fs::remove_file(store.dir.path().join("thalweg.running")).unwrap();
        }
        Stopped { disk, store, batch_len }
    }

    fn segment(&self) -> PathBuf {
        self.store.file("00000000000000000000.log")
    }

    fn flip(&self, batch: usize, byte: usize, bits: u8) {
        let position = batch * self.batch_len + byte;
        overwrite(&self.segment(), position, &[std::fs::read(self.segment()).unwrap()[position] ^ bits]);
    }

    fn open(&self) -> Broker {
        self.disk.open_broker(self.store.dir.path(), BrokerConfig::new()).unwrap()
    }
}

/// Every field of a batch header that is checked, and a byte of a value. The leader epoch at 12 to 15 has no checksum.
fn damaged_bytes() -> impl Iterator<Item = (usize, u8)> {
    [0, 7, 8, 10, 11, 16, 18, 22, 23, 26, 30, 44, 57, 60, 61, 100]
        .into_iter()
        .flat_map(|byte| [(byte, 1), (byte, 0x84)])
}

/// Reads the log as an unattended reader does, and returns the offsets that it has got.
fn read_past_damage(broker: &Broker, options: FetchOptions) -> Vec<i64> {
    let log = broker.partition(&tp(0)).unwrap();
    let (mut next, mut offsets, mut errors) = (log.log_start().unwrap(), Vec::new(), 0);
    while next < END {
        match log.fetch(next, &options).and_then(|fetched| fetched.decode(true)) {
            Ok(records) => {
                assert!(next < records.next_offset());
                assert!(records.iter().all(|record| record.value() == Some(&[7; 200])));
                offsets.extend(records.iter().map(|record| record.offset()));
                next = records.next_offset();
            }
            Err(error) => {
                errors += 1;
                assert!(errors <= 2, "{error}");
                next = error.next_readable_offset().unwrap_or_else(|| panic!("{error}"));
            }
        }
    }
    offsets
}

#[track_caller]
fn assert_reads_all_but(broker: &Broker, lost: Range<i64>, context: &str) {
    let expected = Vec::from_iter((0..END).filter(|offset| !lost.contains(offset)));
    for options in [FetchOptions::new(), FetchOptions::new().max_bytes(0), FetchOptions::new().max_bytes(1500)] {
        assert_eq!(read_past_damage(broker, options), expected, "{context}: {}", broker.recovery());
    }
}

fn append(broker: &Broker) -> thalweg::Result<i64> {
    Ok(broker.partition_writer(&tp(0))?.append_batch([ProducerRecord::new("t", "new")])?.start)
}

/// Defends D45.
#[test]
fn other_batches_stay_readable_and_no_file_is_cut() {
    for exit in [Exit::Close, Exit::Kill, Exit::Crash] {
        for (byte, bits) in damaged_bytes() {
            let stopped = Stopped::new(TopicConfig::new(), exit, |_| {});
            stopped.flip(4, byte, bits);
            let (broker, context) = (stopped.open(), format!("{exit:?}, byte {byte}, bits {bits}"));
            assert_reads_all_but(&broker, 12..15, &context);
            assert!(exit == Exit::Close || !broker.recovery().is_whole() && append(&broker).is_err(), "{context}");
            assert!(BATCHES * stopped.batch_len <= stopped.segment().metadata().unwrap().len() as usize);
        }
    }
}

/// Defends D45.
#[test]
fn skip_drops_one_batch_records_the_loss_and_continues() {
    for (byte, bits) in damaged_bytes() {
        let stopped = Stopped::new(TopicConfig::new().on_corruption(OnCorruption::Skip), Exit::Kill, |_| {});
        stopped.flip(4, byte, bits);
        for end in [END, END + 1] {
            let (broker, context) = (stopped.open(), format!("byte {byte}, bits {bits}"));
            let recovery = broker.recovery();
            assert!(
                matches!(&recovery.possible_losses[..], [loss] if loss.what.contains("offsets 12 to 14")),
                "{context}: {recovery}"
            );
            assert!(!recovery.is_whole());
            assert_eq!(append(&broker).unwrap(), end, "{context}");
            let records =
                broker.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
            assert_eq!(records.len() as i64, end + 1 - 3, "{context}");
            broker.close().unwrap();
        }
    }
}

#[test]
fn skip_repairs_the_last_batch_after_a_clean_close() {
    let stopped = Stopped::new(TopicConfig::new().on_corruption(OnCorruption::Skip), Exit::Close, |_| {});
    stopped.flip(BATCHES - 1, 100, 1);
    let broker = stopped.open();
    assert_eq!((append(&broker).unwrap(), broker.recovery().possible_losses.len()), (END, 1));
}

#[test]
fn skip_leaves_the_log_readable_if_the_repair_fails_and_repairs_it_later() {
    let stopped = Stopped::new(TopicConfig::new().on_corruption(OnCorruption::Skip), Exit::Kill, |_| {});
    stopped.flip(4, 100, 1);
    let blocked = stopped.store.file("00000000000000000000.log").with_file_name("thalweg-segment.tmp");
    std::fs::create_dir_all(blocked.join("occupied")).unwrap(); // the copy of the segment cannot be created
    let broker = stopped.open();
    assert_reads_all_but(&broker, 12..15, "without a repair");
    assert!(append(&broker).is_err());
    broker.close().unwrap();
    std::fs::remove_dir_all(blocked).unwrap();
    let broker = stopped.open();
    assert_eq!((append(&broker).unwrap(), broker.recovery().possible_losses.len()), (END, 1));
}

#[test]
fn recovery_point_of_a_quiet_log_advances_once_and_then_stays() {
    let stopped = Stopped::new(TopicConfig::new(), Exit::Crash, |broker| {
        Background::of(broker).tick();
        let syncs = broker.stats().syncs.count;
        Background::of(broker).tick();
        assert_eq!(broker.stats().syncs.count, syncs);
    });
    overwrite(&stopped.segment(), 1024, &[0; 512]); // as an unwritten sector would look
    let broker = stopped.open();
    assert_eq!(broker.recovery().cut_bytes(), 0);
    assert_reads_all_but(&broker, 3..9, "");
}

/// Defends D45.
#[test]
fn cut_that_may_be_a_torn_write_keeps_and_reports_intact_batches() {
    let stopped = Stopped::new(TopicConfig::new(), Exit::Crash, |_| {});
    let content = std::fs::read(stopped.segment()).unwrap();
    overwrite(&stopped.segment(), 1024, &[0; 512]);
    let broker = stopped.open();
    let cut = broker.recovery().partitions[0].cut.clone().unwrap();
    assert!(cut.has_intact_batches && !broker.recovery().is_whole(), "{}", broker.recovery());
    let later = &content[3 * stopped.batch_len..BATCHES * stopped.batch_len];
    assert!(std::fs::read(&cut.kept_in[0]).unwrap().windows(later.len()).any(|bytes| bytes == later));
}

#[test]
fn blank_sector_after_a_kill_is_a_possible_loss() {
    let stopped = Stopped::new(TopicConfig::new(), Exit::Kill, |_| {});
    overwrite(&stopped.segment(), 1024, &[0; 512]);
    stopped.open().close().unwrap();
    let broker = stopped.open();
    assert!(broker.recovery().possible_losses.len() == 1 && !broker.recovery().is_whole(), "{}", broker.recovery());
}

/// Defends D45.
#[test]
fn damage_below_the_log_start_has_no_effect() {
    for exit in [Exit::Close, Exit::Kill, Exit::Crash] {
        for (byte, bits) in damaged_bytes() {
            for (batch, start) in [(4, 15), (0, 7), (BATCHES - 1, END)] {
                let stopped = Stopped::new(TopicConfig::new(), exit, |broker| {
                    // The first deletion of everything would replace the segment.
                    broker.partition(&tp(0)).unwrap().delete_records(start.min(END - 1)).unwrap();
                });
                stopped.flip(batch.min(BATCHES - 2), byte, bits);
                let (broker, context) = (stopped.open(), format!("{exit:?}, batch {batch}, byte {byte}, bits {bits}"));
                assert!(broker.recovery().is_whole(), "{context}: {}", broker.recovery());
                assert_reads_all_but(&broker, 0..start.min(END - 1), &context);
                assert_eq!(append(&broker).unwrap(), END, "{context}");
            }
        }
    }
}

#[test]
fn scan_of_a_whole_segment_passes_damage_below_the_log_start() {
    let stopped = Stopped::new(TopicConfig::new(), Exit::Kill, |broker| {
        broker.partition(&tp(0)).unwrap().delete_records(15).unwrap();
    });
    overwrite(&stopped.segment(), 1024, &[0; 512]);
    overwrite(&stopped.store.file("thalweg-checkpoint"), 5, b"?"); // its copy has no file position
    let broker = stopped.open();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    assert_reads_all_but(&broker, 0..15, "");
    assert_eq!(append(&broker).unwrap(), END);
    let backup = tempfile::tempdir().unwrap();
    broker.backup(backup.path().join("copy")).unwrap();
}

/// Flips `bits` at each of the `positions` in the first segment of a stopped broker, and passes it to `check`.
fn with_each_flip(
    fill: impl Fn(&Broker),
    topic: TopicConfig,
    positions: impl Iterator<Item = (usize, u8)>,
    check: impl Fn(&Broker, &str),
) {
    for (position, bits) in positions {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, topic.clone()).unwrap();
        fill(&broker);
        disk.kill_broker(broker);
        let segment = store.file("00000000000000000000.log");
        overwrite(&segment, position, &[std::fs::read(&segment).unwrap()[position] ^ bits]);
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        check(&broker, &format!("byte {position}, bits {bits}: {}", broker.recovery()));
    }
}

/// Zeros make a complete batch resemble an interrupted write.
///
/// Defends D45.
#[test]
fn wrong_byte_in_a_batch_of_zeros_is_reported_and_costs_only_that_batch() {
    const BATCH_LEN: usize = 1270;
    let fill = |broker: &Broker| {
        let mut writer = broker.partition_writer(&tp(0)).unwrap();
        (0..3).for_each(|_| _ = writer.append(ProducerRecord::new("t", &[0; 1200])).unwrap());
        assert_eq!(broker.partition(&tp(0)).unwrap().size().unwrap(), 3 * BATCH_LEN as u64);
    };
    for batch in [1, 2] {
        let positions = [0, 7, 8, 9, 10, 11, 16, 18, 700, BATCH_LEN - 1].map(|byte| (batch * BATCH_LEN + byte, 0x80));
        with_each_flip(fill, TopicConfig::new(), positions.into_iter(), |broker, context| {
            assert!(!broker.recovery().is_whole(), "{context}");
            let end = broker.partition(&tp(0)).unwrap().log_end().unwrap();
            assert_eq!(end, if batch == 1 { 3 } else { 2 }, "{context}");
        });
    }
}

/// Writes ten transactions of one record, of which the second is aborted.
fn write_transactions(broker: &Broker) {
    let producer = broker.producer(thalweg::ProducerConfig::new().transactional_id("p")).unwrap();
    producer.init_transactions().unwrap();
    for number in 0..10 {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", &[7; 100])).unwrap().wait().unwrap();
        if number == 1 { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
    }
    broker.partition(&tp(0)).unwrap().sync().unwrap();
}

fn committed_offsets(broker: &Broker, context: &str) -> Vec<i64> {
    let (log, options) = (
        broker.partition(&tp(0)).unwrap(),
        FetchOptions::new().isolation_level(thalweg::IsolationLevel::ReadCommitted),
    );
    let (mut next, mut offsets) = (log.log_start().unwrap(), Vec::new());
    while next < 20 {
        let read = log.fetch(next, &options).and_then(|fetched| fetched.decode(true));
        offsets.extend(read.iter().flatten().map(|record| record.offset()));
        let after = read.map_or_else(|error| error.next_readable_offset().unwrap(), |records| records.next_offset());
        assert!(next < after, "the reader stays at {next}: {context}");
        next = after;
    }
    offsets
}

/// Defends D45.
#[test]
fn wrong_byte_costs_a_committed_reader_one_transaction_and_shows_no_aborted_record() {
    const TRANSACTION_LEN: usize = 170 + 78;
    let in_second = || {
        [7, 11, 22, 43, 50, 100, 170 + 11, 170 + 22, 170 + 43, 170 + 69].into_iter().map(|byte| TRANSACTION_LEN + byte)
    };
    let positions = || in_second().flat_map(|position| [1, 0x20, 0x80].map(|bits| (position, bits)));
    let others = Vec::from_iter((0..20).step_by(2).filter(|offset| *offset != 2));
    for policy in [OnCorruption::Fail, OnCorruption::Skip] {
        for is_checkpointed in [false, true] {
            let fill = |broker: &Broker| {
                write_transactions(broker);
                is_checkpointed.then(|| Background::of(broker).tick());
            };
            with_each_flip(fill, TopicConfig::new().on_corruption(policy), positions(), |broker, context| {
                assert_eq!(committed_offsets(broker, context), others, "{policy:?}, {is_checkpointed}, {context}");
            });
        }
    }
}

#[test]
fn consumer_passes_and_records_older_damage_if_the_topic_skips() {
    let stopped = Stopped::new(TopicConfig::new().on_corruption(OnCorruption::Skip), Exit::Close, |_| {});
    stopped.flip(4, 100, 1);
    for _ in 0..2 {
        let broker = stopped.open();
        let mut consumer = broker.consumer(thalweg::ConsumerConfig::new()).unwrap();
        let ends = consumer.assign_from_beginning("t").unwrap();
        let polls = std::iter::from_fn(|| consumer.poll_until(&ends).unwrap());
        assert_eq!(polls.map(|records| records.len()).sum::<usize>(), END as usize - RECORDS_PER_BATCH);
        assert_eq!(broker.stats().missed_record_count, RECORDS_PER_BATCH as u64);
    }
    assert_eq!(stopped.open().recovery().possible_losses.len(), 1);
}

/// The checksum of a large torn batch can resemble one wrong byte.
#[test]
fn batch_with_a_blank_sector_is_cut_after_a_power_cut_whatever_its_checksum_suggests() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let value = [[7; 1500], [0; 1500]].concat();
    (0..2).for_each(|_| _ = broker.partition_writer(&tp(0)).unwrap().append(ProducerRecord::new("t", &value)).unwrap());
    disk.kill_broker(broker);
    std::fs::remove_file(store.dir.path().join("thalweg.running")).unwrap();
    overwrite(&store.file("00000000000000000000.log"), 100, &[6]);
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    assert_eq!((append(&broker).unwrap(), broker.recovery().possible_losses.len()), (0, 1));
}
