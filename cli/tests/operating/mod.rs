//! The commands for operators, and the manners of their output.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use thalweg::queue::QueueConfig;
use thalweg::{Broker, ConsumerConfig};

use crate::Directory;

fn command(dir: &Directory) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(dir.path().join("data"));
    command
}

#[test]
fn jobs_can_be_listed_cancelled_and_discarded() {
    let dir = Directory::new();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().retry_backoff(Duration::from_secs(3600))).unwrap();
    let ids = ["failing", "rejected", "rejected too", "waiting"].map(|job| queue.job(job).push().wait().unwrap().id);
    let take = || queue.take(Duration::from_secs(60)).unwrap().unwrap();
    take().fail("the server is busy").wait().unwrap();
    for id in &ids[1..3] {
        take().reject("no such address").wait().unwrap();
        queue.finished(*id).wait().unwrap();
    }
    queue.cron("digest", "0 7 29 2 *", "Europe/Berlin", "digest").unwrap();
    assert!(dir.line("queue peek q -n 1", b"").ends_with("\tfailing\n"));
    #[cfg(target_os = "linux")]
    if let Some(peeked) = on_terminal(&dir, "queue peek q", "") {
        assert!(peeked.contains("\tfailing\t(1 attempt, last failure: the server is busy)"), "{peeked}");
    }
    assert_eq!(dir.json("queue peek q")[0]["last_failure"], "the server is busy");
    drop(queue);
    broker.close().unwrap();

    let statuses =
        |line: &str| dir.json(line).iter().map(|job| job["status"].as_str().unwrap().to_owned()).collect::<Vec<_>>();
    assert_eq!(statuses("queue jobs q"), ["retrying", "waiting"]);
    assert!(dir.outcome("queue jobs q -n 1", b"").1.contains("there are more than 1 job"));
    assert_eq!(statuses(&format!("queue status q {} {}", ids[1], ids[3])), ["dead", "waiting"]);
    assert_eq!(dir.outcome(&format!("queue cancel q {} 1x3k9ab-lp0ql8w0-0-2f", ids[0]), b"").0, 1);
    assert_eq!(statuses(&format!("queue cancel q {}", ids[3])), ["cancelled"]);
    assert_eq!(statuses("queue jobs q"), ["retrying"]);
    dir.line("queue push q later --delay 1.5d", b"");
    assert_eq!(dir.json("queue scheduled q")[0]["value"], "later");
    assert_eq!(dir.json("queue recurring q")[0]["cron"], "0 7 29 2 *");

    assert_eq!(dir.json("queue discard q")[0]["selected"], 2);
    assert_eq!(dir.json(&format!("queue discard q --id {} --execute", ids[1]))[0]["discarded"], 1);
    assert_eq!(
        dir.json("queue dead-letters q").iter().map(|letter| &letter["id"]).collect::<Vec<_>>(),
        [&ids[2].to_string()]
    );

    for (action, is_paused) in [("pause", true), ("resume", false)] {
        dir.line(&format!("queue {action} q"), b"");
        assert_eq!(Broker::open(dir.path().join("data")).unwrap().queue("q").unwrap().is_paused().unwrap(), is_paused);
        assert_eq!(dir.outcome("queue jobs q", b"").1.contains("q is paused"), is_paused);
        let _application = Broker::open(dir.path().join("data")).unwrap();
        assert_eq!(dir.outcome("queue", b"").1.contains("q is paused"), is_paused);
    }
    assert!(dir.outcome("topics delete-records q --before end --execute", b"").1.contains("holds jobs"));
    assert!(dir.outcome("consume q -g q", b"").1.contains("is a queue"));
    for action in ["pause", "jobs", "redrive --execute", "discard --execute"] {
        assert!(
            dir.outcome(&format!("queue {action} missing"), b"").1.contains("there is no queue missing"),
            "{action}"
        );
    }
}

