//! The socket's file, and the life of a connection.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::time::Duration;

use thalweg::admin::verify_live;
use thalweg::{
    Broker, BrokerConfig, ConnectionConfig, ErrorKind, FetchOptions, ProducerRecord, ReadOnlyBroker, TopicConfig,
};

use super::{LONG, Pair};
use crate::support::{eventually, producer, tp};

fn is_not_running(path: impl AsRef<std::path::Path>) -> bool {
    matches!(Broker::connect(path).unwrap_err().kind(), ErrorKind::NotRunning { .. })
}

#[test]
fn socket_exists_only_while_the_broker_is_open_and_enables_it() {
    let pair = Pair::new();
    let socket = pair.dir.path().join("thalweg.sock");
    let metadata = socket.metadata().unwrap();
    assert!(metadata.file_type().is_socket());
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(pair.connection.owner_process_id(), Some(std::process::id()));
    assert!(Broker::open(pair.dir.path()).is_err() && socket.exists(), "a failed open must not touch the socket");
    assert_eq!(verify_live(pair.dir.path()).unwrap().findings, []);
    pair.stop();
    assert!(!socket.exists() && is_not_running(pair.dir.path()) && is_not_running(pair.dir.path().join("missing")));

    let _broker = Broker::open_with(pair.dir.path(), BrokerConfig::new().local_socket_enable(false)).unwrap();
    assert!(!socket.exists());
}

#[test]
fn path_longer_than_a_socket_address_works() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a".repeat(200)).join("b".repeat(200));
    let _broker = Broker::open(&path).unwrap();
    assert_eq!(Broker::connect(&path).unwrap().topics().unwrap().len(), 0);
}

#[test]
fn whatever_has_the_sockets_name_does_not_prevent_an_open() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("thalweg.sock");
    Broker::open(dir.path()).unwrap().close().unwrap();
    let stale = || drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    let (file, link) =
        (|| fs::write(&socket, "x").unwrap(), || std::os::unix::fs::symlink("meta.properties", &socket).unwrap());
    for create in [&stale as &dyn Fn(), &file, &link] {
        create();
        assert!(is_not_running(dir.path()));
        let _broker = Broker::open(dir.path()).unwrap();
        Broker::connect(dir.path()).unwrap();
    }
    // A directory cannot be replaced, so the broker runs without a socket, as on a file system that has none.
    fs::create_dir(&socket).unwrap();
    Broker::open(dir.path()).unwrap().create_topic("t", 1, TopicConfig::new()).unwrap();
}

#[test]
fn copy_with_a_hard_link_to_the_socket_does_not_reach_the_original() {
    let (pair, copy) = (Pair::new(), tempfile::tempdir().unwrap());
    pair.connection.checkpoint(copy.path()).unwrap();
    assert!(!copy.path().join("thalweg.sock").exists());
    fs::hard_link(pair.dir.path().join("thalweg.sock"), copy.path().join("thalweg.sock")).unwrap();
    assert!(is_not_running(copy.path()));
    let _copy = Broker::open(copy.path()).unwrap();
    Broker::connect(copy.path()).unwrap().create_topic("t", 1, TopicConfig::new()).unwrap();
    assert!(Broker::connect(pair.dir.path()).unwrap().topic("t").is_err());
}

#[test]
fn connection_over_the_limit_is_refused_until_another_closes() {
    let pair = Pair::with(BrokerConfig::new().local_socket_max_connections(1), ConnectionConfig::new());
    let error = Broker::connect(pair.dir.path()).unwrap_err();
    assert!(error.is_retriable() && error.to_string().contains("local.socket.max.connections"), "{error}");
    pair.connection.close().unwrap();
    Broker::connect_with(pair.dir.path(), ConnectionConfig::new().connect_timeout(LONG)).unwrap();
}

#[test]
fn call_fails_after_the_reconnect_timeout_and_succeeds_once_the_owner_returns() {
    let mut pair =
        Pair::with(BrokerConfig::new(), ConnectionConfig::new().reconnect_timeout(Duration::from_millis(50)));
    let queue = pair.connection.queue("q").unwrap();
    queue.push("before").unwrap().wait().unwrap();
    let patient = Broker::connect(pair.dir.path()).unwrap().queue("q").unwrap();
    pair.stop();
    for error in [
        queue.len().unwrap_err(),
        queue.push("a").unwrap().wait().unwrap_err(),
        queue.job("b").push().wait().unwrap_err(),
    ] {
        assert!(matches!(error.kind(), ErrorKind::NotRunning { .. }) && error.is_retriable(), "{error}");
    }
    assert!(patient.take(Duration::ZERO).unwrap().is_none(), "a take ends at its own timeout");
    pair.start();
    eventually("the client has reconnected", || queue.len().is_ok_and(|len| len == 1));
}

#[test]
fn close_waits_for_detached_sends_and_ends_all_handles() {
    let Pair { connection, broker, dir: _dir, .. } = Pair::new();
    let queue = connection.queue("q").unwrap();
    for _ in 0..500 {
        queue.push("plain").unwrap().detach();
        queue.job("with options").push().detach();
    }
    connection.close().unwrap();
    assert_eq!(broker.queue("q").unwrap().len().unwrap(), 1000);
    for error in [queue.push("late").unwrap_err(), queue.take(LONG).unwrap_err(), queue.len().unwrap_err()] {
        assert_eq!(*error.kind(), ErrorKind::Closed);
    }
}

#[test]
fn waiting_reader_gets_records_with_an_owner_and_across_its_restart() {
    let mut pair = Pair::new();
    pair.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let partition = ReadOnlyBroker::open(pair.dir.path()).unwrap().partition(&tp(0)).unwrap();
    let options = FetchOptions::new().min_bytes(1).max_wait(Duration::from_secs(3600));
    for offset in 0..6 {
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| partition.fetch(offset, &options).unwrap());
            std::thread::sleep(Duration::from_millis(30));
            if offset == 3 {
                pair.stop();
                pair.start();
            }
            producer(&pair.broker).send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
            assert!(!reader.join().unwrap().is_empty());
        });
    }
}

#[test]
fn dropping_all_handles_loses_no_detached_push() {
    let Pair { connection, broker, dir: _dir, .. } = Pair::new();
    let queue = connection.queue("q").unwrap();
    for _ in 0..10 {
        queue.push([7; 500_000]).unwrap().detach();
        queue.job([7; 500_000]).push().detach();
    }
    drop((queue, connection));
    eventually("all jobs are stored", || broker.queue("q").unwrap().len().unwrap() == 20);
}

#[test]
fn more_administrative_calls_than_threads_all_complete() {
    let pair = Pair::new();
    std::thread::scope(|scope| {
        for number in 0..20 {
            let connection = &pair.connection;
            scope.spawn(move || connection.create_topic(&format!("t{number}"), 1, TopicConfig::new()).unwrap());
        }
    });
    assert_eq!(pair.broker.topics().len(), 20);
}
