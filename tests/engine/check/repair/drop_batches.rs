//! The repair that drops only unreadable batches, and readers and backups of a damaged log.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use thalweg::simulation::SimulatedDisk;
use thalweg::{
    BrokerConfig, ErrorKind, FetchOptions, IsolationLevel, Offset, Partition, ProducerConfig, ProducerRecord,
    RepairOptions, RepairReport, Severity, repair, verify,
};

use super::{COUNT, files, flip, logs, run, store, value};
use crate::search_size::search_size;
use crate::support::{TestDir, consumer, no_fsync, open_read_only, overwrite, poll_values, producer, send_each, tp};

fn drop_damaged() -> RepairOptions {
    RepairOptions::new().drop_damaged(true)
}

/// Returns the file and byte range of each batch of `t-0`, in order.
fn batches(store: &TestDir) -> Vec<(PathBuf, Range<usize>)> {
    let mut found = Vec::new();
    for log in logs(store) {
        let (bytes, mut at) = (fs::read(&log).unwrap(), 0);
        while at < bytes.len() {
            let end = at + 12 + u32::from_be_bytes(bytes[at + 8..at + 12].try_into().unwrap()) as usize;
            found.push((log.clone(), at..end));
            at = end;
        }
    }
    found
}

fn read(partition: &Partition, mut offset: Offset, level: IsolationLevel) -> Vec<(Offset, Vec<u8>)> {
    let mut found = Vec::new();
    while offset < partition.high_watermark().unwrap() {
        let records =
            partition.fetch(offset, &FetchOptions::new().isolation_level(level)).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| (record.offset(), record.value().unwrap().to_vec())));
        assert!(offset < records.next_offset(), "stuck at {offset}");
        offset = records.next_offset();
    }
    found
}

fn lost(report: &RepairReport) -> Vec<Offset> {
    report.lost.iter().flat_map(|lost| lost.offsets.clone()).collect()
}

/// Repairs, and checks that exactly the `damaged` ones of `values` are gone and that no offset is reused.
fn check_repair(store: &TestDir, values: &[Vec<u8>], damaged: &[Offset]) {
    assert!(verify(store.dir.path()).unwrap().to_string().contains("recommended repair: drop"), "{damaged:?}");
    let report = run(store, &drop_damaged());
    assert_eq!((lost(&report), report.left.len()), (damaged.to_vec(), 0), "{report}");
    assert_eq!(report.lost.iter().map(|lost| lost.count).sum::<u64>(), damaged.len() as u64);
    let found = verify(store.dir.path()).unwrap();
    assert!(found.worst() < Some(Severity::Warning), "{found}");
    let kept: Vec<_> = (0..).zip(values.iter().cloned()).filter(|(offset, _)| !damaged.contains(offset)).collect();
    let broker = store.open();
    assert_eq!(read(&broker.partition(&tp(0)).unwrap(), 0, IsolationLevel::ReadUncommitted), kept);
    assert_eq!(send_each(&broker, ["again"]), [values.len() as Offset]);
    let mut consumer = consumer(&broker, "g");
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(poll_values(&mut consumer, kept.len() + 1).len(), kept.len() + 1);
}

fn store_of(values: &[Vec<u8>]) -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, values);
    broker.close().unwrap();
    store
}

#[test]
fn repair_drops_only_the_corrupt_batch_whichever_field_is_damaged() {
    let values: Vec<_> = (0..COUNT).map(value).collect();
    // Base offset (far and near), length (far and near), magic, last offset delta, payload.
    for byte in [2, 7, 9, 11, 16, 26, 80].into_iter().step_by(search_size(2, 1)) {
        let store = store();
        // The log's first batch, batches in the middle and at the edges of sealed segments, and the log's last batch.
        let damaged = [0, 10, 20, 28, 57, COUNT - 1];
        let batches = batches(&store);
        for offset in damaged {
            let (log, bytes) = &batches[offset as usize];
            flip(log, bytes.start + byte);
        }
        let (log, bytes) = &batches[10];
        let removed = fs::read(log).unwrap()[bytes.clone()].to_vec();
        check_repair(&store, &values, &damaged);
        assert!(files(&store, ".corrupt").iter().any(|file| fs::read(file).unwrap() == removed));
    }
}

#[test]
fn repair_loses_no_record_of_a_segment_that_overlaps_the_next() {
    let store = store();
    let logs = logs(&store);
    let (_, first) = batches(&store).into_iter().find(|(log, _)| *log == logs[1]).unwrap();
    fs::write(&logs[0], [&fs::read(&logs[0]).unwrap(), &fs::read(&logs[1]).unwrap()[first]].concat()).unwrap();
    assert_eq!(verify(store.dir.path()).unwrap().worst(), Some(Severity::Error));
    let report = run(&store, &drop_damaged());
    assert!(report.lost.is_empty() && report.left.is_empty(), "{report}");
    assert_eq!(crate::support::all_values(&store.open()), (0..COUNT).map(value).collect::<Vec<_>>());
}

