//! The memory that many clients can make the server spend on one highly compressed batch.
//!
//! The test measures the peak memory of a process, so it runs the server in a child process that does nothing else.

use std::process::Command;
use std::sync::Barrier;

use thalweg::server::ServerConfig;
use thalweg::{Compression, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use crate::records::{list_offset, produced};
use crate::shares::{RemoteShareMember, ranges, set_config_of};
use crate::wire::*;

const CLIENTS: usize = 16;

/// The decompressed size of the batch. It is above the size up to which glibc keeps freed memory.
const BATCH_MIB: usize = 40;

/// The variable that gives the child process the path of the batch.
const BATCH_FILE: &str = "THALWEG_CHILD_FILE";

/// Returns one zstd batch with [`BATCH_MIB`] records of 1 MiB each.
fn compressed_batch() -> Vec<u8> {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new().max_message_bytes(100 << 20)).unwrap();
    let config = ProducerConfig::new().enable_idempotence(false).compression_type(Compression::Zstd);
    let config = config.batch_size(64 << 20).max_request_size(100 << 20).buffer_memory(200 << 20).linger(TEST_TIMEOUT);
    let (producer, value) = (server.broker().producer(config).unwrap(), vec![0; 1 << 20]);
    let sent = producer.send_all((0..BATCH_MIB).map(|_| ProducerRecord::new("t", &value))).unwrap();
    producer.flush().unwrap();
    sent.wait().unwrap();
    let fetched = server.broker().partition(&TopicPartition::new("t", 0)).unwrap();
    let fetched = fetched.fetch(0, &FetchOptions::new().max_bytes(1)).unwrap();
    assert_eq!(fetched.next_offset(), BATCH_MIB as i64, "the records should form one batch");
    fetched.slices().collect::<Vec<_>>().concat()
}

fn peak_memory_mib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
}

#[test]
fn concurrent_clients_share_one_decompression_budget() {
    if let Some(path) = std::env::var_os(BATCH_FILE) {
        return measure_server(&std::fs::read(path).unwrap().into());
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, compressed_batch()).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "decompression::concurrent_clients_share_one_decompression_budget"]);
    let output = child.env(BATCH_FILE, file.path()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{}{stdout}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn measure_server(batch: &Bytes) {
    let server = serve(ServerConfig::new().num_network_threads(1).queued_max_request_bytes(64 << 20));
    let connect = |number| {
        let mut member = RemoteShareMember::new(WireClient::to(&server), server.broker(), "a");
        member.group = s(&format!("g{number}"));
        let group = member.group.to_string();
        let code = set_config_of(&mut member.wire, &group, "share.auto.offset.reset", Some("by_duration:PT1H"));
        assert_eq!(code, Code::None);
        member
    };
    let mut members: Vec<_> = (0..CLIENTS).map(connect).collect();
    let before = peak_memory_mib();
    let mut check = |what: &str, request: &(dyn Fn(&mut RemoteShareMember) + Sync)| {
        let start = &Barrier::new(CLIENTS);
        std::thread::scope(|scope| {
            for member in &mut members {
                scope.spawn(move || {
                    start.wait();
                    request(member);
                });
            }
        });
        let growth = peak_memory_mib() - before;
        assert!(growth < 3 * BATCH_MIB, "{CLIENTS} concurrent {what} took {growth} MiB");
    };
    check("produce requests", &|member| {
        assert_eq!(produced(member.wire.round_trip(9, &produce("t", batch))).error_code, 0);
    });
    check("lookups by time", &|member| {
        assert_eq!(member.wire.round_trip(8, &list_offset("t", 5)).topics[0].partitions[0].offset, 0);
    });
    check("joins that start by duration", &|member| assert_eq!(member.heartbeat(0).error_code, 0));
    for offset in 0..2 {
        check("share fetches", &|member| {
            assert_eq!(ranges(&member.fetch(1, |request| request.max_bytes = 50 << 20)), [(offset, offset, 1)]);
        });
    }
}
