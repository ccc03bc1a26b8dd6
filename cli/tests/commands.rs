//! End-to-end tests of the `thalweg` command.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod input;
#[cfg(unix)]
mod manual;
mod operating;
mod positions;
#[cfg(unix)]
mod processes;
mod queues;
#[path = "../../tests/long/random.rs"]
mod random;
mod readers;
mod released;
#[cfg(unix)]
mod replica;
#[cfg(unix)]
mod scripts;
mod ui;
#[cfg(unix)]
mod verifying;
mod warnings;

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

struct Directory(tempfile::TempDir);

impl Directory {
    fn new() -> Self {
        Directory(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn run_with(&self, arguments: &[&str], input: &[u8]) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_thalweg"))
            .args(["-d", self.path().join("data").to_str().unwrap()])
            .args(arguments)
            .env_remove("THALWEG_DIR")
            .env("TZ", "UTC")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let _ = child.stdin.take().unwrap().write_all(input); // the command may have exited
        child.wait_with_output().unwrap()
    }

    #[track_caller]
    fn text(&self, arguments: &[&str], input: &[u8]) -> String {
        let output = self.run_with(arguments, input);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that is expected to fail, and returns its exit code and standard error.
    #[track_caller]
    fn run_failing(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.run_with(arguments, b"");
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!text.contains("panicked") && !text.contains("backtrace"), "{text}");
        (output.status.code().unwrap(), text)
    }
}

#[test]
fn produced_lines_are_consumed_unchanged() {
    let dir = Directory::new();
    let long = "x".repeat(900_000); // two of these exceed one read
    let lines = format!("one\n\ntwo\r\n{long}\n{long}\nlast without an end");
    dir.text(&["produce", "t"], lines.as_bytes());
    assert_eq!(dir.text(&["consume", "t"], b""), lines.replace('\r', "") + "\n");
    assert_eq!(dir.text(&["consume", "t", "--count"], b""), "6\n");
    assert_eq!(dir.text(&["consume", "t", "--from", "-1"], b""), "last without an end\n");
    assert_eq!(dir.text(&["consume", "t", "--grep", "w", "-n", "1", "--show", "offset"], b""), "2\ttwo\n");
    assert_eq!(dir.text(&["consume", "t", "--from", "yesterday", "--count"], b""), "6\n");
}

#[test]
fn cli_accepts_the_flags_of_kafkas_command_line_tools() {
    let dir = Directory::new();
    dir.text(&["topics", "--create", "--topic", "t", "--partitions", "2"], b"");
    let properties = ["--property", "parse.key=true", "--property", "key.separator=:"];
    dir.text(&[&["produce", "--topic", "t"], &properties[..]].concat(), b"a:1\nb:2\na:3\n");
    let shown = dir.text(&["consume", "--topic", "t", "--from-beginning", "--property", "print.key=true"], b"");
    let mut lines: Vec<_> = shown.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a\t1", "a\t3", "b\t2"]);
    assert_eq!(dir.text(&["consume", "t", "--key", "a", "--count"], b""), "2\n");
    let (code, text) = {
        let output = dir.run_with(&["produce", "t", "-k", ":"], b"a:1\nnone\n");
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    assert!(code == 1 && text.contains("line 2"), "{text}");
}

#[test]
fn group_offsets_can_be_managed_from_the_command_line() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"1\n2\n3\n4\n");
    assert_eq!(dir.text(&["consume", "t", "--group", "g", "-n", "2"], b""), "1\n2\n");
    let lag =
        |lag| format!("TOPIC  PARTITION  COMMITTED  END  LAG\nt              0          {}    4    {lag}\n", 4 - lag);
    assert_eq!(dir.text(&["groups", "--describe", "--group", "g"], b""), lag(2));
    assert_eq!(dir.text(&["consume", "t", "--group", "g"], b""), "3\n4\n");
    assert!(dir.text(&["groups", "reset-offsets", "g", "--to", "-1"], b"").contains("--execute"));
    assert_eq!(dir.text(&["groups", "describe", "g"], b""), lag(0));
    dir.text(&["groups", "reset-offsets", "g", "--to", "beginning", "--execute"], b"");
    assert_eq!(dir.text(&["groups", "describe", "g"], b""), lag(4));
    assert!(dir.text(&["groups", "delete", "g"], b"").contains("offsets of 1 partition\nnothing was changed"));
    dir.text(&["groups", "delete", "g", "--execute"], b"");
    assert_eq!(dir.text(&["groups", "--json"], b""), "");
}

