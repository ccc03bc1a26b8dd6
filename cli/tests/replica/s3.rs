//! Replicas in S3. Every client has a loopback endpoint and static credentials.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use thalweg::config::S3Credentials;
use thalweg::replica::{Replica, ReplicaFailure};
use thalweg::{Broker, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig};

use super::minio::{BUCKET, KEY_ID, Minio, SECRET, s3_config};
use super::relay::{Relay, Treatment};

const MINUTE: Duration = Duration::from_secs(60);
const TOKEN: &str = "test-session-token";

#[track_caller]
fn assert_fails<T>(result: thalweg::Result<T>, expected: ReplicaFailure, cause: &str) {
    let error = result.map(drop).unwrap_err();
    let text = format!("{error} {error:?} {:?}", error.kind());
    assert!(
        matches!(error.kind(), ErrorKind::Replica { failure, .. } if *failure == expected) && text.contains(cause),
        "{text}"
    );
    assert!([KEY_ID, SECRET, "wrong-", TOKEN].iter().all(|secret| !text.contains(secret)), "{text}");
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
        config.clone().replica_s3_credentials(|| Ok(S3Credentials::new("wrong-key", SECRET).session_token(TOKEN)));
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
    assert_fails(Broker::open_with(path("existing"), config.clone()), ReplicaFailure::Fenced, "move it aside");
    let unrelated = Broker::open_with(path("existing"), config.clone().replica_restore_if_missing(false)).unwrap();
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
    check_unreliable_link(&minio, dir.path());
}

fn check_unreliable_link(minio: &Minio, dir: &std::path::Path) {
    let relay = Relay::start(minio.address, Duration::ZERO, 1e9);
    let config = s3_config(relay.address, "unreliable").replica_restore_if_missing(true);
    let broker = Broker::open_with(dir.join("writer"), config.clone()).unwrap();
    let (queue, replica) = (broker.queue("q").unwrap(), broker.replica().unwrap());
    // The request timeout is a minute too, so only a repetition lets these flushes succeed.
    for (method, treatment) in [("PUT", Treatment::Ignore), ("GET", Treatment::Ignore), ("PUT", Treatment::Break)] {
        let mut once = Some(treatment);
        relay.set_rule(move |head| once.take_if(|_| head.starts_with(method)).unwrap_or(Treatment::Pass));
        queue.push(vec![b'x'; 400_000]).unwrap().wait().unwrap();
        replica.flush(MINUTE - Duration::from_secs(5)).unwrap();
    }
    broker.close().unwrap();
    assert!(relay.uploaded_bytes() < 2 * 3 * 400_000);

    // No download of a pack ever arrives whole, and the store throttles for longer than the writer would wait.
    let mut count = 0;
    relay.set_rule(move |head| {
        count += 1;
        let is_long = |range: &str| range.split('-').next().unwrap().len() < 5;
        match head.split_once("range: bytes=") {
            _ if count == 1 => Treatment::Ignore,
            _ if (10..15).contains(&count) => Treatment::Throttle,
            Some((line, range)) if line.contains("/packs/") && is_long(range) => Treatment::Break,
            _ => Treatment::Pass,
        }
    });
    assert_eq!(Broker::open_with(dir.join("successor"), config).unwrap().queue("q").unwrap().len().unwrap(), 3);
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
        s3_config(address, "p").replica_s3_credentials(|| Ok(S3Credentials::new(KEY_ID, SECRET).session_token(TOKEN)))
    };
    let xml = fake_server(|head| {
        (403, format!("<Error><Code>SignatureDoesNotMatch</Code><Request>{head}</Request></Error>"))
    });
    assert_fails(points(with_token(xml)), ReplicaFailure::Rejected, "HTTP 403 SignatureDoesNotMatch");
    assert_fails(
        points(
            with_token(fake_server(|head| (502, head.to_owned()))).replica_s3_request_timeout(Duration::from_secs(3)),
        ),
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

#[test]
fn errors_keep_the_message_of_the_store_and_name_the_remedy() {
    type Respond = fn(&str) -> (u16, String);
    fn put_gets(head: &str, refusal: (u16, String)) -> (u16, String) {
        if head.starts_with("PUT") { refusal } else { (200, "<ListBucketResult/>".to_owned()) }
    }
    let cases: [(Respond, &str); 4] = [
        (|_| (301, "<Error><Code>PermanentRedirect</Code></Error>".to_owned()), "replica.s3.region"),
        (
            |_| (400, "<Code>AuthorizationHeaderMalformed</Code><Region>eu-north-1</Region>".to_owned()),
            "region eu-north-1",
        ),
        (|head| put_gets(head, (501, "<Error><Code>NotImplemented</Code></Error>".to_owned())), "If-None-Match"),
        (
            |head| {
                assert!(!head.starts_with("PUT") || head.contains("x-amz-checksum-sha256"));
                put_gets(head, (400, format!("<Code>X</Code><Message>no &lt;luck&gt;\n{KEY_ID} {TOKEN}</Message>")))
            },
            "HTTP 400 X: no <luck> *** ***",
        ),
    ];
    for (respond, cause) in cases {
        let config = s3_config(fake_server(respond), "p");
        let config = config.replica_s3_credentials(|| Ok(S3Credentials::new(KEY_ID, SECRET).session_token(TOKEN)));
        let dir = tempfile::tempdir().unwrap();
        assert_fails(Broker::open_with(dir.path(), config).unwrap().close(), ReplicaFailure::Rejected, cause);
    }
}

#[test]
fn credential_function_that_hangs_fails_its_request() {
    let (_never_sent, receiver) = std::sync::mpsc::channel::<()>();
    let receiver = std::sync::Mutex::new(receiver);
    let config =
        s3_config(fake_server(|_| (200, String::new())), "p").replica_s3_request_timeout(Duration::from_millis(50));
    let config =
        config.replica_s3_credentials(move || Err(std::io::Error::other(receiver.lock().unwrap().recv().unwrap_err())));
    assert_fails(
        Replica::open_with(&config).unwrap().points(),
        ReplicaFailure::Unavailable,
        "credentials has failed: it has timed out",
    );
}

#[test]
fn key_of_another_program_does_not_fail_a_listing() {
    let address = fake_server(|head| {
        let is_narrow = head.contains("%2F000&") || head.contains("%2F000 ");
        let stray = if is_narrow { "" } else { "<CommonPrefixes><Prefix>p//</Prefix></CommonPrefixes>" };
        (200, format!("<ListBucketResult>{stray}</ListBucketResult>"))
    });
    assert_eq!(Replica::open_with(&s3_config(address, "p")).unwrap().points().unwrap(), []);
}

#[test]
fn page_of_a_proxy_is_not_an_empty_replica() {
    let (dir, address) =
        (tempfile::tempdir().unwrap(), fake_server(|_| (200, "<html><body>Back soon</body></html>".into())));
    let config =
        s3_config(address, "p").replica_restore_if_missing(true).replica_s3_request_timeout(Duration::from_secs(3));
    assert_fails(Broker::open_with(dir.path(), config), ReplicaFailure::Unavailable, "not that of an S3 store");
}
