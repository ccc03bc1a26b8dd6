//! Creating topics, and their persistence across restarts.

use std::time::Duration;

use thalweg::{Broker, BrokerConfig, CleanupPolicy, Durability, ErrorKind, TimestampType, TopicConfig};

use crate::support::{TestDir, no_fsync};

/// Returns a configuration in which every setting differs from its default.
fn unusual() -> TopicConfig {
    TopicConfig::new()
        .segment_bytes(2 << 20)
        .segment_age(Duration::from_millis(12_345))
        .index_interval_bytes(77)
        .max_message_bytes(54_321)
        .compression_type(thalweg::TopicCompression::Codec(thalweg::Compression::None))
        .compression_gzip_level(1)
        .compression_lz4_level(2)
        .compression_zstd_level(-4)
        .message_timestamp_type(TimestampType::LogAppendTime)
        .message_timestamp_before_max(Duration::from_millis(111))
        .message_timestamp_after_max(Duration::from_millis(222))
        .cleanup_policy(CleanupPolicy::CompactAndDelete)
        .retention(Some(Duration::from_millis(555)))
        .retention_bytes(Some(666))
        .delete_retention(Duration::from_millis(888))
        .min_cleanable_dirty_ratio(0.125)
        .min_compaction_lag(Duration::from_millis(999))
        .max_compaction_lag(Duration::from_millis(1111))
        .durability(Durability::Interval)
        .flush_interval(Duration::from_millis(333))
        .flush_messages(444)
        .segment_jitter(Duration::from_millis(777))
        .segment_roll_timer(true)
        .preallocate(true)
        .on_corruption(thalweg::OnCorruption::Quarantine)
        .retention_share_hold(true)
        .errors_deadletterqueue_group_enable(true)
}

#[test]
fn every_topic_setting_survives_restart() {
    let store = TestDir::new();
    let defaults = TopicConfig::new().to_properties();
    assert!(unusual().to_properties().iter().zip(&defaults).all(|(a, b)| a != b), "a setting was left at its default");

    let broker = store.open();
    let created = broker.create_topic("unusual", 7, unusual()).unwrap();
    broker.create_topic("plain", 1, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    for open in [TestDir::open, TestDir::open_after_kill, TestDir::open] {
        let broker = open(&store);
        let names: Vec<_> = broker.topics().iter().map(|topic| topic.name().to_owned()).collect();
        assert_eq!(names, ["plain", "unusual"]);
        let topic = broker.topic("unusual").unwrap();
        assert_eq!((topic.partitions(), topic.id()), (7, created.id()));
        assert_eq!(topic.config(), &unusual());
        assert_eq!(broker.topic("plain").unwrap().config(), &TopicConfig::new());
        broker.close().unwrap();
    }
}

#[test]
fn invalid_topic_creation_request_creates_nothing() {
    let store = TestDir::new();
    let broker = store.open();
    let names =
        || -> Vec<_> { std::fs::read_dir(store.dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect() };
    let before = names();
    for name in ["", ".", "..", "a/b", "with space", "größe", &"x".repeat(250)] {
        let error = broker.create_topic(name, 1, TopicConfig::new()).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{name}: {error}");
    }
    for partitions in [0, -1, i32::MIN, thalweg::MAX_PARTITIONS + 1, i32::MAX] {
        let error = broker.create_topic("t", partitions, TopicConfig::new()).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InvalidPartitions { requested: partitions });
    }
    let error = broker.create_topic("t", 1, TopicConfig::new().segment_bytes(1)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidConfig { key, .. } if key == "segment.bytes"), "{error}");
    assert_eq!(names(), before);
}

