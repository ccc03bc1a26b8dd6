//! Describing groups and queues through a `ReadOnlyBroker`, while another broker has the directory open.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::queue::{QueueConfig, ShareConsumerConfig, SharePartitionDescription};
use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, ErrorKind, GroupProtocol, GroupState, Offset, ReadOnlyBroker, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{TestDir, consumer, eventually, no_fsync, open_read_only, overwrite, poll_values, send_each, tp};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a configuration that stores all groups in one partition.
fn single_partition_config() -> BrokerConfig {
    BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1)
}

fn commit(broker: &Broker, group: &str, offset: Offset) {
    consumer(broker, group).commit_sync_offsets(&[(tp(0), offset.into())]).unwrap();
}

/// Copies the directory as a killed process would leave it.
fn copy_as_if_killed(from: &Path) -> tempfile::TempDir {
    fn copy(from: &Path, to: &Path) {
        for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
            let to = to.join(entry.file_name());
            if entry.path().is_dir() {
                fs::create_dir(&to).unwrap();
                copy(&entry.path(), &to);
            } else if entry.path().is_file() {
                fs::copy(entry.path(), to).unwrap();
            }
        }
    }
    let dir = tempfile::tempdir().unwrap();
    copy(from, dir.path());
    dir
}

/// Returns the path, length and modification time of every file.
fn files(dir: &Path) -> Vec<(std::path::PathBuf, u64, std::time::SystemTime)> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let metadata = fs::metadata(&path).unwrap();
        found.extend(if path.is_dir() { files(&path) } else { Vec::new() });
        found.push((path, metadata.len(), metadata.modified().unwrap()));
    }
    found.sort();
    found
}

#[test]
fn read_only_broker_describes_groups_like_the_writing_broker() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let reader = open_read_only(store.dir.path()).unwrap();
    assert_eq!(reader.groups().unwrap(), []);
    send_each(&broker, ["a", "b", "c"]);
    let mut members = Vec::new();
    for (group, protocol) in [("classic", GroupProtocol::Classic), ("modern", GroupProtocol::Consumer)] {
        let config = ConsumerConfig::new().group_id(group).group_protocol(protocol).enable_auto_commit(false);
        let mut member = broker.consumer(config.auto_offset_reset(thalweg::AutoOffsetReset::Earliest)).unwrap();
        member.subscribe(&["t"]).unwrap();
        assert_eq!(poll_values(&mut member, 3).len(), 3);
        member.commit_sync().unwrap();
        members.push(member);
    }
    commit(&broker, "simple", 1);
    commit(&broker, "deleted", 1);
    broker.delete_group("deleted").unwrap();
    send_each(&broker, ["d"]);

    let lags = |reader: &ReadOnlyBroker, group: &str| {
        let offsets = reader.group(group).unwrap().offsets;
        offsets.iter().map(|offset| offset.lag()).collect::<Vec<_>>()
    };
    assert_eq!(reader.groups().unwrap(), broker.groups());
    for group in ["classic", "modern", "simple"] {
        assert_eq!(reader.group(group).unwrap(), broker.group(group).unwrap());
    }
    assert_eq!((lags(&reader, "classic")[0], lags(&reader, "simple")), (Some(1), vec![Some(3)]));
    for group in ["deleted", "none", ""] {
        assert_eq!(reader.group(group).unwrap_err().to_string(), broker.group(group).unwrap_err().to_string());
        assert!(matches!(reader.share_group(group).unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
    }

    let copy = copy_as_if_killed(store.dir.path());
    let before = files(copy.path());
    let after_kill = open_read_only(copy.path()).unwrap();
    for group in ["classic", "modern", "simple"] {
        let recorded = after_kill.group(group).unwrap();
        assert_eq!(recorded, broker.group(group).unwrap(), "recorded members stay listed until a record removes them");
    }
    assert_eq!(files(copy.path()), before, "the read-only broker must not modify any file");

    drop(members);
    let known = ["classic", "modern", "simple"].map(|group| broker.group(group).unwrap());
    broker.close().unwrap();
    for group in known {
        assert_eq!(reader.group(&group.listing.group).unwrap(), group);
    }
}

#[test]
fn corrupt_offsets_topic_error_names_partition_and_offset() {
    let store = TestDir::new();
    let broker = store.open_with(single_partition_config());
    broker.create_topic("t", 1, no_fsync()).unwrap();
    for (offset, group) in ["a", "b", "c"].iter().enumerate() {
        commit(&broker, group, offset as Offset);
    }
    broker.close().unwrap();
    let log = store.dir.path().join("__consumer_offsets-0/00000000000000000000.log");
    let content = fs::read(&log).unwrap();
    let sizes = [0, 1, 2].iter().scan(0, |at, _| {
        let begin = *at;
        *at += 12 + u32::from_be_bytes(content[begin + 8..begin + 12].try_into().unwrap()) as usize;
        Some(begin)
    });
    for (offset, begin) in sizes.enumerate() {
        overwrite(&log, begin + 70, &[!content[begin + 70]]);
        let reader = open_read_only(store.dir.path()).unwrap();
        for error in
            [reader.groups().unwrap_err(), reader.group("a").unwrap_err(), reader.share_group("a").unwrap_err()]
        {
            assert!(
                matches!(error.kind(), ErrorKind::CorruptRecord { offset: at, .. } if *at == offset as Offset),
                "{error}"
            );
            assert!(error.to_string().contains("__consumer_offsets-0"), "{error}");
        }
        overwrite(&log, begin + 70, &[content[begin + 70]]);
        assert_eq!(reader.groups().unwrap().len(), 3);
    }
}

/// While the offsets are rewritten, rolled and compacted, the group is never missing and its offsets never decrease.
#[test]
fn read_only_broker_sees_complete_group_offsets_while_offsets_topic_is_compacted() {
    let store = TestDir::new();
    let broker = store.open_with(single_partition_config());
    broker.create_topic("t", 200, no_fsync()).unwrap();
    let partitions: Vec<_> = (0..200).map(tp).collect();
    let commit_all = |offset: Offset| {
        let offsets: Vec<_> = partitions.iter().map(|partition| (partition.clone(), offset.into())).collect();
        broker.alter_group_offsets("g", &offsets).unwrap();
    };
    commit_all(1);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Small fetches let more changes happen in the middle of a read.
            let config = BrokerConfig::new().fetch_max_bytes(20_000);
            let reader = ReadOnlyBroker::open_with(store.dir.path(), config).unwrap();
            let mut last = 0;
            while !done.load(Ordering::Acquire) {
                let group = reader.group("g").unwrap();
                assert_eq!(group.offsets.len(), 200);
                let committed = |index: usize| group.offsets[index].committed.as_ref().unwrap().offset();
                assert!((0..200).all(|index| committed(index) == committed(0)), "{group}");
                assert!(last <= committed(0), "{last}: {group}");
                last = committed(0);
            }
        });
        for round in 2..search_size(50, 200) {
            commit_all(round);
            if round % search_size(20, 40) == 0 {
                broker.compact_now().unwrap();
            }
        }
        done.store(true, Ordering::Release);
    });
}

