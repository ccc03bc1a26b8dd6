//! Malformed, slow and disconnected clients must not affect other clients.

use std::io::Write;
use std::net::Shutdown;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::server::ServerConfig;
use thalweg::testing::TestServer;

use crate::administration::{alter_config, delete_records, describe_configs, metadata};
use crate::groups::{commit, delete_offset, join, join_modern};
use crate::records::{list_offset, produced};
use crate::wire::*;

fn is_served(wire: &mut WireClient) -> bool {
    wire.send(0, &m!(ApiVersionsRequestData {}));
    wire.read_frame().is_some()
}

#[test]
fn malformed_request_closes_only_its_own_connection() {
    let server = serve(ServerConfig::new());
    let mut other = WireClient::to(&server);
    let many_batches = m!(ProduceRequestData { acks: 0, topic_data: vec![Default::default(); 10_001] });
    let too_many_to_list = [&700_000_i32.to_be_bytes()[..], &[0; 1_400_000]].concat();
    for (what, bytes) in [
        ("a negative size", vec![0xff; 4]),
        ("a huge size", vec![0x7f, 0, 0, 0]),
        ("5 MiB with an unknown key", vec![0, 0x50, 0, 0, 0x7f, 0x7f, 0, 0]),
        ("a TLS handshake", vec![0x16, 3, 1, 2, 0, 1]),
        ("another protocol", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("nothing", with_size_prefix(b"")),
        ("an unknown key", with_size_prefix(b"\x7f\x7f\0\0\0\0\0\0\xff\xff")),
        ("an old version", frame(1, 3, &[0; 20])),
        ("a new version", frame(3, 99, &[0; 4])),
        ("a huge count", frame(3, 1, &[0x7f, 0xff, 0xff, 0xff])),
        ("a long varint", frame(3, 9, &[0xff; 9])),
        ("invalid UTF-8", frame(3, 1, &[0, 0, 0, 1, 0, 1, 0xff])),
        ("a truncated body", frame(0, 3, &[0; 11])),
        ("too many topics to list in an error response", frame(3, 1, &too_many_to_list)),
        ("many batches with acks=0", frame(0, 9, &many_batches.body(9))),
    ] {
        let mut wire = WireClient::to(&server);
        wire.0.write_all(&bytes).unwrap();
        assert!(wire.read_frame().is_none() && is_served(&mut other), "{what}");
    }
}

/// Lets `misbehave` occupy the server's only connection slot, and asserts that the slot is eventually freed.
fn assert_connection_slot_is_freed(config: ServerConfig, misbehave: impl FnOnce(&TestServer, &mut WireClient)) {
    let server = serve(config.max_connections(1));
    let mut wire = WireClient::to(&server);
    misbehave(&server, &mut wire);
    eventually(|| is_served(&mut WireClient::to(&server)));
}

#[test]
fn disconnect_during_a_fetch_frees_the_connection_slot() {
    assert_connection_slot_is_freed(ServerConfig::new(), |server, wire| {
        (0..3).for_each(|_| wire.send(12, &fetch("t", 0)));
        assert!(!is_served(&mut WireClient::to(server)));
        wire.0.shutdown(Shutdown::Both).unwrap();
    });
}

#[test]
fn server_disconnects_unresponsive_clients() {
    let soon = Duration::from_millis(200);
    assert_connection_slot_is_freed(ServerConfig::new().connections_max_idle(soon), |_, _| {});
    assert_connection_slot_is_freed(ServerConfig::new().socket_transfer_timeout(soon), |_, wire| {
        wire.0.write_all(&[0, 0, 0, 9, 0]).unwrap()
    });
    assert_connection_slot_is_freed(ServerConfig::new().socket_transfer_timeout(soon), |server, wire| {
        let partition = server.broker().partition(&thalweg::TopicPartition::new("t", 0)).unwrap();
        partition.append_batch(&batch(&vec![1; 900_000]), thalweg::Acks::All).unwrap();
        (0..200).for_each(|_| wire.send(12, &fetch("t", 0)));
    });
}

#[test]
fn clients_sending_only_request_headers_do_not_starve_producers() {
    let server = serve(ServerConfig::new().queued_max_request_bytes(1 << 20));
    let mut halves: Vec<_> = (0..20).map(|_| WireClient::to(&server)).collect();
    halves.iter_mut().for_each(|wire| wire.0.write_all(&[1, 0, 0, 0, 0, 0, 0, 9]).unwrap());
    let request = produce("t", &batch(&vec![1; 900_000]));
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| assert_eq!(produced(WireClient::to(&server).round_trip(9, &request)).error_code, 0));
        }
    });
}

