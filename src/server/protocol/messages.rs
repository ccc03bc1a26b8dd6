//! Kafka's message types, and the versions that this server supports. Only this file names the crate that encodes them.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
pub(in crate::server) use kacrab_protocol::generated::{self as wire, ErrorCode};
pub(in crate::server) use kacrab_protocol::{KafkaString, KafkaUuid};

use super::codes::Disconnect;

/// The body of a request.
pub(in crate::server) trait RequestBody: Sized {
    fn read_from(bytes: &mut Bytes, version: i16) -> Result<Self, Disconnect>;
}

/// The body of a response.
pub(in crate::server) trait ResponseBody {
    fn write_to(&self, bytes: &mut BytesMut, version: i16) -> Result<(), Disconnect>;
}

macro_rules! apis {
    ($($key:literal $api:ident in $versions:expr, $request:ident => $response:ident;)*) => {
        /// The supported APIs, with Kafka's names and API keys.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(i16)]
        #[expect(clippy::enum_variant_names, reason = "the names are Kafka's")]
        pub(in crate::server) enum Api {
            $($api = $key,)*
        }

        impl Api {
            pub(in crate::server) const ALL: &[Api] = &[$(Api::$api,)*];

            pub(in crate::server) fn of(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Api::$api),)*
                    _ => None,
                }
            }

            pub(in crate::server) fn versions(self) -> RangeInclusive<i16> {
                match self {
                    $(Api::$api => $versions,)*
                }
            }

            #[cfg(feature = "_fuzzing")]
            pub(super) fn decode(self, mut body: Bytes, version: i16) -> Result<(), Disconnect> {
                match self {
                    $(Api::$api => wire::$request::read_from(&mut body, version).map(drop),)*
                }
            }
        }

        $(
            impl RequestBody for wire::$request {
                fn read_from(bytes: &mut Bytes, version: i16) -> Result<Self, Disconnect> {
                    Self::read(bytes, version).map_err(|error| malformed(Api::$api, version, &error))
                }
            }

            impl ResponseBody for wire::$response {
                fn write_to(&self, bytes: &mut BytesMut, version: i16) -> Result<(), Disconnect> {
                    self.write(bytes, version).map_err(Disconnect::because)
                }
            }
        )*
    };
}