#[test]
fn json_output_is_valid_for_arbitrary_bytes() {
    let dir = Directory::new();
    dir.text(&["produce", "t", "--header", "h=\u{1b}"], b"\xff\x00\x1b[31m\n\"quoted\"\n");
    let shown = dir.text(&["consume", "t", "--json"], b"");
    let values: Vec<serde_json::Value> = shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(values[0]["value_base64"], "/wAbWzMxbQ==");
    assert_eq!((&values[1]["value"], &values[1]["headers"][0]["value"]), (&"\"quoted\"".into(), &"\u{1b}".into()));
    let topics = dir.text(&["topics", "--json"], b"");
    assert_eq!(serde_json::from_str::<serde_json::Value>(topics.trim()).unwrap()["offsets"], 2);
}

#[test]
fn topic_settings_accept_units_and_properties_files() {
    let dir = Directory::new();
    let file = dir.path().join("topic.properties");
    std::fs::write(&file, "\u{feff}Segment.Bytes = 64MiB\r\n# a comment\r\n").unwrap();
    dir.text(&["topics", "create", "t", "-c", "retention.ms=7d", "--config-file", file.to_str().unwrap()], b"");
    dir.text(&["topics", "alter", "t", "-c", "retention.ms=1h", "--partitions", "3"], b"");
    let shown = dir.text(&["topics", "describe", "t"], b"");
    assert!(shown.contains("segment.bytes=67108864\n") && shown.contains("retention.ms=3600000\n"), "{shown}");
    assert_eq!(shown.lines().filter(|line| line.contains("0 bytes")).count(), 3);
    dir.text(&["topics", "delete", "t"], b"");
    assert_eq!(dir.text(&["topics", "--json"], b""), "");
}

#[test]
fn command_errors_have_one_line_message_and_correct_exit_code() {
    let dir = Directory::new();
    for arguments in [&["topics"][..], &["consume", "t"], &["log", "compact"], &["topics", "delete", "t"]] {
        let (code, text) = dir.run_failing(arguments);
        assert!(
            code == 1 && text.lines().count() == 1 && text.contains("specify one with -d"),
            "{arguments:?}: {text}"
        );
    }
    dir.text(&["produce", "t"], b"1\n");
    for pace in [&["produce", "t"][..], &["produce", "t", "--rate", "1000"]] {
        let output = dir.run_with(pace, &[b'x'; 2 << 20]);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && text.contains("the limit is"), "{pace:?}: {text}");
    }
    for (arguments, expected) in [
        (&["consume", "nope"][..], "nope"),
        (&["consume", "t", "--partition", "7"], "partitions 0 to 0"),
        (&["consume", "t", "--from", "99"], "99"),
        (&["topics", "create", "t"], "t"),
        (&["topics", "create", "u", "-c", "segment.byte=1"], "segment.bytes"),
        (&["log", "dump", "/nope"], "/nope"),
    ] {
        let (code, text) = dir.run_failing(arguments);
        assert!(code == 1 && text.lines().count() == 1 && text.contains(expected), "{arguments:?}: {code} {text}");
    }
    for arguments in [&["consume", "t", "--from", "soon"][..], &["frob"], &["topics", "alter", "t"], &["produce"]] {
        assert_eq!(dir.run_failing(arguments).0, 2, "{arguments:?}");
    }
}

#[test]
fn command_exits_with_code_3_and_names_the_file_on_corruption() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], &b"a record\n".repeat(1000));
    let log = dir.path().join("data/t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let output = dir.run_with(&["log", "verify"], b"");
    let shown = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(shown.contains("00000000000000000000.log"), "{shown}");
    let output = dir.run_with(&["consume", "t"], b"");
    assert_eq!(output.status.code(), Some(3), "consume should report the corruption instead of stopping silently");
    assert!(String::from_utf8(output.stderr).unwrap().contains("00000000000000000000.log"));
}

