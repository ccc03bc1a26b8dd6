//! Tests of the owner's side, with a client that writes the frames itself.

use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use super::admin_calls::{AlterTopic, ListTopics};
use super::listener::IpcListener;
use super::request::check_frame_round_trip;
use crate::broker::Broker;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::clock::{Clock, SystemClock};
use crate::config::{BrokerConfig, TopicConfig};
use crate::error::{ErrorKind, Result};
use crate::ipc::{
    Call, Hello, PROTOCOL_VERSION, Welcome, Wire, decode_response, encode, encode_request, encode_response,
};
use crate::producer::calls::{Produce, ScheduleRecord};
use crate::queue::calls::{CountJobs, ListJobs, PushJob};
use crate::record::{BatchBuilder, BatchStamp};
use crate::share::Priority;
use crate::sys::{Cut, FileId, SimulatedDisk, Survival};
use crate::types::{Compression, Durability, TopicPartition};

pub(super) struct RawClient(UnixStream);

impl RawClient {
    pub(super) fn without_greeting(dir: &Path) -> Self {
        let stream = UnixStream::connect(dir.join("thalweg.sock")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        RawClient(stream)
    }

    pub(super) fn hello(dir: &Path, version: u16) -> Hello {
        let metadata = dir.metadata().unwrap();
        Hello { version, directory: FileId { device: metadata.dev(), inode: metadata.ino() } }
    }

    fn connect(dir: &Path) -> Self {
        let mut client = RawClient::without_greeting(dir);
        client.call(&RawClient::hello(dir, PROTOCOL_VERSION)).unwrap();
        client
    }

    pub(super) fn call<C: Call>(&mut self, call: &C) -> Result<C::Response> {
        self.exchange(&encode_request(1, call))
    }

    /// Sends `call` as a client does after it has lost its connection.
    fn repeat<C: Call>(&mut self, call: &C) -> Result<C::Response> {
        let mut frame = encode_request(1, call);
        frame[14] = 1;
        self.exchange(&frame)
    }

    pub(super) fn exchange<T: Wire>(&mut self, frame: &[u8]) -> Result<T> {
        self.0.write_all(frame).unwrap();
        let frame = self.read_frame().expect("the owner has closed the connection");
        decode_response(&frame).unwrap().1.map(|mut body| body.read().unwrap())
    }

    fn read_frame(&mut self) -> Option<Vec<u8>> {
        let mut len = [0; 4];
        let read = self.0.read_exact(&mut len);
        assert!(read.as_ref().err().is_none_or(|error| error.kind() != std::io::ErrorKind::WouldBlock), "no response");
        let mut frame = vec![0; read.ok().map(|()| u32::from_be_bytes(len) as usize)?];
        self.0.read_exact(&mut frame).ok().map(|()| frame)
    }
}

fn record(topic: &str) -> OwnedRecord {
    OwnedRecord::from(&ProducerRecord::new(topic, "job"))
}

fn push(priority: Priority, due_at: Option<i64>, stamp: BatchStamp) -> PushJob {
    PushJob { queue: "q".into(), record: record(""), priority, due_at, key: None, stamp }
}

fn produce(stamp: BatchStamp) -> Produce {
    let mut builder = BatchBuilder::new();
    builder.set_stamp(Some(stamp));
    builder.push(1000, None, Some(b"job"), std::iter::empty());
    let batch = builder.finish(Compression::None, None).unwrap().to_vec();
    Produce {
        partition: TopicPartition::new("q", 0),
        batch,
        durability: Durability::Os,
        waits_for_sync: true,
        transactional_id: None,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Defends D33. The control is a request with the next stamp, which must be stored.
#[test]
fn repeated_append_is_stored_once_after_a_restart_and_after_its_job_was_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue("q").unwrap();
    broker.create_partitions("q", 3).unwrap();
    let stamps = [(); 5].map(|()| BatchStamp::with_random_id());
    let pushes = [
        push(Priority::Normal, None, stamps[0]),
        push(Priority::High, None, stamps[1]),
        push(Priority::Low, Some(1), stamps[2]),
    ];
    let (produced, scheduled) = (produce(stamps[3]), ScheduleRecord { record: record("q"), at: 1, stamp: stamps[4] });
    let mut client = RawClient::connect(dir.path());
    let ids = pushes.each_ref().map(|push| client.call(push).unwrap());
    let (offset, scheduled_id) =
        (encode(&client.call(&produced).unwrap())[..8].to_vec(), client.call(&scheduled).unwrap());
    queue.work_until_empty(1, |_| ()).unwrap();
    broker.enforce_retention().unwrap();
    broker.close().unwrap();

    let broker = Broker::open(dir.path()).unwrap();
    let (queue, mut client) = (broker.queue("q").unwrap(), RawClient::connect(dir.path()));
    assert_eq!(pushes.each_ref().map(|push| client.repeat(push).unwrap()), ids);
    assert_eq!(encode(&client.repeat(&produced).unwrap())[..8], offset);
    assert_eq!(client.repeat(&scheduled).unwrap(), scheduled_id);
    assert_eq!(queue.len().unwrap(), 0);

    for sequence in 1..=6 {
        client.repeat(&push(Priority::Normal, None, BatchStamp { sequence, ..stamps[0] })).unwrap();
    }
    assert_eq!(queue.len().unwrap(), 6, "the sequence numbers of each partition have gaps");
}

/// A change of these bytes breaks the clients of earlier releases, and needs a new version of the protocol.
#[test]
fn frames_of_version_1_keep_their_bytes() {
    let hello = Hello { version: 1, directory: FileId { device: 2, inode: 3 } };
    assert_eq!(hex(&encode_request(0, &hello)), "0000001d0000000000000000000000000100000000000000020000000000000003");
    let job = push(Priority::High, Some(5), BatchStamp { producer_id: 1 << 62, sequence: 9 });
    let header = "0000003a0000000000000007001f00";
    let fields =
        "0000000171 00000000 00 00 00 01000000036a6f62 00000000 00 02 010000000000000005 00 400000000000000000000009";
    assert_eq!(hex(&encode_request(7, &job))[8..], format!("{header}{fields}").replace(' ', "")[8..]);
}

#[test]
fn newer_client_gets_the_owners_version_and_an_error_for_an_unknown_call() {
    let dir = tempfile::tempdir().unwrap();
    let _broker = Broker::open(dir.path()).unwrap();
    let mut client = RawClient::without_greeting(dir.path());
    assert_eq!(client.call(&RawClient::hello(dir.path(), u16::MAX)).unwrap().version, PROTOCOL_VERSION);
    let mut unknown = encode_request(1, &ListTopics {});
    unknown[12] = 0x7f;
    assert!(matches!(client.exchange::<()>(&unknown).unwrap_err().kind(), ErrorKind::UnsupportedVersion { .. }));
    assert!(client.call(&ListTopics {}).is_ok());
}

#[test]
fn older_client_keeps_the_topic_settings_that_it_does_not_know() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let config = vec![("max.message.bytes".to_owned(), "5000".to_owned())];
    let altered = RawClient::connect(dir.path()).call(&AlterTopic { name: "t".to_owned(), config }).unwrap();
    assert_eq!(*altered.config(), TopicConfig::new().durability(Durability::Os).max_message_bytes(5000));
}

#[test]
fn protocol_violations_end_only_their_own_connection() {
    let dir = tempfile::tempdir().unwrap();
    let _broker = Broker::open(dir.path()).unwrap();
    let mut bystander = RawClient::connect(dir.path());
    let cases = [
        (RawClient::without_greeting(dir.path()), encode_request(1, &ListTopics {})),
        (RawClient::without_greeting(dir.path()), b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        (RawClient::connect(dir.path()), vec![0, 0, 0, 1, 7]),
        (RawClient::connect(dir.path()), ((8_u32 << 20) + 1).to_be_bytes().to_vec()),
    ];
    for (mut client, bytes) in cases {
        client.0.write_all(&bytes).unwrap();
        assert_eq!(client.read_frame(), None, "{bytes:?}");
    }
    assert!(bystander.call(&ListTopics {}).is_ok());
}

#[test]
fn mutated_requests_get_a_response_and_cause_no_panic() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.queue("q").unwrap();
    let (mut client, stamp) = (RawClient::connect(dir.path()), BatchStamp::with_random_id());
    for frame in [encode_request(1, &push(Priority::Normal, None, stamp)), encode_request(1, &produce(stamp))] {
        for (position, byte) in (15..frame.len()).flat_map(|position| [(position, 0x80), (position, 0xff)]) {
            let mut mutated = frame.clone();
            mutated[position] = byte;
            check_frame_round_trip(&mutated[4..]);
            client.0.write_all(&mutated).unwrap();
            assert!(client.read_frame().is_some(), "byte {position} set to {byte}");
        }
    }
}

#[test]
fn client_that_does_not_read_delays_no_other_and_is_disconnected() {
    let dir = tempfile::tempdir().unwrap();
    let config = BrokerConfig::new().local_socket_timeout(Duration::from_secs(1));
    let broker = Broker::open_with(dir.path(), config).unwrap();
    broker.queue("q").unwrap().push([7; 900_000]).unwrap().wait().unwrap();
    let other = Broker::connect(dir.path()).unwrap().queue("q").unwrap();
    let hello = encode_request(0, &RawClient::hello(dir.path(), PROTOCOL_VERSION));
    let request = encode_request(1, &ListJobs { queue: "q".into(), is_scheduled: false, max: 1 });
    // One write sends everything, because the session could time out while this thread waits for the welcome.
    let frames = [hello, request.repeat(500)].concat();
    let mut stalled = RawClient::without_greeting(dir.path());
    stalled.0.write_all(&frames).unwrap();
    other.push("job").unwrap().wait().unwrap();
    // The owner has stopped reading, so these writes fill the socket's buffer, and then fail.
    while stalled.0.write_all(&encode_request(2, &CountJobs { queue: "q".into() }).repeat(1000)).is_ok() {}
    decode_response(&stalled.read_frame().unwrap()).unwrap().1.unwrap().read::<Welcome>().unwrap();
    assert!(std::iter::from_fn(|| stalled.read_frame()).filter(|frame| 900_000 < frame.len()).count() < 10);
    assert_eq!(other.len().unwrap(), 2, "heartbeats keep an idle client connected");
}

/// Defends D33. The control is a topic in mode `Os`, whose record the same cut loses.
#[test]
fn acknowledged_appends_survive_a_power_cut() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    // The client stamps its records with the real time.
    disk.clock().advance(Duration::from_millis((SystemClock.now() - Clock::now(disk.clock())).max(0) as u64));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    broker.attach(Box::new(IpcListener::start(&broker, &data).unwrap()));
    broker.create_topic("os", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    broker.create_topic("wide", 8, TopicConfig::new()).unwrap();
    let queue = Broker::connect(&data).unwrap().queue("q").unwrap();
    let producer = queue.producer();
    let count_after_power_cut = |topic: &str| -> i64 {
        let after = tempfile::tempdir().unwrap();
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 })
            .write(&data, after.path())
            .unwrap();
        let broker = Broker::open(after.path()).unwrap();
        let end = |number| broker.partition(&TopicPartition::new(topic, number)).unwrap().log_end().unwrap();
        let scheduled = || broker.queue("q").unwrap().scheduled_jobs(9).unwrap().len() as i64;
        (0..broker.topic(topic).unwrap().partitions()).map(end).sum::<i64>()
            + if topic == "q" { scheduled() } else { 0 }
    };
    producer.send(ProducerRecord::new("os", "v")).unwrap().wait().unwrap();
    assert_eq!(count_after_power_cut("os"), 0);
    producer.send(ProducerRecord::new("os", "v").durability(Durability::Fsync)).unwrap().wait().unwrap();
    assert_eq!(count_after_power_cut("os"), 2);
    producer
        .send_all((0..80).map(|number| ProducerRecord::new("wide", "v").partition(number % 8)))
        .unwrap()
        .wait()
        .unwrap();
    assert_eq!(count_after_power_cut("wide"), 80);
    let pushes: [&dyn Fn(); 4] = [
        &|| _ = queue.push("job").unwrap().wait().unwrap(),
        &|| _ = queue.job("job").push().wait().unwrap(),
        &|| _ = queue.push_at(i64::MAX / 2, "job").unwrap().wait().unwrap(),
        &|| _ = queue.job("job").at(i64::MAX / 2).push().wait().unwrap(),
    ];
    for (count, push) in (1..).zip(pushes) {
        push();
        assert_eq!(count_after_power_cut("q"), count);
    }
}

