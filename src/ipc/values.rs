//! The encodings of the engine's types. They are part of the protocol: do not reorder fields or change tags.

use std::path::PathBuf;

use uuid::Uuid;

use super::wire::{Decoder, Wire, encode_bytes, wire_enum, wire_struct};
use crate::client_types::{OffsetAndMetadata, OwnedRecord, RecordMetadata};
use crate::config::TopicConfig;
use crate::group::{GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription};
use crate::jobs::{JobId, JobStatus, KeyMode, Pushed};
use crate::primitive::Malformed;
use crate::record::{BatchStamp, ProducerIdAndEpoch};
use crate::schedule::ScheduledId;
use crate::share::{
    DeliveryStanding, Priority, ShareGroupDescription, ShareMemberDescription, SharePartitionDescription,
    ShareRecordDescription, ShareRecordState,
};
use crate::sync::Arc;
use crate::sys::FileId;
use crate::topic::{BackupReport, TopicDescription};
use crate::types::{ConsumedRecord, Durability, MissCause, RecordPart, TopicPartition};

/// Settings, as keys and values.
pub(crate) type Properties = Vec<(String, String)>;

pub(crate) fn to_owned_properties(properties: Vec<(&str, String)>) -> Properties {
    properties.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

pub(crate) fn with_borrowed_properties(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    properties.iter().map(|(key, value)| (key.as_str(), value.as_str()))
}

wire_struct! {
    BatchStamp { producer_id, sequence }
    BackupReport { topics, partitions, linked_segments, copied_segments, linked_bytes, copied_bytes }
    ConsumedRecord { partition, offset, timestamp, key, value, headers }
    FileId { device, inode }
    GroupDescription { listing, generation, assignor, members, offsets }
    GroupListing { group, protocol_type, state }
    GroupOffset { partition, committed, start, end, deleted_unread }
    MemberDescription { member_id, instance_id, client_id, client_host, assignment }
    OwnedRecord { topic, partition, timestamp, key, value, headers, durability }
    ProducerIdAndEpoch { id, epoch }
    Pushed { id, is_duplicate }
    RecordMetadata { partition, offset, timestamp, key_size, value_size, durability, durable_offset }
    ShareGroupDescription { listing, members, partitions }
    ShareMemberDescription { client_id, topics }
    SharePartitionDescription {
        partition, start, end, backlog, in_hand, waiting, is_held_up, dead_letters_under_way, dead_letter_error,
        next_due, oldest, lost, acquired, accepted, released, rejected, expired, dead_letters, mean_time_in_hand,
    }
    ShareRecordDescription { first, last, state, delivery_count, since, until, reason }
}

wire_enum! {
    DeliveryStanding { 0 Acquired, 1 CancelRequested, 2 Lost }
    Durability { 0 Os, 1 Interval, 2 Fsync }
    GroupState {
        0 Unknown, 1 Empty, 2 PreparingRebalance, 3 CompletingRebalance, 4 Assigning, 5 Reconciling, 6 Stable, 7 Dead,
    }
    JobStatus {
        0 Unknown,
        1 Scheduled { due_at },
        2 Waiting,
        3 Running { attempt, started_at, progress, is_cancel_requested },
        4 Retrying { attempts, next_attempt_at, last_failure },
        5 Done { result },
        6 Dead { attempts, last_failure },
        7 Cancelled,
    }
    KeyMode { 0 Unique { window_ms }, 1 Replace }
    Priority { 0 Low, 1 Normal, 2 High }
    RecordPart { 0 Key, 1 Value }
    ShareRecordState { 0 InHand, 1 Waiting, 2 DeadLettering }
}

/// Implements [`Wire`] through a type's text, whose parser checks its invariants.
macro_rules! wire_as_text {
    ($($type:ident),*) => {$(
        impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                self.to_string().encode(out);
            }

            fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
                input.str()?.parse().map_err(|_| Malformed::BadValue { what: stringify!($type) })
            }
        }
    )*};
}

wire_as_text!(JobId, ScheduledId);