apis! {
    0 Produce in 0..=12, ProduceRequestData => ProduceResponseData;
    1 Fetch in 4..=17, FetchRequestData => FetchResponseData;
    2 ListOffsets in 1..=8, ListOffsetsRequestData => ListOffsetsResponseData;
    3 Metadata in 0..=13, MetadataRequestData => MetadataResponseData;
    8 OffsetCommit in 2..=9, OffsetCommitRequestData => OffsetCommitResponseData;
    9 OffsetFetch in 1..=9, OffsetFetchRequestData => OffsetFetchResponseData;
    10 FindCoordinator in 0..=4, FindCoordinatorRequestData => FindCoordinatorResponseData;
    11 JoinGroup in 0..=9, JoinGroupRequestData => JoinGroupResponseData;
    12 Heartbeat in 0..=4, HeartbeatRequestData => HeartbeatResponseData;
    13 LeaveGroup in 0..=5, LeaveGroupRequestData => LeaveGroupResponseData;
    14 SyncGroup in 0..=5, SyncGroupRequestData => SyncGroupResponseData;
    15 DescribeGroups in 0..=6, DescribeGroupsRequestData => DescribeGroupsResponseData;
    16 ListGroups in 0..=5, ListGroupsRequestData => ListGroupsResponseData;
    17 SaslHandshake in 0..=1, SaslHandshakeRequestData => SaslHandshakeResponseData;
    18 ApiVersions in 0..=4, ApiVersionsRequestData => ApiVersionsResponseData;
    19 CreateTopics in 2..=7, CreateTopicsRequestData => CreateTopicsResponseData;
    20 DeleteTopics in 1..=6, DeleteTopicsRequestData => DeleteTopicsResponseData;
    21 DeleteRecords in 0..=2, DeleteRecordsRequestData => DeleteRecordsResponseData;
    22 InitProducerId in 0..=5, InitProducerIdRequestData => InitProducerIdResponseData;
    23 OffsetForLeaderEpoch in 2..=4, OffsetForLeaderEpochRequestData => OffsetForLeaderEpochResponseData;
    24 AddPartitionsToTxn in 0..=3, AddPartitionsToTxnRequestData => AddPartitionsToTxnResponseData;
    25 AddOffsetsToTxn in 0..=3, AddOffsetsToTxnRequestData => AddOffsetsToTxnResponseData;
    26 EndTxn in 0..=3, EndTxnRequestData => EndTxnResponseData;
    28 TxnOffsetCommit in 0..=3, TxnOffsetCommitRequestData => TxnOffsetCommitResponseData;
    29 DescribeAcls in 1..=3, DescribeAclsRequestData => DescribeAclsResponseData;
    32 DescribeConfigs in 1..=4, DescribeConfigsRequestData => DescribeConfigsResponseData;
    33 AlterConfigs in 0..=2, AlterConfigsRequestData => AlterConfigsResponseData;
    35 DescribeLogDirs in 1..=4, DescribeLogDirsRequestData => DescribeLogDirsResponseData;
    36 SaslAuthenticate in 0..=2, SaslAuthenticateRequestData => SaslAuthenticateResponseData;
    37 CreatePartitions in 0..=3, CreatePartitionsRequestData => CreatePartitionsResponseData;
    42 DeleteGroups in 0..=2, DeleteGroupsRequestData => DeleteGroupsResponseData;
    44 IncrementalAlterConfigs in 0..=1, IncrementalAlterConfigsRequestData => IncrementalAlterConfigsResponseData;
    46 ListPartitionReassignments in 0..=0, ListPartitionReassignmentsRequestData => ListPartitionReassignmentsResponseData;
    47 OffsetDelete in 0..=0, OffsetDeleteRequestData => OffsetDeleteResponseData;
    60 DescribeCluster in 0..=2, DescribeClusterRequestData => DescribeClusterResponseData;
    61 DescribeProducers in 0..=0, DescribeProducersRequestData => DescribeProducersResponseData;
    65 DescribeTransactions in 0..=0, DescribeTransactionsRequestData => DescribeTransactionsResponseData;
    66 ListTransactions in 0..=2, ListTransactionsRequestData => ListTransactionsResponseData;
    68 ConsumerGroupHeartbeat in 0..=1, ConsumerGroupHeartbeatRequestData => ConsumerGroupHeartbeatResponseData;
    69 ConsumerGroupDescribe in 0..=1, ConsumerGroupDescribeRequestData => ConsumerGroupDescribeResponseData;
    74 ListConfigResources in 0..=1, ListConfigResourcesRequestData => ListConfigResourcesResponseData;
    75 DescribeTopicPartitions in 0..=0, DescribeTopicPartitionsRequestData => DescribeTopicPartitionsResponseData;
    76 ShareGroupHeartbeat in 1..=1, ShareGroupHeartbeatRequestData => ShareGroupHeartbeatResponseData;
    77 ShareGroupDescribe in 1..=1, ShareGroupDescribeRequestData => ShareGroupDescribeResponseData;
    78 ShareFetch in 1..=2, ShareFetchRequestData => ShareFetchResponseData;
    79 ShareAcknowledge in 1..=2, ShareAcknowledgeRequestData => ShareAcknowledgeResponseData;
    90 DescribeShareGroupOffsets in 0..=1, DescribeShareGroupOffsetsRequestData => DescribeShareGroupOffsetsResponseData;
    91 AlterShareGroupOffsets in 0..=0, AlterShareGroupOffsetsRequestData => AlterShareGroupOffsetsResponseData;
    92 DeleteShareGroupOffsets in 0..=0, DeleteShareGroupOffsetsRequestData => DeleteShareGroupOffsetsResponseData;
}

impl Api {
    pub(in crate::server) fn is_flexible(self, version: i16) -> bool {
        kacrab_protocol::version::request_header_version(self as i16, version) == 2
    }
}

fn malformed(api: Api, version: i16, error: &dyn std::error::Error) -> Disconnect {
    Disconnect::because(format_args!(
        "malformed {api:?} request of version {version}: {}",
        error.source().unwrap_or(error)
    ))
}

/// Converts a string to the protocol's string type.
pub(in crate::server) fn text(text: impl Into<String>) -> KafkaString {
    KafkaString::from(text.into())
}

/// Builds a protocol message with these fields, and defaults for the others.
macro_rules! message {
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $($name)::+ { $($field $(: $value)?,)* ..Default::default() }
    };
}
pub(in crate::server) use message;
