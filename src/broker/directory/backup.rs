//! The content of a backup: a consistent cut of all topics, recovered and closed like a directory after a kill.

use std::error::Error as _;
use std::io;
use std::path::Path;

use super::backup_target::remove_backup_entries;
use super::data_directory::{DataDirectory, write_clean_shutdown_marker_in};
use crate::broker::Engine;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::entries::{BACKUP_MARKER, META_PROPERTIES, RESTORES_FILE, copied_files, parse_partition_dir};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{DeletedSegments, JournalContext, LastShutdown, Log, write_backup_file};
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, OpenFiles, SyncPoint, if_exists, read_up_to};
use crate::topic::{
    BackupReport, DirectoryLayout, ExpectedTopic, FetchLimits, JournalReplay, TRANSACTION_STATE_TOPIC, Topics,
};
use crate::transaction::TransactionCoordinator;
use crate::types::{ReadMode, TopicPartition};

/// The limit on open files while the transactions of a backup are ended.
const OPEN_FILES_MAX: usize = 8;

/// Makes `target` a cleanly closed data directory with the current state of all topics. Its content is durable on return.
pub(in crate::broker) fn write_backup(
    directory: &DataDirectory,
    engine: &Engine,
    target: &Path,
) -> Result<BackupReport> {
    let disk = &*directory.disk;
    let (topics, restores, report) = engine.topics.with_consistent_cut(DeletedSegments::Kept, &mut |cut| {
        remove_backup_entries(disk, target).context("start the backup", target)?;
        Ok((cut.topic_names(), cut.restores_text(&engine.topics.restores)?, cut.write_to(disk, target)?))
    })?;
    for name in copied_files() {
        let (from, to) = (directory.path.join(name), target.join(name));
        match read_up_to(disk, &from, u64::MAX) {
            Ok(content) => write_backup_file(disk, &to, &content).context("copy", &to)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound && name != META_PROPERTIES => {}
            Err(error) => return Err(Error::io("copy", &from, error)),
        }
    }
    verify_logs(disk, target, &directory.path)?;
    finish_copy(&directory.disk, &engine.clock, target, &|name| topics.contains(&name.into()), &restores)
        .map(|()| report)
}

/// Makes `target`, which has verified copies of all topics, a cleanly closed directory with whole transactions, and syncs it.
pub(super) fn finish_copy(
    disk: &Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    target: &Path,
    has_topic: &dyn Fn(&str) -> bool,
    restores: &str,
) -> Result<()> {
    let write = |name: &str, content: &str| {
        let path = target.join(name);
        write_backup_file(&**disk, &path, content.as_bytes()).context("write", &path)
    };
    ExpectedTopic::ALL.iter().filter(|topic| has_topic(topic.name)).try_for_each(|topic| write(topic.marker, ""))?;
    if has_topic(TRANSACTION_STATE_TOPIC) {
        end_transactions(disk, clock, target)?;
        write(BACKUP_MARKER, "")?;
    }
    write(RESTORES_FILE, restores)?; // only now, or ending the transactions would count as the first open
    write_clean_shutdown_marker_in(&**disk, target) // also syncs the directory
}

/// Runs the recovery of transactions on the backup in `target`. A cut can fall between the markers of a commit, and only a broker
/// of this release would complete it. Afterwards, a `ReadOnlyBroker`, an older release and Kafka see whole transactions too.
fn end_transactions(disk: &Arc<dyn Disk>, clock: &Arc<dyn Clock>, target: &Path) -> Result<()> {
    let config = BrokerConfig::new();
    let open_files = OpenFiles::with_mode(ReadMode::Pread, OPEN_FILES_MAX, OPEN_FILES_MAX);
    let journal = JournalContext::disabled(disk, target, open_files);
    let limits = FetchLimits { may_span_segments: false, ..FetchLimits::new(&config) };
    let layout = DirectoryLayout::new(journal, OPEN_FILES_MAX, Arc::clone(clock), limits);
    let (topics, recovery) =
        Topics::open(layout, &config, LastShutdown::Close, JournalReplay::default(), |_, _, _| Ok(false))?;
    let topics = Arc::new(topics);
    let ended = recovery.failed.into_iter().next().map_or(Ok(()), Err).and_then(|()| {
        TransactionCoordinator::open(&topics, clock, &Arc::default(), &config, true)?.end_all_in_backup()
    });
    let closed = topics.close();
    topics.flusher().stop();
    topics.close_files();
    ended.and(closed).map_err(as_error_of_copy)
}

/// Replaces the error of a failed sync, which advises to reopen the broker, with its cause. Only the copy is affected.
fn as_error_of_copy(error: Error) -> Error {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    match (error.kind(), error.file(), causes.find_map(|cause| cause.downcast_ref::<io::Error>())) {
        (ErrorKind::Storage { .. }, Some(file), Some(cause)) => {
            Error::io("write the copy", file, io::Error::new(cause.kind(), cause.to_string()))
        }
        _ => error,
    }
}