#[test]
fn repair_drops_only_batches_that_overlap_zeroed_disk_pages() {
    let values: Vec<_> = (0..300).map(|offset| vec![offset as u8 | 1; 100]).collect();
    for has_index in [true, false] {
        let store = store_of(&values);
        let (batches, pages) = (batches(&store), [0..4096, 12_288..16_384, 20_480..24_576]);
        for page in pages.iter() {
            overwrite(&batches[0].0, page.start, &[0; 4096]);
        }
        if !has_index {
            for index in files(&store, "index").iter() {
                fs::remove_file(index).unwrap();
            }
        }
        let is_hit = |bytes: &Range<usize>| pages.iter().any(|page| page.start < bytes.end && bytes.start < page.end);
        let damaged: Vec<_> =
            (0..).zip(&batches).filter(|(_, batch)| is_hit(&batch.1)).map(|(offset, _)| offset).collect();
        check_repair(&store, &values, &damaged);
    }
}

#[test]
fn repair_does_not_mistake_batch_bytes_inside_record_value_for_real_batch() {
    let forged = store_of(&vec![b"forged".to_vec(); 6]);
    let bytes = fs::read(&logs(&forged)[0]).unwrap();
    for (embedded, wiped) in [(2..3, 0..61), (3..4, 0..61), (3..5, 8..12), (4..6, 16..17), (2..3, 0..75), (3..4, 0..75)]
    {
        let mut values: Vec<_> = (0..6).map(value).collect();
        values[3] = [&[9; 20], &bytes[embedded.start * bytes.len() / 6..embedded.end * bytes.len() / 6]].concat();
        let store = store_of(&values);
        let batches = batches(&store);
        flip(&batches[2].0, batches[2].1.start + 80);
        overwrite(&batches[3].0, batches[3].1.start + wiped.start, &vec![0; wiped.len()]);
        check_repair(&store, &values, &[2, 3]);
    }
}

#[test]
fn repair_keeps_batches_that_the_uncompressed_length_of_a_damaged_record_would_cover() {
    for len in (200..300).step_by(7) {
        let (store, values) = (TestDir::new(), vec![vec![b'.'; len]; 8]);
        let broker = store.open_with_topic(1, no_fsync().compression_type(thalweg::Compression::Lz4));
        send_each(&broker, &values);
        broker.close().unwrap();
        for (log, bytes) in [1, 3].map(|offset| batches(&store).swap_remove(offset)) {
            assert!(bytes.len() < len);
            flip(&log, bytes.end - 2);
        }
        check_repair(&store, &values, &[1, 3]);
    }
}

#[test]
fn repair_preserves_offsets_of_records_after_dropped_batch() {
    let values: Vec<_> = (0..10).map(value).collect();
    let store = store_of(&values[..2]);
    let checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
    let broker = store.open();
    send_each(&broker, &values[2..]);
    broker.close().unwrap();
    fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap();
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
    let batches = batches(&store);
    [5, 9].into_iter().for_each(|offset| flip(&batches[offset].0, batches[offset].1.start + 80));
    let reader = open_read_only(store.dir.path()).unwrap();
    assert!(reader.partition(&tp(0)).unwrap().check_end().is_err());
    drop(reader);
    check_repair(&store, &values, &[5, 9]);
}

#[test]
fn repair_skips_missing_segment_only_with_accept_loss() {
    let store = store();
    fs::remove_file(&logs(&store)[1]).unwrap();
    assert_eq!(run(&store, &drop_damaged()).left.len(), 1);
    assert_eq!(lost(&run(&store, &drop_damaged().accept_loss(true))), (7..14).collect::<Vec<_>>());
    assert_eq!(read(&store.open().partition(&tp(0)).unwrap(), 0, IsolationLevel::ReadUncommitted).len(), 53);
}

#[test]
fn repair_of_corrupt_transaction_marker_never_commits_an_aborted_transaction() {
    // Columns: whether the first transaction commits, the overwritten bytes of its marker, whether the indexes remain,
    // and whether its record is visible after the repair.
    for (commits, wiped, has_index, is_visible) in [
        (true, 69..70, true, true),
        (true, 17..21, true, true),
        (true, 0..78, true, false),
        (false, 69..70, false, false),
        (false, 0..78, true, false),
        (false, 0..78, false, false),
    ] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        producer.init_transactions().unwrap();
        for (value, commits) in [("first", commits), ("second", true)] {
            producer.begin_transaction().unwrap();
            producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
            if commits { producer.commit_transaction() } else { producer.abort_transaction() }.unwrap();
        }
        drop(producer);
        broker.close().unwrap();
        let (log, bytes) = batches(&store).swap_remove(1);
        overwrite(&log, bytes.start + wiped.start, &vec![0x55; wiped.len()]);
        if !has_index {
            for index in files(&store, "index").iter() {
                fs::remove_file(index).unwrap();
            }
        }
        let report = run(&store, &drop_damaged());
        let is_in_doubt = wiped.len() == 78 && (commits || !has_index);
        assert_eq!(report.to_string().contains("unknown outcome, so it is aborted"), is_in_doubt, "{report}");
        let broker = store.open();
        let found = read(&broker.partition(&tp(0)).unwrap(), 0, IsolationLevel::ReadCommitted);
        let offsets: Vec<_> = found.iter().map(|(offset, _)| *offset).collect();
        assert_eq!(offsets, if is_visible { vec![0, 2] } else { vec![2] }, "{report}");
    }
}