#[test]
fn settings_accept_units_and_can_be_unset() {
    let dir = Directory::new();
    dir.line("topics create t --replication-factor 1 -c retention.ms=1.5D -c retention.bytes=1Gi", b"");
    assert!(dir.line("topics describe t", b"").contains("retention.ms=129600000\n"));
    dir.line("topics alter t --delete-config retention.ms", b"");
    let described = dir.line("topics describe t", b"");
    assert!(!described.contains("retention.ms") && described.contains("retention.bytes=1073741824"), "{described}");
    assert_eq!(dir.outcome("topics alter t --unset retention", b"").0, 1);
    assert_eq!(dir.outcome("topics create u --replication-factor 3", b"").0, 2);
    assert!(dir.outcome("topics create u -c retention.ms=1M", b"").1.contains("m for minutes"));
    dir.line("serve --listen 127.0.0.1:0 --check -X store.max.bytes=10Gi -X metrics.interval.ms=1m", b"");
}

#[test]
fn man_creates_its_directory() {
    let dir = Directory::new();
    let pages = dir.path().join("share/man1");
    dir.text(&["man", pages.to_str().unwrap()], b"");
    assert!(pages.join("thalweg.1").is_file());
}

#[test]
fn printed_time_has_its_zone_and_is_accepted_in_another_zone() {
    let dir = Directory::new();
    for time in ["2020-01-01T11:59:59.999Z", "2020-01-01T12:00Z"] {
        dir.line(&format!("produce t --timestamp {time}"), b"a\n");
    }
    let output = command(&dir).env("TZ", "EST5").args(["consume", "t", "--from", "1", "--show", "time"]).output();
    let time = "2020-01-01 07:00:00.000-05:00";
    assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), format!("{time}\ta\n"));
    assert_eq!(dir.text(&["consume", "t", "--from", time, "--count"], b""), "1\n");
}