#[test]
fn corrupt_batch_fails_backup_command_until_repair_command_drops_it() {
    let dir = Directory::new();
    let backup = dir.path().join("backup");
    let back_up = ["log", "checkpoint", backup.to_str().unwrap()];
    std::fs::create_dir(dir.path().join("data")).unwrap();
    assert_eq!(dir.run_failing(&back_up).0, 1);
    assert_eq!(std::fs::read_dir(dir.path().join("data")).unwrap().count(), 0);
    for line in ["one\n", "two\n", "six\n"] {
        dir.text(&["produce", "t"], line.as_bytes());
    }
    let log = dir.path().join("data/t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    let second_value = bytes.len() / 3 * 2 - 2;
    bytes[second_value] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    assert_eq!((dir.run_failing(&back_up).0, backup.exists()), (3, false));
    assert!(dir.text(&["topics", "describe", "t", "--json"], b"").contains(r#""end":3"#));
    let preview = dir.run_with(&["log", "repair"], b"");
    assert_eq!(preview.status.code(), Some(3));
    assert!(String::from_utf8(preview.stdout).unwrap().contains("1 record is lost, at offset 1"));
    assert_eq!(dir.run_failing(&["log", "repair", "--keep-damaged", "--execute"]).0, 3);
    dir.text(&["log", "repair", "--execute"], b"");
    assert_eq!(dir.text(&["consume", "t"], b""), "one\nsix\n");
    dir.text(&back_up, b"");
    std::fs::write(&log, b"").unwrap();
    assert_eq!(dir.run_failing(&["topics"]).0, 3, "an unknown log end should be reported as corruption");
}

/// Opens the directory as a running application would, with the metrics file enabled.
fn open(dir: &Directory) -> thalweg::Broker {
    let config =
        thalweg::BrokerConfig::new().metrics_file(true).metrics_interval(std::time::Duration::from_millis(100));
    thalweg::Broker::open_with(dir.path().join("data"), config).unwrap()
}

#[test]
fn queue_commands_read_while_an_application_has_the_directory_open() {
    let dir = Directory::new();
    dir.text(&["queue", "push", "mails", "to: ann", "to: bob"], b"");
    dir.text(&["queue", "push", "mails"], b"to: \xff\nto: dan\n");
    let broker = open(&dir);
    let queue = broker.queue("mails").unwrap();
    let job = queue.take(std::time::Duration::from_secs(60)).unwrap().unwrap();
    let finished = queue.finished(job.id());
    job.reject("no such address").wait().unwrap();
    finished.wait().unwrap();
    let letters = || dir.text(&["queue", "dead-letters", "mails", "--json"], b"");
    let letter: serde_json::Value = serde_json::from_str(letters().trim()).unwrap();
    assert_eq!((&letter["reason"], &letter["value"]), (&"no such address".into(), &"to: ann".into()));
    assert!(dir.text(&["queue"], b"").lines().any(|line| line.starts_with("mails") && line.contains(" 3 ")));
    let notices = || String::from_utf8(dir.run_with(&["queue"], b"").stderr).unwrap();
    assert!(notices().contains("the queue mails has 1 dead letter"), "{}", notices());
    let peeked = dir.text(&["queue", "peek", "mails", "-n", "1"], b"");
    assert!(peeked.lines().count() == 1 && peeked.starts_with("1\t") && peeked.contains("to: bob"), "{peeked}");
    drop(queue);
    broker.close().unwrap();
    assert!(dir.text(&["queue", "redrive", "mails", "--reason", "other"], b"").starts_with("0 dead letters would"));
    assert!(dir.text(&["queue", "redrive", "mails", "--reason", "address"], b"").starts_with("1 dead letter would"));
    for (command, blank) in [("discard", ""), ("discard", " "), ("redrive", "")] {
        let (_, error) = dir.run_failing(&["queue", command, "mails", "--reason", blank, "--execute"]);
        assert!(error.contains("to select all dead letters, leave out --reason"), "{error}");
    }
    assert_eq!(dir.text(&["queue", "redrive", "mails", "--execute"], b""), "sent 1 again\n");
    assert_eq!(letters(), "");
    assert!(!notices().contains("dead letter"), "{}", notices());
    assert_eq!(dir.text(&["consume", "mails", "--from", "-1"], b""), "to: ann\n");
}

#[test]
fn stats_command_works_with_and_without_a_metrics_file() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"1\n2\n");
    dir.text(&["consume", "t", "--group", "g", "-n", "1"], b"");
    let number = |name: &str, of: &str| {
        let lines = dir.text(&["stats", "--json"], b"");
        let mut found = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let found = found.find(|number| number["name"] == name && number["labels"].to_string().contains(of));
        found.map(|number| number["value"].as_f64().unwrap())
    };
    let (records, lag) = ("kafka_server_brokertopicmetrics_messagesin_total", "kafka_consumergroup_lag");
    let syncs = "kafka_log_logflushstats_logflushrateandtimems_count";
    assert_eq!([number(records, "\"t\""), number(lag, "\"g\""), number(syncs, "")], [Some(2.0), Some(1.0), None]);
    let broker = open(&dir);
    while number(syncs, "").is_none() {}
    assert_eq!([number(records, "\"t\""), number(lag, "\"g\"")], [Some(2.0), Some(1.0)]);
    assert!(dir.text(&["log", "verify"], b"").contains("of an open directory"));
    let (code, text) = dir.run_failing(&["top"]);
    assert!(code == 1 && text.contains("needs a terminal"), "{text}");
    broker.close().unwrap();
}

#[test]
fn bench_command_prints_three_results_and_removes_its_temporary_files() {
    let dir = Directory::new();
    let directory = dir.path().to_str().unwrap();
    let shown = dir.text(&["bench", directory, "--size", "2MB", "--json"], b"");
    let lines: Vec<serde_json::Value> = shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.len() == 3 && lines.iter().all(|line| 0.0 < line["thalweg"].as_f64().unwrap()), "{shown}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "bench should remove its temporary files");
    let (code, text) = dir.run_failing(&["bench", "/nope"]);
    assert!(code == 1 && text.contains("/nope"), "{text}");
}

#[test]
fn produce_failure_reports_how_many_records_were_sent() {
    let dir = Directory::new();
    let file = dir.path().join("lines");
    std::fs::write(&file, "1\n2\n").unwrap();
    let (code, text) = dir.run_failing(&["produce", "t", file.to_str().unwrap(), "/nope"]);
    assert!(code == 1 && text.contains("/nope") && text.contains("0 records before that were sent"), "{text}");
    let output = dir.run_with(&["produce", "t", "-k", ":"], b"a:1\nb:2\nnone\nc:3\n");
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("line 3") && text.ends_with("; 2 records before that were sent\n"), "{text}");
    assert_eq!(dir.text(&["consume", "t", "--count"], b""), "2\n");
}

