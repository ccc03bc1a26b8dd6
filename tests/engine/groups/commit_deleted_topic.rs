//! A commit covers the topics that still exist, and reports the others.

use std::error::Error as _;
use std::time::Duration;

use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, Error, ErrorKind, ProducerRecord, Result, TopicPartition};

use crate::support::{TestDir, consumer, no_fsync, poll_values, producer, send_each, tp};

fn names() -> [TopicPartition; 2] {
    [TopicPartition::new("gone", 0), tp(0)]
}

#[test]
fn every_commit_method_commits_remaining_topics_when_one_topic_was_deleted() {
    type Commit = fn(Consumer) -> Result<()>;
    let explicit = |mut it: Consumer| it.commit_sync_offsets(&names().map(|name| (name, 1.into())));
    let explicit_async = |mut it: Consumer| it.commit_async_offsets(&names().map(|name| (name, 1.into()))).wait();
    let woken = |mut it: Consumer| {
        it.waker().wake();
        assert_eq!(it.commit_sync().unwrap_err().kind(), &ErrorKind::Wakeup);
        it.close()
    };
    // The commit method, whether auto-commit is on, and whether the method reports the deleted topic.
    let paths: [(Commit, bool, bool); 6] = [
        (|mut it| it.commit_sync(), false, true),
        (|mut it| it.commit_async().wait(), false, true),
        (explicit, false, true),
        (explicit_async, false, true),
        (woken, false, false),
        (Consumer::close, true, false),
    ];
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["v"]);
    for is_recreated in [false, true] {
        for (number, (commit, is_automatic, is_reported)) in paths.into_iter().enumerate() {
            let group = format!("{number}-{is_recreated}");
            broker.create_topic("gone", 1, no_fsync()).unwrap();
            producer(&broker).send(ProducerRecord::new("gone", "v")).unwrap().wait().unwrap();
            let config = ConsumerConfig::new().group_id(&group).auto_offset_reset(AutoOffsetReset::Earliest);
            let config = config.enable_auto_commit(is_automatic).auto_commit_interval(Duration::from_secs(3600));
            let mut reader = broker.consumer(config).unwrap();
            reader.assign(&names()).unwrap();
            assert_eq!(poll_values(&mut reader, 2).len(), 2);
            broker.delete_topic("gone").unwrap();
            if is_recreated {
                broker.create_topic("gone", 1, no_fsync()).unwrap();
            }

            let outcome = commit(reader);
            assert_eq!(outcome.is_err(), is_reported, "{group}: {outcome:?}");
            if let Err(error) = &outcome {
                let cause = error.source().and_then(|source| source.downcast_ref::<Error>()).unwrap_or(error);
                let expected = if is_recreated { "InconsistentTopicId" } else { "UnknownTopicOrPartition" };
                assert!(format!("{:?}", cause.kind()).starts_with(expected), "{group}: {error}");
                assert!(cause.to_string().contains("gone"), "{error}");
            }
            let committed = consumer(&broker, &group).committed(&names()).unwrap();
            let committed: Vec<_> = committed.into_iter().map(|(_, at)| at.map(|at| at.offset())).collect();
            assert_eq!(committed, [None, Some(1)], "{group}");
            if is_recreated {
                broker.delete_topic("gone").unwrap();
            }
        }
    }
}