#[test]
fn queue_delivers_remaining_jobs_after_repair_drops_corrupt_batches() {
    let store = TestDir::new();
    let open = || SimulatedDisk::new().open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    let broker = open();
    let queue = broker.queue("t").unwrap();
    for job in 0..10 {
        queue.push(value(job)).unwrap().wait().unwrap();
    }
    drop(queue);
    broker.close().unwrap();
    let batches = batches(&store);
    [0, 4, 9].into_iter().for_each(|offset| flip(&batches[offset].0, batches[offset].1.start + 80));
    let entries = fs::read_dir(store.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let states = entries.filter(|path| path.is_dir() && path.to_str().unwrap().contains("__share_group_state"));
    for log in states.map(|dir| dir.join("00000000000000000000.log")).filter(|log| log.metadata().unwrap().len() > 0) {
        flip(&log, 70);
    }
    let report = repair(store.dir.path(), &drop_damaged()).unwrap();
    assert!(report.left.is_empty() && report.lost.len() > 3, "{report}");
    let broker = store.open();
    let queue = broker.queue("t").unwrap();
    for job in [1, 2, 3, 5, 6, 7, 8] {
        let delivery = queue.take(Duration::from_secs(60)).unwrap().unwrap();
        assert_eq!(delivery.value(), value(job));
        delivery.accept().wait().unwrap();
    }
    assert!(queue.take(Duration::from_millis(50)).unwrap().is_none());
    assert_eq!(queue.len().unwrap(), 0);
}

/// The timestamps decide which batches the check of the time index reads, so they rise at several chosen offsets.
#[test]
fn read_only_broker_reads_records_beyond_a_corrupt_batch() {
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    for (byte, rise) in [7, 10, 16, 26, 80].into_iter().flat_map(|byte| [0, 4, 5, 20, 100].map(|rise| (byte, rise))) {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let producer = producer(&broker);
        for offset in 0..200 {
            let value = value(offset);
            let record = ProducerRecord::new("t", &value).timestamp(now + i64::from(rise <= offset));
            producer.send(record).unwrap().wait().unwrap();
        }
        broker.close().unwrap();
        let (log, bytes) = batches(&store).swap_remove(4);
        flip(&log, bytes.start + byte);
        let broker = store.open();
        assert_eq!(send_each(&broker, ["new"]), [200], "{byte} {rise}");
        let partition = open_read_only(store.dir.path()).unwrap().partition(&tp(0)).unwrap();
        assert_eq!(partition.high_watermark().unwrap(), 201, "{byte} {rise}");
        assert_eq!(read(&partition, 100, IsolationLevel::ReadUncommitted).len(), 101, "{byte} {rise}");
        let error = partition.fetch(4, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
    }
}

#[test]
fn backup_of_corrupt_log_fails_and_leaves_no_partial_copy() {
    for offset in [Some(10), Some(57), None] {
        let store = store();
        match offset.map(|offset| batches(&store).swap_remove(offset)) {
            Some((log, bytes)) => flip(&log, bytes.start + 80),
            None => fs::remove_file(&logs(&store)[1]).unwrap(),
        }
        let target = tempfile::tempdir().unwrap();
        let error = store.open().checkpoint(target.path().join("copy")).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 0);
        repair(store.dir.path(), &drop_damaged().accept_loss(true)).unwrap();
        store.open().checkpoint(target.path().join("copy")).unwrap();
    }
}

#[test]
#[cfg(unix)]
fn kafka_dump_tool_reads_log_from_which_repair_dropped_batches() {
    let store = store();
    let batches = batches(&store);
    [0, 10, 59].into_iter().for_each(|offset| flip(&batches[offset].0, batches[offset].1.start + 80));
    repair(store.dir.path(), &drop_damaged()).unwrap();
    let names: Vec<_> = logs(&store).iter().map(|log| log.to_str().unwrap().to_owned()).collect();
    let output = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/run.sh"))
        .args(["kafka.tools.DumpLogSegments", "--deep-iteration", "--files", &names.join(",")])
        .output()
        .unwrap();
    if output.status.code() == Some(77) {
        return println!("skipped: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.lines().filter(|line| line.starts_with("| offset:")).count(), 57, "{output:?}");
    assert_eq!((text.matches("isvalid: true").count(), text.matches("isvalid: false").count()), (60, 0));
}
