//! The names of the files in a data directory and its partition directories.

pub(crate) use crate::log::{CLEAN_SHUTDOWN, LEADER_EPOCH_FILE, PARTITION_METADATA_FILE};
pub(crate) use crate::sys::TEMP_FILE_NAME;
use crate::topic::topic_name::check_topic_name;

/// The lock file, which is locked while a broker has the directory open.
pub(crate) const LOCK: &str = ".lock";
/// Kafka's file that identifies a data directory.
pub(crate) const META_PROPERTIES: &str = "meta.properties";
/// Kafka's record of the compacted offsets, which shows that a Kafka broker has used the data directory.
pub(crate) const KAFKA_CLEANER_CHECKPOINT: &str = "cleaner-offset-checkpoint";
/// The file that records which producer ids have been allocated.
pub(crate) const PRODUCER_IDS: &str = "producer-ids";
/// The temporary file for replacing [`PRODUCER_IDS`]. It is separate from the general temporary file
/// [`TEMP_FILE_NAME`], which a running broker may only write while it holds the `Topics::admin` lock.
pub(crate) const PRODUCER_IDS_TEMP: &str = "producer-ids.tmp";
/// The temporary file for replacing a topic file when a topic or partition is created on first use. Such a creation
/// does not hold the `Topics::admin` lock, so it cannot use the general temporary file.
pub(crate) const ON_DEMAND_TOPIC_TEMP: &str = "offsets-topic.tmp";
/// The file that stores the state of clock jump detection.
pub(crate) const WALL_CLOCK_FILE: &str = "wall-clock";
/// The temporary file for replacing [`WALL_CLOCK_FILE`].
pub(crate) const WALL_CLOCK_TEMP: &str = "wall-clock.tmp";
/// The file with the log ends to which unavailable groups must still be lowered after a crash.
pub(crate) const RECOVERED_ENDS: &str = "thalweg.recovered-ends";
pub(crate) const RECOVERED_ENDS_COPY: &str = "thalweg.recovered-ends.copy";
/// The file with the metrics of the running broker, if that is enabled.
pub(crate) const METRICS: &str = "thalweg.prom";
/// The broker settings that the application last used.
pub(crate) const SETTINGS: &str = "thalweg.settings";
pub(crate) const SETTINGS_TEMP: &str = "thalweg.settings.tmp";
/// The temporary file for replacing [`METRICS`].
pub(crate) const METRICS_TEMP: &str = "thalweg.prom.tmp";
/// The socket on which the running broker serves other processes.
pub(crate) const SOCKET: &str = "thalweg.sock";
/// The file that marks a directory as a backup that may contain open transactions. The first broker that opens the
/// backup aborts those transactions, and then removes this file.
pub(crate) const BACKUP_MARKER: &str = "thalweg.backup";
/// The file that lists the backups that the directory descends from.
pub(crate) const RESTORES_FILE: &str = "thalweg.restores";
/// The temporary file for replacing [`RESTORES_FILE`].
pub(crate) const RESTORES_TEMP: &str = "thalweg.restores.tmp";
/// The file with the id under which this directory writes to its replica. No backup or restore has it.
pub(crate) const REPLICA_WRITER_FILE: &str = "thalweg.replica";
/// The file with what the writer knows of its replica. No backup has it.
pub(crate) const REPLICA_STATE_FILE: &str = "thalweg.replica.state";
/// The file with what an interrupted sweep of the replica has read.
pub(crate) const REPLICA_SWEEP_FILE: &str = "thalweg.replica.sweep";
/// The temporary file for replacing any of these three.
pub(crate) const REPLICA_WRITER_TEMP: &str = "thalweg.replica.tmp";
/// The file that lists the partitions in which an operator has given up jobs or their outcomes.
pub(crate) const DROPPED_JOBS_FILE: &str = "thalweg.dropped-jobs";
/// The file that marks a backup as incomplete. Nothing opens, verifies or repairs a directory that has it.
pub(crate) const INCOMPLETE_BACKUP_MARKER: &str = "thalweg.incomplete";
/// The end of the name of a directory in which a backup is built. It has the same effect as the marker.
pub(crate) const INCOMPLETE_BACKUP_SUFFIX: &str = ".incomplete.tmp";
/// The start of the name of a subdirectory with a backup that another process is copying.
pub(crate) const BACKUP_EXPORT_PREFIX: &str = "thalweg.export";
/// The extension of topic files, which store a topic's id, partition count and settings. The topic file decides whether
/// a topic exists.
pub(crate) const TOPIC_FILE_EXTENSION: &str = ".topic";

/// The name of the redundant copy of a topic file. The copy is stored in the topic's first partition directory, because
/// adding a suffix to a long topic name could exceed the file name limit.
pub(crate) const TOPIC_FILE_REDUNDANT_COPY: &str = "thalweg-topic.copy";

/// Returns the topic name if `name` is the name of a topic file.
pub(crate) fn topic_name_from_file_name(name: &str) -> Option<&str> {
    name.strip_suffix(TOPIC_FILE_EXTENSION).filter(|topic| check_topic_name(topic).is_ok())
}

/// Returns whether `text` is a plausible `meta.properties`. That file has no checksum, so only its version is checked.
pub(crate) fn is_meta_properties(text: &str) -> bool {
    text.lines().any(|line| ["version=1", "version=0"].contains(&line.trim_end()))
}

/// Returns whether a file with this name identifies its directory as a data directory of thalweg or Kafka.
pub(crate) fn identifies_data_directory(name: &str) -> bool {
    [META_PROPERTIES, CLEAN_SHUTDOWN].contains(&name) || topic_name_from_file_name(name).is_some()
}

/// Returns whether `name` is that of a subdirectory with a backup for another process.
pub(crate) fn is_backup_export(name: &str) -> bool {
    let id = name.strip_prefix(BACKUP_EXPORT_PREFIX).and_then(|rest| rest.strip_suffix(INCOMPLETE_BACKUP_SUFFIX));
    id.and_then(|id| id.strip_prefix('.')).is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
