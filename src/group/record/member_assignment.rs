//! The values of the current assignment and target assignment records of a KIP-848 member.

use uuid::Uuid;

use crate::collections::{SortedMap, SortedSet};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};

/// A partition, identified by topic id. A recreated topic with the same name has a different id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TopicIdPartition {
    pub(crate) topic_id: Uuid,
    pub(crate) partition: i32,
}

/// A member's current assignment and its reconciliation state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberAssignment {
    /// The member epoch. `None` for a static member that has left temporarily.
    pub(crate) epoch: Option<i32>,
    /// The member's previous epoch. A member that did not receive the last heartbeat response still sends this epoch.
    pub(crate) previous_epoch: Option<i32>,
    pub(crate) state: MemberState,
    /// The assigned partitions, each with the epoch in which it was assigned.
    pub(crate) assigned: SortedMap<TopicIdPartition, i32>,
    /// The partitions that the member was asked to revoke and has not revoked yet.
    pub(crate) revoking: SortedMap<TopicIdPartition, i32>,
}

/// The assignment of a member that is about to join.
impl Default for MemberAssignment {
    fn default() -> Self {
        MemberAssignment {
            epoch: Some(0),
            previous_epoch: None,
            state: MemberState::Stable,
            assigned: SortedMap::new(),
            revoking: SortedMap::new(),
        }
    }
}

/// A member's reconciliation state, with Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The member has its full target assignment for its epoch.
    Stable = 0,
    /// The member must revoke partitions before it can advance.
    UnrevokedPartitions = 1,
    /// The member is waiting for other members to release partitions of its target.
    UnreleasedPartitions = 2,
    /// A state code that this release does not recognize, written by a newer release.
    Unknown = 127,
}

impl MemberState {
    fn from_code(code: i8) -> Self {
        match code {
            0 => MemberState::Stable,
            1 => MemberState::UnrevokedPartitions,
            2 => MemberState::UnreleasedPartitions,
            _ => MemberState::Unknown,
        }
    }
}

impl MemberAssignment {
    /// Returns whether the member has its full target assignment for `target_epoch`.
    pub(crate) fn is_reconciled_to(&self, target_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == Some(target_epoch)
    }

    pub(super) fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let epoch = reader.i32()?;
        // Records from before KIP-1251 have no epoch for each partition. The member epoch is used instead.
        let default_epoch = epoch.max(0);
        let assignment = MemberAssignment {
            epoch: (epoch != STATIC_LEAVE_EPOCH).then_some(epoch),
            previous_epoch: reader.optional_i32()?,
            state: MemberState::from_code(reader.i8()?),
            assigned: decode_partitions(reader, default_epoch)?,
            revoking: decode_partitions(reader, default_epoch)?,
        };
        reader.skip_tagged_fields()?;
        Ok(assignment)
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.i32(self.epoch.unwrap_or(STATIC_LEAVE_EPOCH));
        writer.optional_i32(self.previous_epoch);
        writer.i8(self.state as i8);
        for partitions in [&self.assigned, &self.revoking] {
            let partitions: Vec<_> = partitions.iter().map(|(partition, epoch)| (*partition, Some(*epoch))).collect();
            encode_partitions(&partitions, writer)?;
        }
        writer.end_of_struct(&[])
    }
}

/// Decodes a member's target assignment.
pub(super) fn decode_target_assignment(
    reader: &mut Reader<'_>,
    _version: i16,
) -> Result<SortedSet<TopicIdPartition>, Malformed> {
    let partitions = decode_partitions(reader, 0)?.into_keys().collect();
    reader.skip_tagged_fields()?;
    Ok(partitions)
}

/// The inverse of [`decode_target_assignment`].
pub(super) fn encode_target_assignment(
    partitions: &SortedSet<TopicIdPartition>,
    writer: &mut Writer<'_>,
) -> Result<(), TooLong> {
    let partitions: Vec<_> = partitions.iter().map(|partition| (*partition, None)).collect();
    encode_partitions(&partitions, writer)?;
    writer.end_of_struct(&[])
}

/// Decodes an array of topics with their partitions. Each partition gets its stored assignment epoch, or else
/// `default_epoch`.
fn decode_partitions(
    reader: &mut Reader<'_>,
    default_epoch: i32,
) -> Result<SortedMap<TopicIdPartition, i32>, Malformed> {
    let mut partitions = SortedMap::new();
    for _ in 0..reader.array_count()? {
        let topic_id = reader.uuid()?;
        let numbers = decode_i32_array(reader)?;
        let mut epochs = Vec::new();
        reader.end_of_struct(|tag, bytes| {
            if tag == ASSIGNMENT_EPOCHS_FIELD_TAG && bytes != NULL_ARRAY {
                let mut reader = Reader::for_tagged_field(bytes);
                epochs = decode_i32_array(&mut reader)?;
                reader.expect_end()?;
            }
            Ok(())
        })?;
        if epochs.len() != numbers.len() {
            epochs = vec![default_epoch; numbers.len()];
        }
        let keys = numbers.into_iter().map(|partition| TopicIdPartition { topic_id, partition });
        partitions.extend(keys.zip(epochs));
    }
    Ok(partitions)
}

pub(super) fn decode_i32_array(reader: &mut Reader<'_>) -> Result<Vec<i32>, Malformed> {
    (0..reader.array_count()?).map(|_| reader.i32()).collect()
}

/// The inverse of [`decode_partitions`]. `partitions` must be sorted, and either all or none must have an epoch.
fn encode_partitions(partitions: &[(TopicIdPartition, Option<i32>)], writer: &mut Writer<'_>) -> Result<(), TooLong> {
    let topics = || partitions.chunk_by(|(left, _), (right, _)| left.topic_id == right.topic_id);
    writer.array_count(topics().count())?;
    for topic in topics() {
        let Some((first, _)) = topic.first() else { continue };
        writer.uuid(first.topic_id);
        let numbers: Vec<_> = topic.iter().map(|(partition, _)| partition.partition).collect();
        writer.i32_array(&numbers)?;
        let epochs: Vec<_> = topic.iter().filter_map(|(_, epoch)| *epoch).collect();
        if epochs.is_empty() {
            writer.end_of_struct(&[])?;
        } else {
            let mut field = Vec::new();
            Writer::new(&mut field, Encoding::Flexible).i32_array(&epochs)?;
            writer.end_of_struct(&[(ASSIGNMENT_EPOCHS_FIELD_TAG, &field)])?;
        }
    }
    Ok(())
}

/// Kafka's member epoch for a static member that has left temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The tag of the epochs in which partitions were assigned (KIP-1251).
const ASSIGNMENT_EPOCHS_FIELD_TAG: u32 = 0;

/// The flexible encoding of a null array.
const NULL_ARRAY: &[u8] = &[0];