#[test]
fn topic_creation_rejects_name_that_collides_with_existing_topic() {
    let store = TestDir::new();
    let broker = store.open();
    broker.create_topic("a.b", 1, TopicConfig::new()).unwrap();
    let error = broker.create_topic("a.b", 1, TopicConfig::new()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }));
    let error = broker.create_topic("a_b", 1, TopicConfig::new()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
    assert!(matches!(broker.topic("c").unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
}

#[test]
fn longest_topic_name_survives_restart() {
    let store = TestDir::new();
    let name = "x".repeat(249);
    let broker = store.open();
    broker.create_topic(&name, 1, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    assert_eq!(store.open().topic(&name).unwrap().partitions(), 1);
}

#[test]
fn concurrent_creation_of_one_topic_succeeds_once() {
    let store = TestDir::new();
    let broker = store.open();
    let created = std::thread::scope(|scope| {
        let create = || broker.create_topic("t", 3, TopicConfig::new()).is_ok();
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(create)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).filter(|created| *created).count()
    });
    assert_eq!(created, 1);
}

#[test]
fn interrupted_topic_creation_is_rolled_back() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, TopicConfig::new());
    broker.close().unwrap();
    store.set_topic_state("creating"); // a topic exists only once its file has no state line
    let broker = store.open();
    assert_eq!(broker.recovery().removed.len(), 3);
    assert!(broker.topics().is_empty());
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
}

#[test]
fn topic_creation_never_takes_over_existing_directory() {
    let store = TestDir::new();
    let broker = store.open();
    let photos = store.dir.path().join("photos-2");
    std::fs::create_dir(&photos).unwrap();
    std::fs::write(photos.join("one.jpg"), "mine").unwrap();
    let error = broker.create_topic("photos", 3, TopicConfig::new()).unwrap_err();
    assert_eq!(error.file(), Some(photos.as_path()), "{error}");
    assert_eq!(std::fs::read(photos.join("one.jpg")).unwrap(), b"mine");
    assert!(!store.dir.path().join("photos-0").exists());
    broker.create_topic("photos", 2, TopicConfig::new()).unwrap();
}

#[test]
fn corrupt_topic_file_affects_only_its_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    broker.create_topic("other", 1, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    let path = store.dir.path().join("t.topic");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("partitions=1", "partitions=2")).unwrap();
    std::fs::remove_file(store.file("thalweg-topic.copy")).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().failed.len(), 1);
    let error = broker.topic("t").unwrap_err();
    assert_eq!(error.file(), Some(path.as_path()));
    assert!(broker.create_topic("t", 1, TopicConfig::new()).is_err(), "the topic's records still exist");
    broker.topic("other").unwrap();
}

#[test]
fn codec_that_is_not_compiled_in_is_rejected() {
    let store = TestDir::new();
    let broker = store.open();
    for codec in [thalweg::Compression::Gzip, thalweg::Compression::Lz4, thalweg::Compression::Zstd] {
        let config = TopicConfig::new().compression_type(codec);
        broker.create_topic(codec.name(), 1, TopicConfig::new()).unwrap();
        let altered = broker.alter_topic(codec.name(), config.clone());
        broker.delete_topic(codec.name()).unwrap();
        for outcome in [altered, broker.create_topic(codec.name(), 1, config)] {
            match outcome {
                Ok(_) => assert!(codec.is_supported(), "{codec}"),
                Err(error) => {
                    assert!(!codec.is_supported(), "{codec}: {error}");
                    let ErrorKind::InvalidConfig { key, .. } = error.kind() else { panic!("{error}") };
                    assert_eq!(key, "compression.type");
                }
            }
        }
    }
}

#[test]
fn non_portable_topic_names_are_rejected_when_configured() {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().portable_topic_names(true));
    broker.create_topic("Orders", 1, no_fsync()).unwrap();
    for name in ["orders", "con", "x."] {
        let error = broker.create_topic(name, 1, no_fsync()).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{name}: {error}");
    }
    broker.close().unwrap();
    if cfg!(target_os = "linux") {
        let broker = store.open();
        for name in ["orders", "con", "x."] {
            drop(broker.create_topic(name, 1, no_fsync()).unwrap());
        }
    }
}

#[test]
fn create_topic_if_missing_keeps_an_existing_topic_and_reports_other_errors() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().max_message_bytes(500);
    let created = std::thread::scope(|scope| {
        let create = || broker.create_topic_if_missing("t", 2, config.clone()).unwrap();
        [(); 4].map(|()| scope.spawn(create)).map(|thread| thread.join().unwrap())
    });
    broker.close().unwrap();

    let broker = Broker::open(dir.path()).unwrap();
    let found = thalweg::Store::create_topic_if_missing(&broker, "t", 5, TopicConfig::new()).unwrap();
    assert_eq!(created.each_ref().map(|topic| topic.id()), [found.id(); 4]);
    assert_eq!((found.partitions(), found.config()), (2, &config));
    let error = broker.create_topic_if_missing("a/b", 1, config).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
}
