//! A minimal Kafka protocol client that sends exactly the requests it is given.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

pub(crate) use bytes::{Bytes, BytesMut};
pub(crate) use kacrab_protocol::generated::{self as k, ErrorCode as Code};
use kacrab_protocol::version::{request_header_version, response_header_version};
pub(crate) use kacrab_protocol::{KafkaString, KafkaUuid};
use thalweg::server::ServerConfig;
use thalweg::testing::TestServer;
use thalweg::{Broker, BrokerConfig, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

/// A timeout that no passing test reaches.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Builds a protocol message with these fields, and defaults for the others.
macro_rules! m {
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        k::$($name)::+ { $($field $(: $value)?,)* ..Default::default() }
    };
}

pub(crate) trait Request {
    const KEY: i16;
    type Response;
    fn body(&self, version: i16) -> BytesMut;
    fn response(bytes: &mut Bytes, version: i16) -> Self::Response;
}

/// Implements `Request` for message types, so that they can be passed to [`round_trip`](WireClient::round_trip).
macro_rules! requests {
    ($($key:literal $request:ident => $response:ident;)*) => {$(
        impl Request for k::$request {
            const KEY: i16 = $key;
            type Response = k::$response;

            fn body(&self, version: i16) -> BytesMut {
                let mut bytes = BytesMut::new();
                self.write(&mut bytes, version).unwrap();
                bytes
            }

            fn response(bytes: &mut Bytes, version: i16) -> Self::Response {
                k::$response::read(bytes, version).unwrap()
            }
        }
    )*};
}

requests! {
    0 ProduceRequestData => ProduceResponseData;
    1 FetchRequestData => FetchResponseData;
    2 ListOffsetsRequestData => ListOffsetsResponseData;
    3 MetadataRequestData => MetadataResponseData;
    8 OffsetCommitRequestData => OffsetCommitResponseData;
    9 OffsetFetchRequestData => OffsetFetchResponseData;
    10 FindCoordinatorRequestData => FindCoordinatorResponseData;
    11 JoinGroupRequestData => JoinGroupResponseData;
    12 HeartbeatRequestData => HeartbeatResponseData;
    13 LeaveGroupRequestData => LeaveGroupResponseData;
    14 SyncGroupRequestData => SyncGroupResponseData;
    15 DescribeGroupsRequestData => DescribeGroupsResponseData;
    16 ListGroupsRequestData => ListGroupsResponseData;
    17 SaslHandshakeRequestData => SaslHandshakeResponseData;
    18 ApiVersionsRequestData => ApiVersionsResponseData;
    19 CreateTopicsRequestData => CreateTopicsResponseData;
    20 DeleteTopicsRequestData => DeleteTopicsResponseData;
    21 DeleteRecordsRequestData => DeleteRecordsResponseData;
    22 InitProducerIdRequestData => InitProducerIdResponseData;
    23 OffsetForLeaderEpochRequestData => OffsetForLeaderEpochResponseData;
    29 DescribeAclsRequestData => DescribeAclsResponseData;
    32 DescribeConfigsRequestData => DescribeConfigsResponseData;
    33 AlterConfigsRequestData => AlterConfigsResponseData;
    35 DescribeLogDirsRequestData => DescribeLogDirsResponseData;
    36 SaslAuthenticateRequestData => SaslAuthenticateResponseData;
    37 CreatePartitionsRequestData => CreatePartitionsResponseData;
    42 DeleteGroupsRequestData => DeleteGroupsResponseData;
    44 IncrementalAlterConfigsRequestData => IncrementalAlterConfigsResponseData;
    46 ListPartitionReassignmentsRequestData => ListPartitionReassignmentsResponseData;
    47 OffsetDeleteRequestData => OffsetDeleteResponseData;
    60 DescribeClusterRequestData => DescribeClusterResponseData;
    68 ConsumerGroupHeartbeatRequestData => ConsumerGroupHeartbeatResponseData;
    69 ConsumerGroupDescribeRequestData => ConsumerGroupDescribeResponseData;
    74 ListConfigResourcesRequestData => ListConfigResourcesResponseData;
    75 DescribeTopicPartitionsRequestData => DescribeTopicPartitionsResponseData;
}

pub(crate) struct WireClient<S = TcpStream>(pub(crate) S);

impl WireClient {
    pub(crate) fn to(server: &TestServer) -> Self {
        WireClient::connect(server.bootstrap_servers())
    }

    pub(crate) fn connect(address: impl ToSocketAddrs) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        WireClient(stream)
    }
}

