//! The value of the metadata record of a classic group.

use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::types::Timestamp;

/// The state of a classic group, as stored after each rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupMetadata {
    /// The protocol type: `consumer` for consumers, or empty if the group never had members.
    pub(crate) protocol_type: String,
    /// The generation id.
    pub(crate) generation: i32,
    /// The name of the assignor that the group chose.
    pub(crate) protocol: Option<String>,
    /// The member id of the leader, which runs the assignor.
    pub(crate) leader: Option<String>,
    /// The time at which the group entered its current state.
    pub(crate) state_timestamp: Option<Timestamp>,
    pub(crate) members: Vec<MemberMetadata>,
}

/// A member's entry in the metadata record of a classic group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberMetadata {
    /// The member id that the coordinator issued.
    pub(crate) member_id: String,
    /// `group.instance.id` of a static member.
    pub(crate) instance_id: Option<String>,
    /// `client.id`.
    pub(crate) client_id: String,
    /// The host that the member connects from.
    pub(crate) client_host: String,
    /// How long the member may take to rejoin, in milliseconds. `None` in old records, where the session timeout
    /// applies.
    pub(crate) rebalance_timeout_ms: Option<i32>,
    /// The session timeout, in milliseconds.
    pub(crate) session_timeout_ms: i32,
    /// The member's metadata for the chosen assignor, opaque to the coordinator.
    pub(crate) subscription: Vec<u8>,
    /// The member's assignment from the leader, opaque to the coordinator.
    pub(crate) assignment: Vec<u8>,
}

impl GroupMetadata {
    /// Returns an upper bound on the encoded size of the group's strings and members.
    pub(super) fn max_encoded_len(&self) -> usize {
        let strings = [&self.protocol, &self.leader].into_iter().flatten().chain([&self.protocol_type]);
        strings.map(String::len).sum::<usize>()
            + self.members.iter().map(MemberMetadata::max_encoded_len).sum::<usize>()
    }

    pub(super) fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, Malformed> {
        let mut metadata = GroupMetadata {
            protocol_type: reader.string()?.to_owned(),
            generation: reader.i32()?,
            protocol: reader.nullable_string()?.map(str::to_owned),
            leader: reader.nullable_string()?.map(str::to_owned),
            state_timestamp: if 2 <= version { reader.optional_i64()? } else { None },
            members: Vec::new(),
        };
        for _ in 0..reader.array_count()? {
            metadata.members.push(MemberMetadata::decode(reader, version)?);
        }
        reader.skip_tagged_fields()?;
        Ok(metadata)
    }

    pub(super) fn encode(&self, value: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(value, Encoding::Classic);
        writer.i16(VERSION);
        writer.string(&self.protocol_type)?;
        writer.i32(self.generation);
        writer.nullable_string(self.protocol.as_deref())?;
        writer.nullable_string(self.leader.as_deref())?;
        writer.optional_i64(self.state_timestamp);
        writer.array_count(self.members.len())?;
        self.members.iter().try_for_each(|member| member.encode(&mut writer))
    }
}

impl MemberMetadata {
    fn max_encoded_len(&self) -> usize {
        /// An upper bound on the length prefixes and fixed-size fields of one member.
        const MAX_FIXED_FIELD_BYTES: usize = 40;
        let strings = [&self.member_id, &self.client_id, &self.client_host].into_iter().chain(&self.instance_id);
        MAX_FIXED_FIELD_BYTES
            + strings.map(String::len).sum::<usize>()
            + self.subscription.len()
            + self.assignment.len()
    }

    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, Malformed> {
        let member = MemberMetadata {
            member_id: reader.string()?.to_owned(),
            instance_id: if 3 <= version { reader.nullable_string()?.map(str::to_owned) } else { None },
            client_id: reader.string()?.to_owned(),
            client_host: reader.string()?.to_owned(),
            rebalance_timeout_ms: if 1 <= version { reader.optional_i32()? } else { None },
            session_timeout_ms: reader.i32()?,
            subscription: reader.bytes()?.to_owned(),
            assignment: reader.bytes()?.to_owned(),
        };
        reader.skip_tagged_fields()?;
        Ok(member)
    }

    fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.string(&self.member_id)?;
        writer.nullable_string(self.instance_id.as_deref())?;
        writer.string(&self.client_id)?;
        writer.string(&self.client_host)?;
        writer.optional_i32(self.rebalance_timeout_ms);
        writer.i32(self.session_timeout_ms);
        writer.bytes(&self.subscription)?;
        writer.bytes(&self.assignment)
    }
}

/// The version in which group metadata is written. Version 4 has the same fields in the flexible encoding, which older
/// readers do not support.
const VERSION: i16 = 3;

#[cfg(test)]
mod tests {
    use super::super::CoordinatorRecord;
    use crate::group::record::tests::samples::*;

    #[test]
    fn group_metadata_is_written_and_read_in_version_3() {
        let empty = group_of(Some(empty_group()));
        assert_eq!(encoded(&empty), (bytes(GROUP_KEY), Some(bytes(EMPTY_GROUP_V3))));
        assert_eq!(decoded(GROUP_KEY, EMPTY_GROUP_V3), Ok(empty));
        let stable = group_of(Some(stable_group()));
        let (key, value) = encoded(&stable);
        assert_eq!(value.as_ref().unwrap().len(), 120);
        assert_eq!(CoordinatorRecord::decode(&key, value.as_deref()), Ok(stable));
    }

    #[test]
    fn group_metadata_of_all_versions_decodes() {
        for version in 0..=4 {
            let mut expected = stable_group();
            if version < 2 {
                expected.state_timestamp = None;
            }
            if version < 1 {
                expected.members[0].rebalance_timeout_ms = None;
            }
            let value = stable_group_bytes(version);
            let record = CoordinatorRecord::decode(&bytes(GROUP_KEY), Some(&value));
            assert_eq!(record, Ok(group_of(Some(expected))), "version {version}");
        }
        assert_eq!(encoded(&group_of(Some(stable_group()))).1, Some(stable_group_bytes(3)));
    }
}
