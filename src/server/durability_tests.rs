//! What a client is told while the disk is slow. The other tests of the server are in `cli/tests/server`.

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
    let (mut stream, mut answer) = (TcpStream::connect(server.local_addr()).unwrap(), Vec::new());
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), &*frame].concat()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    stream.read_to_end(&mut answer).unwrap();
    let answer = wire::ProduceResponseData::read(&mut answer.split_off(8).into(), 3).unwrap();
    let partition = &answer.responses[0].partition_responses[0];
    (partition.error_code.into(), partition.base_offset)
}

/// Defends D26.
#[test]
fn a_remote_producer_is_not_answered_before_the_sync() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let faults = disk.faults();
    let broker = Broker::open_on(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    assert_eq!(produce(&server, -1, 60_000), (ErrorCode::None, 0));
    faults.hold_syncs();
    let meanwhile = [produce(&server, -1, 50), produce(&server, 1, 50)];
    faults.release();
    assert_eq!(meanwhile, [(ErrorCode::RequestTimedOut, -1), (ErrorCode::None, 2)]);
    assert_eq!(produce(&server, -1, 60_000), (ErrorCode::None, 3));
}
