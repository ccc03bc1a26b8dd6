//! Records and requests at the size limits.

use std::io::Write;

use thalweg::server::ServerConfig;
use thalweg::{Compression, ProducerConfig, TopicConfig};

use crate::records::{fetched, produced};
use crate::wire::*;

fn large_batch(compression: Compression, len: usize) -> Bytes {
    let config = ProducerConfig::new().enable_idempotence(false).max_request_size(100 << 20).buffer_memory(200 << 20);
    batch_with(config.compression_type(compression), &vec![0; len])
}

#[test]
fn request_limit_grows_with_max_message_bytes_unless_it_is_configured() {
    let batch = large_batch(Compression::None, 18 << 20);
    for (config, expected) in [
        (ServerConfig::new(), Code::None),
        (ServerConfig::new().socket_request_max_bytes(18 << 20), Code::MessageTooLarge),
        (ServerConfig::new().queued_max_request_bytes(18 << 20), Code::MessageTooLarge),
    ] {
        let server = serve(config);
        let mut wire = WireClient::to(&server);
        assert_eq!(Code::from(produced(wire.round_trip(9, &produce("t", &batch))).error_code), Code::MessageTooLarge);
        server.broker().alter_topic("t", TopicConfig::new().max_message_bytes(batch.len())).unwrap();
        assert_eq!(Code::from(produced(wire.round_trip(9, &produce("t", &batch))).error_code), expected);
        if expected == Code::None {
            assert!(fetched(wire.round_trip(12, &fetch("t", 0))).records.as_ref() == Some(&batch));
        }
    }
}

#[test]
fn oversized_produce_gets_an_error_for_each_partition_in_request_order() {
    let server = serve(ServerConfig::new().socket_request_max_bytes(1024));
    let (mut wire, small) = (WireClient::to(&server), produce("t", &batch(b"a")));
    let mut next_offset = 0..;
    for (version, len) in (3..=12).flat_map(|version| [(version, 2000), (version, 300_000)]) {
        let mut large = produce("t", &vec![1; len].into());
        large.topic_data[0].partition_data.push(m!(PartitionProduceData { index: 1, records: None }));
        large.topic_data.extend(produce("u", &vec![2; len].into()).topic_data);
        let frames = [&small, &large, &small].map(|request| frame(0, version, &request.body(version)));
        wire.0.write_all(&frames.concat()).unwrap();
        let [before, rejected, after] = [(); 3].map(|()| wire.receive::<k::ProduceRequestData>(version));
        for response in [before, after] {
            assert_eq!(Some(produced(response).base_offset), next_offset.next());
        }
        let errors = rejected.responses.iter().flat_map(|topic| {
            topic.partition_responses.iter().map(|one| (topic.name.as_str(), one.index, Code::from(one.error_code)))
        });
        let code = Code::MessageTooLarge;
        assert_eq!(errors.collect::<Vec<_>>(), [("t", 0, code), ("t", 1, code), ("u", 0, code)]);
    }
    wire.send(9, &k::ProduceRequestData { acks: 0, ..produce("t", &vec![1; 2000].into()) });
    assert_eq!(wire.read_frame(), None);
}

#[test]
fn batch_may_decompress_to_more_than_64_times_max_message_bytes() {
    let (server, batch) = (serve(ServerConfig::new()), large_batch(Compression::Zstd, 65 << 20));
    assert_eq!(produced(WireClient::to(&server).round_trip(9, &produce("t", &batch))).error_code, 0);
}
