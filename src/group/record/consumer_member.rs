//! The value of the member metadata record of a KIP-848 group.

use crate::collections::SortedSet;
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};

/// The metadata and subscription of a member of a KIP-848 group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsumerMember {
    /// `group.instance.id` of a static member.
    pub(crate) instance_id: Option<String>,
    /// `client.rack`.
    pub(crate) rack_id: Option<String>,
    /// `client.id`.
    pub(crate) client_id: String,
    /// The host that the member connects from.
    pub(crate) client_host: String,
    /// The topics that the member subscribes to by name.
    pub(crate) topics: SortedSet<String>,
    /// The pattern that the member also subscribes to.
    pub(crate) pattern: Option<String>,
    /// How long the member may take to revoke partitions, in milliseconds.
    pub(crate) rebalance_timeout_ms: Option<i32>,
    /// The name of the server-side assignor that the member requests.
    pub(crate) assignor: Option<String>,
    /// `Some` if the member uses the classic protocol.
    pub(crate) classic: Option<ClassicMember>,
}

/// The additional metadata of a member that uses the classic protocol in a KIP-848 group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClassicMember {
    /// The session timeout, in milliseconds.
    pub(crate) session_timeout_ms: i32,
    /// The name of each supported assignor, with the member's metadata for it.
    pub(crate) protocols: Vec<(String, Vec<u8>)>,
}

impl ConsumerMember {
    pub(super) fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let mut member = ConsumerMember {
            instance_id: reader.nullable_string()?.map(str::to_owned),
            rack_id: reader.nullable_string()?.map(str::to_owned),
            client_id: reader.string()?.to_owned(),
            client_host: reader.string()?.to_owned(),
            topics: decode_topics(reader)?,
            pattern: reader.nullable_string()?.filter(|pattern| !pattern.is_empty()).map(str::to_owned),
            rebalance_timeout_ms: reader.optional_i32()?,
            assignor: reader.nullable_string()?.map(str::to_owned),
            // In Kafka's schema, this tagged field defaults to an empty struct, not to null. Kafka decodes a missing
            // field that way, so this code does too.
            classic: Some(ClassicMember::default()),
        };
        reader.end_of_struct(|tag, bytes| {
            if tag == CLASSIC_MEMBER_FIELD_TAG {
                member.classic = ClassicMember::decode(bytes)?;
            }
            Ok(())
        })?;
        Ok(member)
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.nullable_string(self.instance_id.as_deref())?;
        writer.nullable_string(self.rack_id.as_deref())?;
        writer.string(&self.client_id)?;
        writer.string(&self.client_host)?;
        encode_topics(&self.topics, writer)?;
        writer.string(self.pattern.as_deref().unwrap_or_default())?;
        writer.optional_i32(self.rebalance_timeout_ms);
        writer.nullable_string(self.assignor.as_deref())?;
        let mut classic = Vec::new();
        match &self.classic {
            None => Writer::new(&mut classic, Encoding::Flexible).i8(NULL_STRUCT_MARKER),
            Some(member) if *member == ClassicMember::default() => return writer.end_of_struct(&[]),
            Some(member) => member.encode(&mut classic)?,
        }
        writer.end_of_struct(&[(CLASSIC_MEMBER_FIELD_TAG, &classic)])
    }

    /// Returns an upper bound on the encoded size of the member's variable-length fields.
    pub(super) fn max_encoded_len(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.pattern, &self.assignor];
        let strings = optional.into_iter().flatten().chain([&self.client_id, &self.client_host]);
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        strings.map(String::len).sum::<usize>()
            + max_encoded_topics_len(&self.topics)
            + protocols
                .map(|(name, metadata)| MAX_LENGTH_PREFIX_AND_TAG_BYTES + name.len() + metadata.len())
                .sum::<usize>()
    }
}

impl ClassicMember {
    fn decode(bytes: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut reader = Reader::for_tagged_field(bytes);
        match reader.i8()? {
            NULL_STRUCT_MARKER => return reader.expect_end().map(|()| None),
            NON_NULL_STRUCT_MARKER => {}
            other => return Err(Malformed::BadLength { len: other.into() }),
        }
        let mut member = ClassicMember { session_timeout_ms: reader.i32()?, protocols: Vec::new() };
        for _ in 0..reader.array_count()? {
            member.protocols.push((reader.string()?.to_owned(), reader.bytes()?.to_owned()));
            reader.skip_tagged_fields()?;
        }
        reader.skip_tagged_fields()?;
        reader.expect_end()?;
        Ok(Some(member))
    }

    fn encode(&self, field: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(field, Encoding::Flexible);
        writer.i8(NON_NULL_STRUCT_MARKER);
        writer.i32(self.session_timeout_ms);
        writer.array_count(self.protocols.len())?;
        for (name, metadata) in &self.protocols {
            writer.string(name)?;
            writer.bytes(metadata)?;
            writer.end_of_struct(&[])?;
        }
        writer.end_of_struct(&[])
    }
}

/// Decodes an array of topic names.
pub(super) fn decode_topics(reader: &mut Reader<'_>) -> Result<SortedSet<String>, Malformed> {
    let mut topics = SortedSet::new();
    for _ in 0..reader.array_count()? {
        topics.insert(reader.string()?.to_owned());
    }
    Ok(topics)
}

/// Encodes an array of topic names, in sorted order.
pub(super) fn encode_topics(topics: &SortedSet<String>, writer: &mut Writer<'_>) -> Result<(), TooLong> {
    writer.array_count(topics.len())?;
    topics.iter().try_for_each(|topic| writer.string(topic))
}

/// Returns an upper bound on the size that [`encode_topics`] writes.
pub(super) fn max_encoded_topics_len(topics: &SortedSet<String>) -> usize {
    topics.iter().map(|topic| MAX_LENGTH_PREFIX_AND_TAG_BYTES + topic.len()).sum()
}

/// An upper bound on the bytes for the length prefixes and tags of a small struct.
const MAX_LENGTH_PREFIX_AND_TAG_BYTES: usize = 10;

/// The tag number of the tagged field that holds the metadata of a classic-protocol member.
const CLASSIC_MEMBER_FIELD_TAG: u32 = 0;

// The first byte of a nullable struct.
const NULL_STRUCT_MARKER: i8 = 0;
const NON_NULL_STRUCT_MARKER: i8 = 1;