#[test]
fn stalled_requests_do_not_starve_producers() {
    let server = serve(ServerConfig::new().queued_max_request_bytes(1 << 20));
    server.broker().create_topic("quiet", 1, Default::default()).unwrap();
    let request = produce("t", &batch(&vec![1; 900_000]));
    let (large, waits) = (frame(0, 9, &request.body(9)), frame(1, 12, &fetch("quiet", 0).body(12)));
    for bytes in [large[..200_000].to_vec(), [waits, large].concat()] {
        let _holders = [(); 2].map(|()| {
            let mut wire = WireClient::to(&server);
            wire.0.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
            let _ = wire.0.write_all(&bytes); // may time out when the server stops reading
            wire
        });
        (0..2).for_each(|_| assert_eq!(produced(WireClient::to(&server).round_trip(9, &request)).error_code, 0));
    }
}

#[test]
fn server_memory_limit_covers_responses_and_decompression() {
    let little = ServerConfig::new().queued_max_request_bytes(1 << 20);
    assert_connection_slot_is_freed(little.clone(), |_, wire| {
        let mut request = fetch(&"x".repeat(30_000), 0);
        request.topics = vec![request.topics[0].clone(); 100];
        (0..10).for_each(|_| wire.send(12, &request));
    });
    let config = thalweg::ProducerConfig::new().compression_type(thalweg::Compression::Zstd).max_request_size(9 << 20);
    let request = produce("t", &batch_with(config, &vec![0; 2 << 20]));
    let codes = [little, ServerConfig::new()]
        .map(|config| Code::from(produced(WireClient::to(&serve(config)).round_trip(9, &request)).error_code));
    assert_eq!(codes, [Code::InvalidRecord, Code::None]);
}

#[test]
fn single_byte_mutations_of_requests_never_panic_the_server() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add((std::thread::current().name() == Some("thalweg-server")).into(), Ordering::Relaxed);
        print(panic);
    }));
    fn framed<R: Request>(version: i16, request: R) -> Vec<u8> {
        frame(R::KEY, version, &request.body(version))
    }
    let server = serve(ServerConfig::new().auto_create_topics_enable(false));
    let mut answered = 0;
    for request in [
        framed(9, produce("t", &batch(b"a"))),
        framed(12, fetch("t", 0)),
        framed(8, list_offset("t", 0)),
        framed(12, metadata("t")),
        framed(3, join("g")),
        framed(1, join_modern("h")),
        framed(9, commit("i", "t", 0)),
        framed(0, delete_offset("i", "t")),
        framed(2, delete_records("t", 0)),
        framed(4, describe_configs(2, "t")),
        framed(1, alter_config("t", 2, "cleanup.policy", "compact")),
        framed(0, m!(DescribeTopicPartitionsRequestData { cursor: Some(Box::default()) })),
    ] {
        for (at, byte) in (4..request.len()).flat_map(|at| [0, 0x7f, 0x80].map(|byte| (at, byte))) {
            let (mut wire, mut changed) = (WireClient::to(&server), request.clone());
            changed[at] = byte;
            wire.0.write_all(&changed).unwrap();
            let _ = wire.0.shutdown(Shutdown::Write); // ends requests that would wait
            answered += usize::from(wire.read_frame().is_some());
        }
    }
    assert!(answered > 500, "only {answered} mutated requests got a response");
    assert_eq!(PANICS.load(Ordering::Relaxed), 0);
}

#[test]
fn requests_with_huge_topic_name_and_many_partitions_do_not_time_out() {
    // If the name were processed once per partition, these requests would exceed the client's timeout.
    let server = serve(ServerConfig::new());
    let (mut wire, name, numbers) = (WireClient::to(&server), "x".repeat(3_500_000), 0..10_000);
    let mut request = fetch(&name, 0);
    request.topics[0].partitions =
        numbers.clone().map(|partition| m!(fetch_request::FetchPartition { partition })).collect();
    wire.send(12, &request);
    assert_eq!(wire.read_frame(), None, "the name should be too long to echo in a response");
    let mut wire = WireClient::to(&server);
    let topics = Some(vec![m!(DescribableLogDirTopic { topic: s(&name), partitions: numbers.clone().collect() })]);
    assert!(wire.round_trip(4, &m!(DescribeLogDirsRequestData { topics })).results[0].topics.is_empty());
    let mut request = produce(&name[..30_000], &Bytes::new());
    request.topic_data[0].partition_data = numbers.map(|index| m!(PartitionProduceData { index })).collect();
    let response = produced(wire.round_trip(9, &request));
    assert_eq!((response.error_code.into(), response.error_message), (Code::UnknownTopicOrPartition, None));
}
