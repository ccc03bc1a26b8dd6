//! Names of files in a data directory and in the directories of its partitions.

pub(crate) use crate::log::{LEADER_EPOCHS, PARTITION_METADATA};
pub(crate) use crate::sys::TEMPORARY;
use crate::topic::topic_name::check_topic_name;

/// Locked while a broker has the directory open.
pub(crate) const LOCK: &str = ".lock";
/// Kafka's file that marks a data directory.
pub(crate) const META_PROPERTIES: &str = "meta.properties";
/// Says which ids of producers were given.
pub(crate) const PRODUCER_IDS: &str = "producer-ids";
/// What becomes that file. Not [`TEMPORARY`], which has one writer at a time, who changes topics.
pub(crate) const PRODUCER_IDS_BESIDE: &str = "producer-ids.tmp";
/// What becomes the file of the offsets topic, for the same reason.
pub(crate) const OFFSETS_TOPIC_BESIDE: &str = "offsets-topic.tmp";
/// Says what the clocks said when somebody looked last.
pub(crate) const CLOCKS: &str = "wall-clock";
/// What becomes that file, for the same reason.
pub(crate) const CLOCKS_BESIDE: &str = "wall-clock.tmp";
/// The numbers of the broker that has the directory open, if a setting asks for it.
pub(crate) const METRICS: &str = "thalweg.prom";
/// What becomes that file.
pub(crate) const METRICS_BESIDE: &str = "thalweg.prom.tmp";
/// There from the creation of a backup with transactions until an open has aborted those that were open.
pub(crate) const BACKUP_MARK: &str = "thalweg.backup";
/// There between a close in order and the next open.
pub(crate) const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// Ending of the file that makes a topic exist.
pub(crate) const TOPIC_FILE_EXTENSION: &str = ".topic";

/// Second copy of that file, in the directory of the topic's first partition: its own name may have no room for more.
pub(crate) const TOPIC_COPY: &str = "thalweg-topic.copy";

/// The topic that a file of this name makes exist.
pub(crate) fn topic_of_file(name: &str) -> Option<&str> {
    name.strip_suffix(TOPIC_FILE_EXTENSION).filter(|topic| check_topic_name(topic).is_ok())
}

/// Whether this is the content of a `meta.properties`, as far as anybody can tell: it has no checksum.
pub(crate) fn is_meta_properties(text: &str) -> bool {
    text.lines().any(|line| ["version=1", "version=0"].contains(&line.trim_end()))
}

/// Whether only a data directory has a file of this name, ours or a Kafka broker's.
pub(crate) fn marks_data_directory(name: &str) -> bool {
    [META_PROPERTIES, CLEAN_SHUTDOWN].contains(&name) || topic_of_file(name).is_some()
}