#[cfg(unix)]
#[test]
fn sigint_stops_produce_with_a_clean_shutdown() {
    let dir = Directory::new();
    let data = dir.path().join("data");
    dir.text(&["topics", "create", "t"], b"");
    let mut child = Command::new(env!("CARGO_BIN_EXE_thalweg"))
        .args(["-d", data.to_str().unwrap(), "produce", "t"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"1\n2\n").unwrap();
    while dir.text(&["consume", "t"], b"") != "1\n2\n" {
        assert!(child.try_wait().unwrap().is_none(), "the command ended before the signal");
    }
    assert!(Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap().success());
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), &*text), (Some(1), "thalweg: interrupted; 2 records before that were sent\n"));
    drop(stdin); // kept open so that only the signal ends the command
    assert!(dir.text(&["log", "verify"], b"").starts_with("closed cleanly"));
    assert_eq!(dir.text(&["consume", "t"], b""), "1\n2\n");
}

#[test]
fn serve_check_connects_to_the_advertised_address() {
    let check = |advertised: &str| {
        let arguments = ["serve", "--temporary", "--check", "--listen", "127.0.0.1:0", "--advertise", advertised];
        let output = Command::new(env!("CARGO_BIN_EXE_thalweg")).args(arguments).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let (succeeds, text) = check("127.0.0.1:0");
    assert!(succeeds && text.contains("can be reached"), "{text}");
    // The client end of a connection reserves a port on which nothing listens.
    let server = thalweg::testing::server().unwrap();
    let connection = TcpStream::connect(server.bootstrap_servers()).unwrap();
    let (succeeds, text) = check(&connection.local_addr().unwrap().to_string());
    assert!(!succeeds && text.contains("see --advertise"), "{text}");
}

#[test]
fn serve_command_explains_invalid_arguments() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules");
    std::fs::write(&rules, "deny * read topic secret.*\n").unwrap();
    for (arguments, expected) in [
        (&["--json"][..], "{\"reached\":\"127.0.0.1:"),
        (&["-X", "num.partition=3"], "num.partitions"),
        (&["-X", "max.connections="], "max.connections cannot be empty"),
        (&["--client-ca", "ca.pem"], "--certificate"),
        (&["-d", "elsewhere"], "ignores elsewhere"),
        (&["--acl", rules.to_str().unwrap()], "not a regular expression"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
        command.args(["serve", "--temporary", "--check", "--listen", "127.0.0.1:0"]);
        let output = command.args(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected) && !text.contains('\u{1b}'), "{text}");
    }
}
