//! Tests of the server's responses while syncs are stalled. The server's other tests are in `tests/server`.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;

use super::protocol::{ErrorCode, text, wire};
use super::{Server, ServerConfig};
use crate::broker::Broker;
use crate::clock::SystemClock;
use crate::config::TopicConfig;
use crate::record::{BatchBuilder, Compression};
use crate::sync::Arc;
use crate::sys::FaultyDisk;

fn produce(server: &Server, acks: i16, timeout_ms: i32) -> (ErrorCode, i64) {
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, Some(b"a"), std::iter::empty());
    let records = Some(builder.finish(Compression::None, None).unwrap().to_vec().into());
    let partition_data = vec![wire::PartitionProduceData { records, ..Default::default() }];
    let topic_data = vec![wire::TopicProduceData { name: text("t"), partition_data, ..Default::default() }];
    let mut frame = BytesMut::from(&[0, 0, 0, 3, 0, 0, 0, 0, 0, 0][..]);
    wire::ProduceRequestData { acks, timeout_ms, topic_data, ..Default::default() }.write(&mut frame, 3).unwrap();
    let (mut stream, mut response) = (TcpStream::connect(server.local_addr()).unwrap(), Vec::new());
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), &*frame].concat()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    stream.read_to_end(&mut response).unwrap();
    let response = wire::ProduceResponseData::read(&mut response.split_off(8).into(), 3).unwrap();
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code.into(), partition.base_offset)
}

/// Defends D26.
#[test]
fn produce_with_acks_all_waits_for_the_sync() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let faults = disk.faults();
    let broker = Broker::open_with_disk_and_clock(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    assert_eq!(produce(&server, -1, 60_000), (ErrorCode::None, 0));
    faults.block_syncs();
    let meanwhile = [produce(&server, -1, 50), produce(&server, 1, 50)];
    faults.unblock_all();
    assert_eq!(meanwhile, [(ErrorCode::RequestTimedOut, -1), (ErrorCode::None, 2)]);
    assert_eq!(produce(&server, -1, 60_000), (ErrorCode::None, 3));
}

/// Sends a `ListOffsets` request for partition 0.
fn send_list_offsets(server: &Server, timestamp: i64) -> TcpStream {
    let partitions = vec![wire::ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![wire::ListOffsetsTopic { name: text("t"), partitions, ..Default::default() }];
    let mut frame = BytesMut::from(&[0, 2, 0, 1, 0, 0, 0, 0, 0, 0][..]);
    wire::ListOffsetsRequestData { topics, ..Default::default() }.write(&mut frame, 1).unwrap();
    send(server, &frame)
}

/// Opens a connection, sends one request, and shuts down the write side.
fn send(server: &Server, frame: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(server.local_addr()).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    stream
}

fn read_listed_offset(mut stream: TcpStream) -> Option<i64> {
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    response.last_chunk().copied().map(i64::from_be_bytes)
}

#[test]
fn listing_latest_offset_waits_for_pending_sync() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let faults = disk.faults();
    let broker = Broker::open_with_disk_and_clock(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    produce(&server, -1, 60_000);
    faults.block_syncs();
    produce(&server, 1, 60_000);
    let latest: Vec<_> = (0..40).map(|_| send_list_offsets(&server, -1)).collect();
    let earliest = read_listed_offset(send_list_offsets(&server, -2));
    faults.unblock_all();
    assert_eq!(earliest, Some(0));
    assert!(latest.into_iter().all(|stream| read_listed_offset(stream) == Some(2)));
}

#[test]
fn offset_commit_waiting_for_sync_does_not_block_fetch() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let faults = disk.faults();
    let broker = Broker::open_with_disk_and_clock(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.alter_group_offsets("g", &[(crate::types::TopicPartition::new("t", 0), 0.into())]).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();

    let partition =
        wire::OffsetCommitRequestPartition { committed_metadata: Some(text("x".repeat(4000))), ..Default::default() };
    let topics =
        vec![wire::OffsetCommitRequestTopic { name: text("t"), partitions: vec![partition; 20], ..Default::default() }];
    let mut commit = BytesMut::from(&[0, 8, 0, 2, 0, 0, 0, 0, 0, 0][..]);
    wire::OffsetCommitRequestData { group_id: text("g"), topics, ..Default::default() }.write(&mut commit, 2).unwrap();
    let partitions = vec![wire::fetch_request::FetchPartition::default(); 5000];
    let topics = vec![wire::fetch_request::FetchTopic { topic: text("t"), partitions, ..Default::default() }];
    let mut fetch = BytesMut::from(&[0, 1, 0, 4, 0, 0, 0, 0, 0, 0][..]);
    wire::FetchRequestData { topics, ..Default::default() }.write(&mut fetch, 4).unwrap();

    faults.block_syncs();
    let mut committing = send(&server, &commit);
    std::thread::sleep(std::time::Duration::from_millis(200)); // let the commit reach the sync
    let fetched = send(&server, &fetch).read_exact(&mut [0; 4]);
    faults.unblock_all();
    fetched.unwrap();
    let mut response = Vec::new();
    committing.read_to_end(&mut response).unwrap();
    assert!(response.ends_with(&[0, 0]), "the commit should succeed");
}
