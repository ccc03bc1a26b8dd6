//! Replicas in S3. Every client has a loopback endpoint and static credentials.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use thalweg::config::S3Credentials;
use thalweg::replica::{Replica, ReplicaFailure};
use thalweg::{Broker, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig};

use super::minio::{BUCKET, KEY_ID, Minio, SECRET, s3_config};

const MINUTE: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_fails<T>(result: thalweg::Result<T>, expected: ReplicaFailure, cause: &str) {
    let error = result.map(drop).unwrap_err();
    let text = format!("{error} {error:?} {:?}", error.kind());
    assert!(
        matches!(error.kind(), ErrorKind::Replica { failure, .. } if *failure == expected) && text.contains(cause),
        "{text}"
    );
    assert!([KEY_ID, SECRET, "wrong-", "token"].iter().all(|secret| !text.contains(secret)), "{text}");
}

/// One server serves all cases, because starting it takes seconds.
#[test]
fn replica_works_with_a_real_server() {
    let dir = tempfile::tempdir().unwrap();
    let Some(minio) = Minio::start(&dir.path().join("minio")) else { return };
    let (config, path) =
        (s3_config(minio.address, "apps/mailer").replica_restore_if_missing(true), |name: &str| dir.path().join(name));

    let first = Broker::open_with(path("first"), config.clone()).unwrap();
    first.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = first.producer(ProducerConfig::new()).unwrap();
    for count in [1, 1, 40, 1] {
        (0..count)
            .for_each(|_| _ = producer.send(ProducerRecord::new("t", &vec![b'x'; 500_000])).unwrap().wait().unwrap());
        first.replica().unwrap().flush(MINUTE).unwrap();
    }
    assert_eq!(Replica::open_with(&config).unwrap().verify_deep(dir.path()).unwrap().problems, [""; 0]);
    assert_eq!(Replica::open_with(&s3_config(minio.address, "apps/mail")).unwrap().points().unwrap(), []);

    // Scenario 12, and its neighbours.
    let wrong_secret = config.clone().replica_s3_credentials(|| Ok(S3Credentials::new(KEY_ID, "wrong-secret")));
    let wrong_key =
        config.clone().replica_s3_credentials(|| Ok(S3Credentials::new("wrong-key", SECRET).session_token("token")));
    for (config, cause) in [
        (wrong_secret, "credentials are rejected"),
        (wrong_key, "credentials are rejected"),
        (config.clone().replica_url("s3://missing/p"), "bucket does not exist"),
    ] {
        assert_fails(Broker::open_with(path("new"), config.clone()), ReplicaFailure::Rejected, cause);
        assert!(!path("new").exists());
        let existing = Broker::open_with(path("existing"), config.replica_restore_if_missing(false)).unwrap();
        assert_fails(existing.close(), ReplicaFailure::Rejected, cause);
    }
    let unrelated = Broker::open_with(path("existing"), config.clone()).unwrap();
    assert_fails(unrelated.close(), ReplicaFailure::Fenced, "another directory");

    // An application opens and closes its broker inside its own runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let second = Broker::open_with(path("second"), config).unwrap();
        assert_eq!(second.partition(&thalweg::TopicPartition::new("t", 0)).unwrap().log_end().unwrap(), 43);
        second.replica().unwrap().flush_async(MINUTE).await.unwrap();
        assert!(second.stats().replica.unwrap().uploaded_bytes < 8 << 20);
        second.close().unwrap();
    });
    assert_fails(first.close(), ReplicaFailure::Fenced, "taken it over");

    let mut restore = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    restore.env_clear().envs([("AWS_ACCESS_KEY_ID", KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
    restore.env("AWS_ENDPOINT_URL", format!("http://{}", minio.address)).arg("-d").arg(path("third"));
    restore.args(["replica", "restore", "--url", &format!("s3://{BUCKET}/apps/mailer")]);
    assert!(String::from_utf8(restore.output().unwrap().stderr).unwrap().contains("plain HTTP"));
    assert!(restore.args(["-X", "replica.s3.allow.http=true"]).output().unwrap().status.success());
    for file in ["first", "second", "third"].into_iter().flat_map(|name| std::fs::read_dir(path(name)).unwrap()) {
        assert!(!std::fs::read_to_string(file.unwrap().path()).unwrap_or_default().contains(SECRET));
    }
}

/// Starts a server that answers each request with the status and body that `respond` makes of its head.
fn fake_server(respond: fn(&str) -> (u16, String)) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(100).map(|stream| BufReader::new(stream.unwrap())) {
            let head: Vec<_> =
                stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let len = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = stream.read_exact(&mut vec![0; len.unwrap_or(0)]);
            let (status, body) = respond(&head.join("\n"));
            let _ = write!(
                stream.get_mut(),
                "HTTP/1.1 {status} X\r\netag: 1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    address
}

#[test]
fn store_that_overwrites_objects_is_rejected() {
    let address = fake_server(|head| {
        (200, if head.starts_with("GET") { "<ListBucketResult/>" } else { "<DeleteResult/>" }.to_owned())
    });
    let dir = tempfile::tempdir().unwrap();
    assert_fails(
        Broker::open_with(dir.path(), s3_config(address, "p")).unwrap().close(),
        ReplicaFailure::Rejected,
        "If-None-Match",
    );
}

#[test]
fn errors_name_their_cause_without_the_credentials_that_a_server_repeats() {
    let points = |config| Replica::open_with(&config).unwrap().points();
    let with_token = |address| {
        s3_config(address, "p").replica_s3_credentials(|| Ok(S3Credentials::new(KEY_ID, SECRET).session_token("token")))
    };
    let xml = fake_server(|head| {
        (403, format!("<Error><Code>SignatureDoesNotMatch</Code><Request>{head}</Request></Error>"))
    });
    assert_fails(points(with_token(xml)), ReplicaFailure::Rejected, "HTTP 403 SignatureDoesNotMatch");
    assert_fails(
        points(with_token(fake_server(|head| (502, head.to_owned())))),
        ReplicaFailure::Unavailable,
        "HTTP 502",
    );
    let failing = s3_config(xml, "p").replica_s3_credentials(|| Err(std::io::Error::other("the vault is sealed")));
    assert_fails(points(failing), ReplicaFailure::Unavailable, "the vault is sealed");

    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let config = s3_config(silent.local_addr().unwrap(), "p");
    assert_fails(
        points(config.clone().replica_s3_request_timeout(Duration::from_millis(50))),
        ReplicaFailure::Unavailable,
        "timed out",
    );
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open_with(dir.path(), config.replica_close_timeout(Duration::from_millis(50))).unwrap();
    assert_fails(broker.close(), ReplicaFailure::Unavailable, "closed and durable");
}