/// Returns the persisted fields of a description, without the counters that only the owning broker has.
fn recorded(partition: &SharePartitionDescription) -> (TopicPartition, [Offset; 4], Option<i64>) {
    let SharePartitionDescription { partition, start, end, backlog, in_hand, waiting, .. } = partition.clone();
    (partition, [start, end, in_hand, waiting], backlog)
}

#[test]
fn read_only_broker_describes_share_groups_like_the_writing_broker() {
    let store = TestDir::new();
    let broker = store.open_with(single_partition_config());
    let reader = open_read_only(store.dir.path()).unwrap();
    let queue = broker.queue_with("mails", QueueConfig::new()).unwrap();
    queue.push_all((0..10).map(|number| number.to_string())).unwrap().wait().unwrap();
    let take = || queue.take(10 * SECOND).unwrap().unwrap();
    take().accept().wait().unwrap();
    let held = take();
    take().postpone(3600 * SECOND).wait().unwrap();
    take().reject("no such address").wait().unwrap();
    take().accept().wait().unwrap();
    // A rejected record leaves the backlog shortly after its dead letter is written.
    let backlog = || reader.share_group("mails").unwrap().partitions[0].backlog;
    eventually("the archiving of the rejected record", || backlog() == Some(7));
    assert_eq!(broker.dead_letters("mails").unwrap().len(), 1);

    let own = broker.share_group("mails").unwrap();
    let found = reader.share_group("mails").unwrap();
    let recorded_of = |partitions: &[SharePartitionDescription]| partitions.iter().map(recorded).collect::<Vec<_>>();
    assert_eq!(recorded_of(&found.partitions), recorded_of(&own.partitions));
    let mails = &found.partitions[0];
    assert_eq!((mails.start, mails.backlog, mails.in_hand, mails.waiting), (1, Some(7), 1, 1));
    assert_eq!((mails.oldest, mails.accepted), (own.partitions[0].oldest, 0));
    assert!(mails.next_due.is_some_and(|due| 3000 * SECOND < due && due <= 3600 * SECOND), "{mails:?}");
    assert_eq!((found.listing.state, found.members.len()), (GroupState::Unknown, 0));
    let names: Vec<_> = reader.groups().unwrap().into_iter().map(|group| (group.group, group.protocol_type)).collect();
    assert_eq!(names, [("mails".to_owned(), "share".to_owned())]);

    let after_kill = copy_as_if_killed(store.dir.path());
    let after_kill = open_read_only(after_kill.path()).unwrap().share_group("mails").unwrap();
    assert_eq!(recorded_of(&after_kill.partitions), recorded_of(&own.partitions));

    drop(held);
    drop(queue);
    broker.close().unwrap();
    let mails = reader.share_group("mails").unwrap().partitions.remove(0);
    assert_eq!((mails.start, mails.backlog, mails.in_hand), (1, Some(7), 0));
    let broker = store.open_with(single_partition_config());
    broker.delete_group("mails").unwrap();
    assert!(matches!(reader.share_group("mails").unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
}

#[test]
fn share_group_without_state_has_no_partitions() {
    let store = TestDir::new();
    let broker = store.open();
    drop(broker.share_consumer(ShareConsumerConfig::new().group_id("mail")).unwrap());
    let reader = open_read_only(store.dir.path()).unwrap();
    assert_eq!(reader.share_group("mail").unwrap().partitions, []);
}

#[test]
fn read_only_broker_lists_unfinished_jobs_and_dead_letters() {
    let store = TestDir::new();
    let broker = store.open_with(single_partition_config());
    let queue = broker.queue_with("mails", QueueConfig::new().tries(1)).unwrap();
    let reader = open_read_only(store.dir.path()).unwrap();
    let name = TopicPartition::new("mails", 0);
    let left = |max| {
        let found = reader.unfinished("mails", &name, max).unwrap();
        found.into_iter().map(|record| String::from_utf8(record.value.unwrap()).unwrap()).collect::<Vec<_>>()
    };
    for job in 0..6 {
        queue.push(job.to_string()).unwrap().wait().unwrap();
    }
    assert_eq!(left(2), ["0", "1"]);
    let jobs: Vec<_> = (0..4).map(|_| queue.take(SECOND).unwrap().unwrap()).collect();
    for (number, job) in jobs.into_iter().enumerate() {
        match number {
            1 => job.accept().wait().unwrap(),
            3 => job.reject("no such address").wait().unwrap(),
            _ => std::mem::forget(job), // stays acquired
        }
    }
    let dead = |reader: &ReadOnlyBroker| {
        let letters = reader.dead_letters("mails").unwrap();
        letters.into_iter().map(|letter| (letter.offset, letter.message)).collect::<Vec<_>>()
    };
    eventually("the dead letter", || !dead(&reader).is_empty());
    assert_eq!(dead(&reader), [(3, "no such address".to_owned())]);
    eventually("removal of the rejected job", || left(9) == ["0", "2", "4", "5"]);
    // The reader sees the letter before its sync, but a redrive reads only up to the high watermark.
    eventually("the archiving of the rejected job", || queue.len().unwrap() == 4);
    assert_eq!(broker.redrive("mails", |_| true, None).unwrap().sent, 1);
    assert_eq!(dead(&reader), []);
    assert_eq!(left(9).len(), 5);
    let unknown = reader.unfinished("nobody", &name, 1).unwrap_err();
    assert!(matches!(unknown.kind(), ErrorKind::GroupIdNotFound { .. }), "{unknown}");
    assert_eq!(reader.dead_letters("nobody").unwrap(), []);
    drop(broker.queue("photos").unwrap());
    commit_as_consumer_group(&broker);
    let shares: Vec<_> =
        ["mails", "photos", "redrive.dlq.mails"].map(|group| reader.share_group(group).unwrap()).into();
    assert_eq!(reader.describe_share_groups().unwrap(), shares);
    assert_eq!(reader.describe_groups().unwrap(), [reader.group("g").unwrap()]);
    assert_eq!(reader.dead_letters("photos").unwrap(), [], "this queue's dead-letter topic should be empty");
}

fn commit_as_consumer_group(broker: &Broker) {
    let offsets = [(TopicPartition::new("mails", 0), 1.into())];
    consumer(broker, "g").commit_sync_offsets(&offsets).unwrap();
}