/// Returns whether the directory is a backup whose open transactions have yet to be aborted.
pub(in crate::broker) fn has_backup_marker(directory: &DataDirectory) -> Result<bool> {
    let mark = directory.path.join(BACKUP_MARKER);
    Ok(if_exists(directory.disk.entry(&mark)).context("look up the path", &mark)?.is_some())
}

/// Durably removes the file `thalweg.backup`, which marks the directory as a backup. While that file exists, opening
/// the directory aborts its open transactions.
pub(in crate::broker) fn remove_backup_marker(directory: &DataDirectory) -> Result<()> {
    let (disk, mark) = (&directory.disk, directory.path.join(BACKUP_MARKER));
    let removed = disk.remove_file(&mark).and_then(|()| disk.sync_dir(&directory.path, SyncPoint::CleanMarkRemoved));
    removed.context("remove", &mark)
}

/// Verifies the checksums of all copied logs. This is needed because neither opening nor copying a log reads its sealed
/// segments.
pub(super) fn verify_logs(disk: &dyn Disk, copy: &Path, source: &Path) -> Result<()> {
    for name in disk.names(copy).context("list", copy)? {
        let Some((topic, number)) = parse_partition_dir(&name) else { continue };
        let verified = Log::verify_backup(disk, &copy.join(&name), &source.join(&name));
        verified.map_err(|error| error.in_partition(&TopicPartition::new(topic, number)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::client_types::OffsetAndMetadata;
    use crate::client_types::ProducerRecord;
    use crate::clock::SystemClock;
    use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::sync::Ordering;
    use crate::sys::{Faults, FaultyDisk};
    use crate::topic::OFFSETS_TOPIC;
    use crate::types::Offset;

    fn open(dir: &Path) -> (Broker, Arc<Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        faults.skips_syncs.store(true, Ordering::SeqCst);
        (Broker::open_with_disk_and_clock(dir, Arc::new(disk), Arc::new(SystemClock)).unwrap(), faults)
    }

    fn committed(broker: &Broker) -> Option<Offset> {
        let consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let committed = consumer.committed(&[TopicPartition::new("t", 0)]).unwrap();
        committed[0].1.as_ref().map(OffsetAndMetadata::offset)
    }

    /// Creates topic `t` and returns a consumer. Also creates the offsets topic, so that injected faults do not hit its
    /// creation.
    fn prepare(broker: &Broker) -> crate::Consumer {
        broker.engine().topics.create(OFFSETS_TOPIC, 1, TopicConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.consumer(ConsumerConfig::new().group_id("g")).unwrap()
    }

    fn commit_at_offset_7() -> [(TopicPartition, OffsetAndMetadata); 1] {
        [(TopicPartition::new("t", 0), OffsetAndMetadata::new(7))]
    }

    #[test]
    fn recreated_topic_does_not_inherit_a_failed_offset_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(dir.path());
        let mut consumer = prepare(&broker);
        *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
        consumer.commit_sync_offsets(&commit_at_offset_7()).unwrap_err();
        assert_eq!(committed(&broker), None);
        // After the failed sync, no tombstone can be written for the commit, so the topic name stays reserved until the
        // next open.
        broker.delete_topic("t").unwrap_err();
        assert!(broker.topic("t").is_err());
        broker.create_topic("t", 1, TopicConfig::new()).unwrap_err();
        drop(consumer);
        let _ = broker.close();
        let (broker, _) = open(dir.path());
        assert!(broker.recovery().failed.is_empty(), "{}", broker.recovery());
        create_with_records(&broker);
        broker.close().unwrap();
        let (broker, _) = open(dir.path());
        assert_eq!(committed(&broker), None);
    }

    fn create_with_records(broker: &Broker) {
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..10 {
            producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        }
    }

    #[test]
    fn backup_fails_while_a_topic_deletion_is_unfinished() {
        let mut rejected = 0;
        for changes in 0..20 {
            let dir = tempfile::tempdir().unwrap();
            let (broker, faults) = open(&dir.path().join("data"));
            prepare(&broker).commit_sync_offsets(&commit_at_offset_7()).unwrap();
            *faults.mutations_until_failure.lock() = Some(changes);
            if broker.delete_topic("t").is_ok() || broker.topic("t").is_ok() {
                continue;
            }
            *faults.mutations_until_failure.lock() = None;
            let copy = dir.path().join("copy");
            let error = broker.checkpoint(&copy).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
            assert!(error.to_string().contains("deleted topic t"), "{error}");
            rejected += 1;
            let finished = broker.delete_topic("t").is_ok();
            let broker = if finished {
                broker
            } else {
                drop(broker); // only a reopen recovers from a failed sync of the offset tombstones
                open(&dir.path().join("data")).0
            };
            broker.checkpoint(&copy).unwrap();
            let (copy, _) = open(&copy);
            copy.create_topic("t", 1, TopicConfig::new()).unwrap();
            assert_eq!(committed(&copy), None);
        }
        assert!(rejected > 0);
    }
}
