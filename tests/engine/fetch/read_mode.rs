//! The differences between the `read.mode` settings `mmap` and `pread`.

use std::fs;

use thalweg::{Broker, BrokerConfig, FetchOptions, Fetched, ReadMode, ReadOnlyBroker, TopicConfig};

use crate::read_mode;
use crate::support::{TestDir, all_values, no_fsync, open, send_each, tp};

/// Returns the lines of `/proc/self/maps` for segments of `store`.
#[cfg(target_os = "linux")]
fn maps(store: &TestDir) -> Vec<String> {
    let dir = store.dir.path().to_str().unwrap().to_owned();
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    maps.lines().filter(|line| line.contains(&dir) && line.contains(".log")).map(str::to_owned).collect()
}

fn small() -> TopicConfig {
    no_fsync().internal_segment_bytes(600).index_interval_bytes(0)
}

fn fetch(broker: &Broker, offset: i64) -> Fetched {
    broker.partition(&tp(0)).unwrap().fetch(offset, &FetchOptions::new()).unwrap()
}

#[test]
#[cfg(target_os = "linux")]
fn segments_are_mapped_only_in_mmap_mode() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, small());
    let check_maps = |what: &str| {
        let maps = maps(&store);
        assert_eq!(maps.is_empty(), read_mode() == ReadMode::Pread, "{what}: {maps:?}");
    };
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    let active = fetch(&broker, 49);
    check_maps("the active segment");
    broker.close().unwrap();
    drop(active);
    assert_eq!(maps(&store), [""; 0], "all maps should be released");

    let broker = store.open();
    let sealed = fetch(&broker, 0);
    check_maps("sealed segments");
    assert_eq!(all_values(&broker).len(), 50);
    let partition = broker.partition(&tp(0)).unwrap();
    assert!(partition.list_offset(thalweg::OffsetSpec::MaxTimestamp).unwrap().is_some());
    check_maps("all of them");
    broker.close().unwrap();
    drop((sealed, partition));
    assert_eq!(maps(&store), [""; 0], "all maps should be released");

    let broker = store.open();
    let reader = crate::support::open_read_only(store.dir.path()).unwrap();
    let followed = reader.partition(&tp(0)).unwrap();
    let fetched = followed.fetch(0, &FetchOptions::new()).unwrap();
    assert_eq!(fetched.decode(true).unwrap().len(), 50);
    check_maps("a followed log");
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).ok();
    drop((fetched, followed, reader, broker));
    let broker = store.open();
    assert_eq!(all_values(&broker).len(), 50);
    check_maps("after recovery");
}

/// Uses both modes in one process, on one directory.
#[test]
fn mmap_and_pread_read_modes_return_same_bytes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, small());
    let values: Vec<_> = (0..50u8).map(|value| vec![value; 40]).collect();
    send_each(&broker, &values);
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let reader = ReadOnlyBroker::open_with(store.dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
        let partition = reader.partition(&tp(0)).unwrap();
        let mut offset = 0;
        while offset < 50 {
            let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(700)).unwrap();
            let ours = broker.partition(&tp(0)).unwrap().fetch(offset, &FetchOptions::new().max_bytes(700)).unwrap();
            assert!(fetched.slices().eq(ours.slices()), "{mode} at {offset}");
            assert_eq!(fetched.next_offset(), ours.next_offset());
            offset = fetched.next_offset();
        }
    }
    assert_eq!(all_values(&broker), values);
}

/// In `pread` mode the data is a copy, so it pins no disk space.
#[test]
fn fetched_data_stays_readable_after_segment_deletion_in_mmap_and_pread_modes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, small());
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    let held = fetch(&broker, 0);
    broker.partition(&tp(0)).unwrap().delete_records(50).unwrap();
    assert_eq!(broker.stats().pinned_bytes > 0, read_mode() == ReadMode::Mmap);
    broker.delete_topic("t").unwrap();
    broker.close().unwrap();
    let records = held.decode(true).unwrap();
    let record = records.iter().next().unwrap();
    let value = records.share(record.value().unwrap()).unwrap();
    drop((held, records));
    assert_eq!(&value[..], [0; 40]);
}

#[test]
fn externally_truncated_segment_is_io_error_in_pread_mode() {
    if read_mode() == ReadMode::Mmap {
        return; // the process would get SIGBUS
    }
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..50u8).map(|value| [value; 400]));
    broker.close().unwrap(); // a broker that appends to the file would fail the partition
    let broker = open(store.dir.path()).unwrap();
    assert_eq!(all_values(&broker).len(), 50);
    let file = fs::OpenOptions::new().write(true).open(store.file("00000000000000000000.log")).unwrap();
    let before = fs::read(store.file("00000000000000000000.log")).unwrap();
    file.set_len(5000).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let error = partition.fetch(0, &FetchOptions::new()).unwrap_err();
    assert!(matches!(error.kind(), thalweg::ErrorKind::Io { .. }), "{error}");
    assert!(error.to_string().contains("00000000000000000000.log"), "{error}");
    assert_eq!(partition.fetch(0, &FetchOptions::new().max_bytes(2000)).unwrap().decode(true).unwrap().len(), 4);
    fs::write(store.file("00000000000000000000.log"), before).unwrap();
    assert_eq!(all_values(&broker).len(), 50);
    broker.close().unwrap();
    assert!(open(store.dir.path()).unwrap().recovery().is_whole());
}