#[test]
fn members_and_users_are_listed() {
    let dir = Directory::new();
    dir.line("produce t", b"a\n");
    let broker = Broker::open(dir.path().join("data")).unwrap();
    let config =
        ConsumerConfig::new().group_id("g").client_id("biller").auto_offset_reset(thalweg::AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert!(!consumer.poll(Duration::from_secs(60)).unwrap().is_empty());
    consumer.commit_sync().unwrap();
    let members = dir.json("groups describe g --members");
    assert_eq!((&members[0]["client"], &members[0]["partitions"][0]), (&"biller".into(), &"t-0".into()));

    let credentials = format!("--credentials {}", dir.path().join("users").display());
    for user in ["bob", "alice"] {
        dir.line(&format!("users add {user} {credentials}"), b"a long secret\n");
    }
    assert_eq!(dir.line(&format!("users list {credentials}"), b""), "alice\nbob\n");
}

#[test]
fn every_command_prints_json() {
    let dir = half_filled();
    let path = dir.path().display();
    for line in [
        "produce t",
        "topics create u",
        "topics alter u --partitions 2",
        "topics delete u",
        "groups delete g",
        "groups delete g --execute",
        "queue push q job",
        "queue redrive q",
        "queue redrive q --execute",
        "queue pause q",
        "log repair",
        "log compact",
        "verify",
        &format!("backup {path}/first"),
        &format!("log checkpoint {path}/second"),
        &format!("log dump {path}/data/t-0"),
    ] {
        let objects = dir.json(line);
        assert!(!objects.is_empty() && objects.iter().all(serde_json::Value::is_object), "{line}");
    }
    assert!(dir.line("help queue cancel", b"").contains("Usage: thalweg queue cancel"));
}

fn half_filled() -> Directory {
    let dir = Directory::new();
    dir.line("produce t", "a record\n".repeat(5000).as_bytes());
    dir.line("consume t -g g -n 1", b"");
    dir
}

#[test]
fn closed_pipe_ends_a_command_quietly() {
    let dir = half_filled();
    let log = dir.path().join("data/t-0/00000000000000000000.log");
    for arguments in [&["log", "dump", log.to_str().unwrap(), "--records"][..], &["consume", "t", "--json"]] {
        let mut child = command(&dir).args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
}

#[test]
fn closed_pipe_does_not_hide_corruption() {
    let dir = half_filled();
    let log = dir.path().join("data/t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let (_, closed) = std::io::pipe().unwrap();
    assert_eq!(command(&dir).arg("verify").stdout(closed).status().unwrap().code(), Some(3));
}

/// Runs a shell command on a pseudo-terminal, types `input`, and returns what the terminal shows.
#[cfg(target_os = "linux")]
pub(crate) fn on_terminal(dir: &Directory, arguments: &str, input: &str) -> Option<String> {
    use std::io::Write;

    let line = format!("{} -d {} {arguments}", env!("CARGO_BIN_EXE_thalweg"), dir.path().join("data").display());
    let mut script = Command::new("script");
    let mut child =
        script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    Some(String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap())
}

#[cfg(target_os = "linux")]
#[test]
fn terminal_gets_no_control_characters_and_is_asked_before_a_deletion() {
    let dir = half_filled();
    dir.line("consume t -g g\u{9b}2J -n 1", b"");
    let Some(listed) = on_terminal(&dir, "groups --json", "") else {
        return println!("skipped: the program `script` is not installed");
    };
    assert!(listed.contains(r"g\u009b2J") && !listed.contains('\u{9b}'), "{listed:?}");
    assert!(on_terminal(&dir, "topics delete t", "n\n").unwrap().contains("nothing was deleted"));
    assert!(on_terminal(&dir, "topics delete t", "y\n").unwrap().contains("deleted t"));
}

#[test]
fn command_can_wait_until_the_directory_is_closed() {
    let dir = Directory::new();
    let config = thalweg::BrokerConfig::new().local_socket_enable(false);
    let broker = Broker::open_with(dir.path().join("data"), config).unwrap();
    assert!(dir.outcome("topics create t --wait 100ms", b"").1.contains("already open"));
    assert!(dir.outcome("log repair --execute", b"").1.contains("stop the application"));
    let start = |args| command(&dir).args(args).args(["--wait", "1m"]).stdout(Stdio::piped()).spawn().unwrap();
    let (create, repair) = (start(["topics", "create", "t"]), start(["log", "repair", "--execute"]));
    std::thread::sleep(Duration::from_secs(7)); // without the flag, a change waits for 5 s
    broker.close().unwrap();
    assert_eq!(create.wait_with_output().unwrap().stdout, b"created t with 1 partition\n");
    assert!(repair.wait_with_output().unwrap().status.success());
}

#[cfg(unix)]
#[test]
fn root_leaves_no_file_that_locks_out_the_owner() {
    use std::os::unix::fs::{MetadataExt, chown, symlink};

    fn foreign_files(path: &std::path::Path) -> usize {
        let found = std::fs::symlink_metadata(path).unwrap();
        let children = found
            .is_dir()
            .then(|| std::fs::read_dir(path).unwrap().map(|entry| foreign_files(&entry.unwrap().path())).sum());
        usize::from(found.uid() != 65534 && !found.is_symlink()) + children.unwrap_or(0)
    }

    let (dir, outside) = (Directory::new(), tempfile::tempdir().unwrap());
    let (data, secret) = (dir.path().join("data"), outside.path().join("secret"));
    std::fs::create_dir(&data).unwrap();
    if chown(&data, Some(65534), Some(65534)).is_err() {
        return println!("skipped: only root can give a directory to another user");
    }
    std::fs::write(&secret, "").unwrap();
    dir.line("produce t", b"a\n");
    symlink(outside.path(), data.join("link")).unwrap();
    for (line, code) in [("queue push q job", 0), ("topics create t", 1), ("log repair --execute", 0)] {
        assert_eq!((dir.outcome(line, b"").0, foreign_files(&data)), (code, 0), "{line}");
    }
    let older = data.join("key.pem");
    std::fs::File::create(&older).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    dir.line("produce t", b"a\n");
    assert_eq!([secret, older].map(|file| std::fs::metadata(file).unwrap().uid()), [0, 0]);
}