impl<S: Read + Write> WireClient<S> {
    pub(crate) fn round_trip<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request);
        self.receive::<R>(version)
    }

    /// Sends a request and ignores write errors. A closed connection shows up on the next read.
    pub(crate) fn send<R: Request>(&mut self, version: i16, request: &R) {
        let _ = self.0.write_all(&frame(R::KEY, version, &request.body(version)));
    }

    pub(crate) fn receive<R: Request>(&mut self, version: i16) -> R::Response {
        let frame = self
            .read_frame()
            .unwrap_or_else(|| panic!("connection closed instead of a response to API {} v{version}", R::KEY));
        assert_eq!(frame[..4], i32::from(R::KEY).to_be_bytes(), "unexpected correlation id");
        let mut body = frame.slice(4 + response_header_version(R::KEY, version) as usize..);
        let response = R::response(&mut body, version);
        assert!(body.is_empty());
        response
    }

    /// Reads the next response without its size prefix, or returns `None` if the server has closed the connection.
    pub(crate) fn read_frame(&mut self) -> Option<Bytes> {
        let mut read = |len: usize| {
            let mut bytes = vec![0; len];
            match self.0.read_exact(&mut bytes) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    panic!("timed out: the server neither responded nor closed the connection")
                }
                outcome => outcome.ok().map(|()| bytes),
            }
        };
        let size = u32::from_be_bytes(read(4)?.try_into().unwrap());
        read(size as usize).map(Bytes::from)
    }
}

/// Encodes a request frame, using the API key as the correlation id.
pub(crate) fn frame(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let tags: &[u8] = if request_header_version(key, version) == 2 { &[0] } else { &[] };
    with_size_prefix(
        &[&key.to_be_bytes()[..], &version.to_be_bytes(), &i32::from(key).to_be_bytes(), b"\0\x04test", tags, body]
            .concat(),
    )
}

pub(crate) fn with_size_prefix(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

pub(crate) fn s(text: &str) -> KafkaString {
    text.to_owned().into()
}

/// Starts a server that has a topic `t` with two partitions.
pub(crate) fn serve(config: ServerConfig) -> TestServer {
    let server = thalweg::testing::server_with(BrokerConfig::new(), config).unwrap();
    server.broker().create_topic("t", 2, TopicConfig::new()).unwrap();
    server
}

pub(crate) fn topic_id(broker: &Broker, topic: &str) -> KafkaUuid {
    let id = u128::from_be_bytes(broker.topic(topic).unwrap().id());
    KafkaUuid::from_parts((id >> 64) as u64, id as u64)
}

/// Returns the first batch that a producer with these settings writes.
pub(crate) fn batch_with(config: ProducerConfig, value: &[u8]) -> Bytes {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().max_message_bytes(100 << 20)).unwrap();
    broker.producer(config).unwrap().send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
    let fetched = broker.partition(&TopicPartition::new("t", 0)).unwrap().fetch(0, &FetchOptions::new()).unwrap();
    fetched.slices().collect::<Vec<_>>().concat().into()
}

pub(crate) fn batch(value: &[u8]) -> Bytes {
    batch_with(ProducerConfig::new().enable_idempotence(false), value)
}

/// Returns `batch` with these producer fields and a matching checksum.
pub(crate) fn with_producer(batch: &[u8], id: i64, epoch: i16, sequence: i32) -> Bytes {
    let mut batch = batch.to_vec();
    batch[43..57].copy_from_slice(&[&id.to_be_bytes()[..], &epoch.to_be_bytes(), &sequence.to_be_bytes()].concat());
    with_checksum(batch)
}

pub(crate) fn with_checksum(mut batch: Vec<u8>) -> Bytes {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    let crc = !batch[21..].iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// Builds a `Produce` request for partition 0 with `acks=all`.
pub(crate) fn produce(topic: &str, batch: &Bytes) -> k::ProduceRequestData {
    let partition_data = vec![m!(PartitionProduceData { records: Some(batch.clone()) })];
    m!(ProduceRequestData {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![m!(TopicProduceData { name: s(topic), partition_data })]
    })
}

/// Builds a `Fetch` request for partition 0 that waits for data longer than any test runs.
pub(crate) fn fetch(topic: &str, fetch_offset: i64) -> k::FetchRequestData {
    let partitions = vec![m!(fetch_request::FetchPartition { fetch_offset, partition_max_bytes: i32::MAX })];
    let topics = vec![m!(fetch_request::FetchTopic { topic: s(topic), partitions })];
    m!(FetchRequestData { min_bytes: 1, max_wait_ms: 600_000, topics })
}

#[track_caller]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < end, "timed out waiting for the condition");
        std::thread::sleep(Duration::from_millis(10));
    }
}