#[test]
fn short_lived_producers_of_a_connection_share_one_producer_id() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, connection) = (Broker::open(dir.path()).unwrap(), Broker::connect(dir.path()).unwrap());
    for _ in 0..10 {
        connection.queue("q").unwrap().push("job").unwrap().wait().unwrap();
    }
    let partition = broker.partition(&TopicPartition::new("q", 0)).unwrap();
    assert_eq!(partition.log().unwrap().producers(0).unwrap().len(), 1);
}

/// A listener that greets and then stays silent stands for the descriptors that a killed owner's child has inherited.
#[test]
fn client_leaves_a_silent_connection_once_the_directory_has_a_new_owner() {
    let dir = tempfile::tempdir().unwrap();
    Broker::open(dir.path()).unwrap().close().unwrap();
    let listener = UnixListener::bind(dir.path().join("thalweg.sock")).unwrap();
    let (connection, _silent) = std::thread::scope(|scope| {
        let greeter = scope.spawn(|| {
            let terms =
                Welcome { version: 1, process_id: 0, request_bytes_max: 1 << 20, timeout: Duration::from_millis(100) };
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(&encode_response(0, &Ok(encode(&terms)))).map(|()| stream).unwrap()
        });
        (Broker::connect(dir.path()).unwrap(), greeter.join().unwrap())
    });
    let _broker = Broker::open(dir.path()).unwrap();
    assert_eq!(connection.topics().unwrap().len(), 0);
}

#[test]
fn exported_backup_is_removed_with_its_session_or_by_the_next_open() {
    let (dir, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let broker = Broker::open(dir.path()).unwrap();
    let producer = broker.producer(crate::config::ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    let mut client = RawClient::connect(dir.path());
    let export = client.call(&super::backup::ExportBackup {}).unwrap();
    let path = dir.path().join(&export.name);
    std::fs::remove_file(path.join("meta.properties")).unwrap();
    export.copy_to(&crate::sys::RealDisk::default(), dir.path(), target.path()).unwrap_err();
    drop((client, producer));
    broker.close().unwrap();
    std::fs::create_dir(&path).expect("the session must have removed it");
    drop(Broker::open(dir.path()).unwrap());
    assert!(!path.exists());
}