impl Wire for TopicPartition {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.topic().as_bytes(), out);
        self.partition().encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(TopicPartition::new(input.str()?, input.read()?))
    }
}

impl Wire for std::ops::Range<i64> {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.start, self.end).encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(input.read()?..input.read()?)
    }
}

/// Sent by its name, so that a later release can add causes.
impl Wire for MissCause {
    fn encode(&self, out: &mut Vec<u8>) {
        self.name().to_owned().encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let name: String = input.read()?;
        Ok(MissCause::ALL.into_iter().find(|cause| cause.name() == name).unwrap_or(MissCause::Unknown))
    }
}

impl Wire for Uuid {
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_u64_pair().encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Uuid::from_u64_pair(input.read()?, input.read()?))
    }
}

impl Wire for PathBuf {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.as_os_str().as_encoded_bytes(), out);
    }

    #[cfg(unix)]
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.bytes().map(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes).map(PathBuf::from)
    }

    #[cfg(not(unix))]
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.str().map(PathBuf::from)
    }
}

impl Wire for OffsetAndMetadata {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.offset(), self.leader_epoch()).encode(out);
        encode_bytes(self.metadata().as_bytes(), out);
        self.source_partition_and_topic_id().encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (offset, leader_epoch) = (OffsetAndMetadata::new(input.read()?), input.read::<Option<i32>>()?);
        let offset = offset.with_leader_epoch(leader_epoch.unwrap_or(-1)).with_metadata(input.str()?);
        Ok(match input.read()? {
            Some((partition, topic_id)) => offset.with_source_topic_id(&partition, topic_id),
            None => offset,
        })
    }
}

impl Wire for TopicDescription {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.name().as_bytes(), out);
        (Uuid::from_bytes(self.id()), self.partitions()).encode(out);
        to_owned_properties(self.config().to_stored_properties()).encode(out);
    }

    /// Ignores the settings that only a newer release knows.
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (name, (id, partitions)) = (input.read::<Arc<str>>()?, input.read()?);
        let properties = input.read()?;
        let known = with_borrowed_properties(&properties).filter(|(key, _)| TopicConfig::is_stored_key(key));
        let config =
            TopicConfig::from_stored_properties(known).map_err(|_| Malformed::BadValue { what: "TopicConfig" })?;
        Ok(TopicDescription::new(name, id, partitions, config))
    }
}

#[cfg(feature = "cron")]
mod recurring {
    use std::time::Duration;

    use super::*;
    use crate::jobs::{MissedRuns, Recurrence, RecurringJob};

    wire_struct! { RecurringJob { name, recurrence, is_paused, next_run, last_job } }
    wire_enum! { MissedRuns { 0 Once, 1 Skip, 2 UpTo(count) } }

    impl Wire for Recurrence {
        fn encode(&self, out: &mut Vec<u8>) {
            (self.get_cron().map(str::to_owned), self.get_interval().unwrap_or_default()).encode(out);
            encode_bytes(self.get_time_zone().as_bytes(), out);
            (self.get_missed_runs(), self.get_priority()).encode(out);
            self.allows_overlap().encode(out);
        }

        fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
            let (cron, interval) = input.read::<(Option<String>, Duration)>()?;
            let times = cron.map_or_else(|| Recurrence::every(interval), Recurrence::cron);
            let recurrence = times.time_zone(input.str()?).missed_runs(input.read()?).priority(input.read()?);
            Ok(if input.read()? { recurrence.allow_overlap() } else { recurrence })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipc::encode;

    #[test]
    fn topic_setting_of_a_newer_release_is_ignored() {
        let properties = vec![("from.the.future".to_owned(), "1".to_owned()), ("durability".into(), "os".into())];
        let bytes = encode(&(("t".to_owned(), (Uuid::nil(), 3)), properties));
        let topic: TopicDescription = Decoder::for_response(&bytes).read().unwrap();
        assert_eq!((topic.partitions(), topic.config()), (3, &TopicConfig::new().durability(Durability::Os)));
    }
}
