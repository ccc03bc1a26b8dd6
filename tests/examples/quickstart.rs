//! The `quickstart` example, run as a process with valid and invalid input. The resulting log is compared with the
//! input, byte by byte.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use thalweg::{Broker, FetchOptions, TopicConfig, TopicPartition};

use crate::example;

const TOPIC: &str = "quickstart";
const BUNDLED: &[u8] = include_bytes!("../../examples/quickstart/quickstart.log");

#[test]
fn second_run_does_not_consume_records_of_first_run_again() {
    let workspace = Workspace::new();
    let first = workspace.run_ok::<&str>(&[]);
    assert!(first.contains("new directory"), "{first}");
    assert!(first.contains("topic      quickstart, 4 partitions, created"), "{first}");
    assert_eq!(Summary::of(&first), Summary::complete(BUNDLED, 200));

    let second = workspace.run_ok::<&str>(&[]);
    assert!(second.contains("after a clean close"), "{second}");
    assert!(second.contains("already existed\n"), "{second}");
    assert_eq!(Summary::of(&second), Summary::complete(BUNDLED, 400));
    workspace.assert_log_is(&[BUNDLED, BUNDLED]);
    assert!(workspace.log(TOPIC).iter().all(|partition| !partition.is_empty()), "the sample leaves a partition empty");
}

#[test]
fn each_group_consumes_every_record_once() {
    let workspace = Workspace::new();
    workspace.run_ok::<&str>(&[]);
    let other = Summary::of(&workspace.run_ok(&["--group", "other"]));
    assert_eq!((other.sent.0, other.consumed.0), (200, 400));
    let first = Summary::of(&workspace.run_ok(&["--group=quickstart"]));
    assert_eq!((first.sent.0, first.consumed.0), (200, 400));
}

#[test]
fn input_lines_are_treated_as_raw_bytes() {
    let every_byte: Vec<u8> = (0..=255).cycle().take(3 * 256).collect();
    let inputs: [(&[u8], usize); 10] = [
        (b"", 0),
        (b"\n", 1),
        (b"one", 1),
        (b"one\n", 1),
        (b"a b\nc d", 2),
        (b"a b\r\nc d\r\n", 2),
        (b"a\n\n\nb\n\n", 5),
        (b" leading white space\n\tand a tab\n", 2),
        (b"\xff\xfe not UTF-8\n\xc3\x28\n\0\0\n", 3),
        (&every_byte, 4),
    ];
    for (input, count) in inputs {
        let workspace = Workspace::new();
        let file = workspace.file(input);
        for round in 1..=2 {
            let summary = Summary::of(&workspace.run_ok(&[&file]));
            assert_eq!(summary, Summary::complete(input, round * count as u64), "{}", input.escape_ascii());
        }
        workspace.assert_log_is(&[input, input]);
    }
}

#[test]
fn empty_input_still_consumes_backlog() {
    let workspace = Workspace::new();
    let empty = workspace.file(b"");
    assert_eq!(Summary::of(&workspace.run_ok(&[&empty])), Summary::complete(b"", 0));
    workspace.broker().close().unwrap(); // the result is a valid data directory
    let bundled = workspace.file(BUNDLED);
    workspace.run_ok(&[OsStr::new("--group"), OsStr::new("other"), bundled.as_os_str()]);
    let empty = workspace.file(b"");
    let summary = Summary::of(&workspace.run_ok(&[&empty]));
    assert_eq!((summary.sent.0, summary.consumed.0), (0, 200));
}

#[test]
fn unreadable_input_file_creates_no_directory() {
    let workspace = Workspace::new();
    let missing = workspace.outside("missing.log");
    assert_fails_with(&workspace.run(&[&missing]), 1, &["cannot read", "missing.log", "(os error 2)"]);
    let directory = workspace.outside("");
    let reason = if cfg!(windows) { "(os error " } else { "directory" };
    assert_fails_with(&workspace.run(&[&directory]), 1, &["cannot read", reason]);
    assert!(!workspace.dir().exists());
}

#[test]
fn oversized_line_is_reported_and_other_lines_are_stored() {
    let workspace = Workspace::new();
    workspace.run_ok::<&str>(&[]);
    let mut input = b"small one\nsmall two\n".to_vec();
    input.resize(input.len() + (2 << 20), b'x');
    input.extend_from_slice(b"\nsmall three\n");
    let file = workspace.file(&input);
    assert_fails_with(&workspace.run(&[&file]), 1, &["line 3:", "limit", "3 of 4 lines are in the log"]);
    workspace.assert_log_is(&[BUNDLED, b"small one\nsmall two\nsmall three\n"]);

    let empty = workspace.file(b"");
    assert_eq!(Summary::of(&workspace.run_ok(&[&empty])).consumed.0, 3);
}

#[test]
fn locked_directory_error_names_process() {
    let workspace = Workspace::new();
    workspace.run_ok::<&str>(&[]);
    let broker = workspace.broker();
    let pid = format!("process {}", std::process::id());
    assert_fails_with(&workspace.run::<&str>(&[]), 1, &["already open", &pid]);
    broker.close().unwrap();
    workspace.assert_log_is(&[BUNDLED]);
    workspace.run_ok::<&str>(&[]);
}

#[test]
fn directory_with_unrelated_files_is_rejected_and_left_unchanged() {
    let workspace = Workspace::new();
    fs::create_dir_all(workspace.dir().join("photos")).unwrap();
    fs::write(workspace.dir().join("notes.txt"), "mine").unwrap();
    let message = workspace.run::<&str>(&[]);
    assert_fails_with(&message, 1, &["not a thalweg data directory", "notes.txt"]);
    let mut names: Vec<_> = fs::read_dir(workspace.dir()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["notes.txt", "photos"]);
    assert_eq!(fs::read(workspace.dir().join("notes.txt")).unwrap(), b"mine");
}

#[test]
fn dir_flag_rejects_empty_path_and_regular_file() {
    let workspace = Workspace::new();
    assert_fails_with(&quickstart(&["--dir", ""]), 1, &["path", "empty"]);
    let file = workspace.file(b"mine");
    let below = file.join("data");
    for dir in [file.as_os_str(), below.as_os_str()] {
        let output = quickstart(&[OsStr::new("--dir"), dir]);
        assert_fails_with(&output, 1, &[&file.display().to_string()]);
    }
    assert_eq!(fs::read(&file).unwrap(), b"mine");
}

#[test]
fn existing_directory_and_topic_are_reused() {
    let workspace = Workspace::new();
    let broker = workspace.broker();
    broker.create_topic("lines", 2, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    let stdout = workspace.run_ok(&["--topic", "lines"]);
    assert!(stdout.contains("lines, 2 partitions, already existed\n"), "{stdout}");
    assert_eq!(workspace.log("lines").iter().map(Vec::len).sum::<usize>(), 200);
}

#[test]
#[cfg(unix)]
fn unwritable_directory_reports_permission_error() {
    use std::os::unix::fs::PermissionsExt;
    let workspace = Workspace::new();
    fs::create_dir(workspace.dir()).unwrap();
    fs::set_permissions(workspace.dir(), fs::Permissions::from_mode(0o555)).unwrap();
    if fs::write(workspace.dir().join("probe"), "").is_ok() {
        eprintln!("skip: this user may write to a directory of mode 555");
        return;
    }
    assert_fails_with(&workspace.run::<&str>(&[]), 1, &["Permission denied", &workspace.dir().display().to_string()]);
    let below = workspace.dir().join("data");
    let output = quickstart(&[OsStr::new("--dir"), below.as_os_str()]);
    assert_fails_with(&output, 1, &["Permission denied", &below.display().to_string()]);
    fs::set_permissions(workspace.dir(), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn invalid_topic_names_are_rejected() {
    let workspace = Workspace::new();
    workspace.run_ok::<&str>(&[]);
    let long = "x".repeat(250);
    for name in ["", ".", "..", "two words", "sl/ash", "\u{fc}mlaut", &long] {
        assert_fails_with(&workspace.run(&["--topic", name]), 1, &["invalid topic name"]);
    }
    assert_fails_with(&workspace.run(&["--topic", "__consumer_offsets"]), 1, &["__consumer_offsets"]);
    workspace.assert_log_is(&[BUNDLED]);
}

#[test]
fn partitions_flag_is_validated_and_never_changes_existing_topic() {
    let workspace = Workspace::new();
    for invalid in ["0", "-1", "10001", "2147483647"] {
        assert_fails_with(&workspace.run(&["--partitions", invalid]), 1, &[invalid, "partition count"]);
    }
    for not_a_number in ["", "four", "4.0", "2147483648"] {
        assert_fails_with(&workspace.run(&["--partitions", not_a_number]), 2, &["--partitions", not_a_number]);
    }
    assert!(workspace.run_ok(&["--partitions", "1"]).contains(", 1 partition, created"));
    let kept = workspace.run_ok(&["--partitions", "7"]);
    assert!(kept.contains(", 1 partition, already existed; not changed to 7"), "{kept}");
    assert_fails_with(&workspace.run(&["--partitions", "0"]), 1, &["invalid partition count 0"]);
    workspace.assert_log_is(&[BUNDLED, BUNDLED]);
}

#[test]
fn empty_group_id_is_rejected() {
    let workspace = Workspace::new();
    assert_fails_with(&workspace.run(&["--group", ""]), 1, &["group"]);
}

#[test]
fn help_and_usage_errors_are_printed() {
    let workspace = Workspace::new();
    let help = workspace.run_ok(&["--help"]);
    assert!(help.starts_with("usage: quickstart [--dir DIR] [--topic NAME] [--partitions N] [--group G] [FILE]\n"));
    assert_eq!(help, workspace.run_ok(&["-h"]));
    for (arguments, message) in [
        (&["--frobnicate"] as &[&str], "unknown option --frobnicate"),
        (&["--frobnicate=1"], "unknown option --frobnicate=1"),
        (&["-v"], "unknown option -v"),
        (&["--topic"], "--topic needs a value"),
        (&["one", "two"], "two is a second one"),
    ] {
        assert_fails_with(&workspace.run(arguments), 2, &[message]);
    }
    assert!(!workspace.dir().exists());
    assert_fails_with(&workspace.run(&["--", "--frobnicate"]), 1, &["cannot read --frobnicate"]);
}

#[test]
fn real_log_files_round_trip() {
    let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/data/loghub");
    let folder = std::env::var_os("THALWEG_LOGHUB").map_or(default, PathBuf::from);
    let Ok(entries) = fs::read_dir(&folder) else {
        eprintln!("skip: no folder {}; THALWEG_LOGHUB names one with *.log files", folder.display());
        return;
    };
    let files = entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension() == Some(OsStr::new("log")));
    for file in files {
        let input = fs::read(&file).unwrap();
        let workspace = Workspace::new();
        for round in 1..=2 {
            let summary = Summary::of(&workspace.run_ok(&[&file]));
            let expected = Summary::complete(&input, round * lines(&input).len() as u64);
            assert_eq!(summary, expected, "{}", file.display());
        }
        workspace.assert_log_is(&[&input, &input]);
    }
}

/// A temporary directory for one data directory and input files.
struct Workspace(TempDir);

impl Workspace {
    fn new() -> Self {
        Workspace(tempfile::tempdir().unwrap())
    }

    /// Returns the path of the data directory, which the first run creates.
    fn dir(&self) -> PathBuf {
        self.outside("data")
    }

    fn outside(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn file(&self, content: &[u8]) -> PathBuf {
        let file = self.outside("input.log");
        fs::write(&file, content).unwrap();
        file
    }

    fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Output {
        let dir = self.dir();
        let own = [OsStr::new("--dir"), dir.as_os_str()];
        quickstart(&own.into_iter().chain(arguments.iter().map(AsRef::as_ref)).collect::<Vec<_>>())
    }

    /// Runs the example, asserts that it succeeds, and returns its standard output.
    fn run_ok<S: AsRef<OsStr>>(&self, arguments: &[S]) -> String {
        let output = self.run(arguments);
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
        assert_eq!(stderr, "", "stderr should be empty when it is not a terminal");
        stdout
    }

    fn broker(&self) -> Broker {
        Broker::open(self.dir()).unwrap()
    }

    /// Returns the keys and values of each partition of `topic`, in log order.
    fn log(&self, topic: &str) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
        let broker = self.broker();
        let count = broker.topic(topic).unwrap().partitions();
        let partitions = (0..count).map(|number| read(&broker, &TopicPartition::new(topic, number))).collect();
        broker.close().unwrap();
        partitions
    }

    /// Asserts that the log contains exactly the lines of `inputs`, with the right keys, and in input order within each
    /// partition.
    fn assert_log_is(&self, inputs: &[&[u8]]) {
        let log = self.log(TOPIC);
        let mut partition_of = BTreeMap::new();
        for (number, partition) in log.iter().enumerate() {
            for (key, _) in partition {
                assert_eq!(*partition_of.entry(key).or_insert(number), number, "a key is in two partitions");
            }
        }
        let mut next = vec![0; log.len()];
        for line in inputs.iter().flat_map(|input| lines(input)) {
            let key = key(line);
            let number = *partition_of.get(&key).unwrap_or_else(|| panic!("{} is lost", line.escape_ascii()));
            assert_eq!(log[number].get(next[number]), Some(&(key, line.to_vec())), "{number} {}", next[number]);
            next[number] += 1;
        }
        assert_eq!(next, log.iter().map(Vec::len).collect::<Vec<_>>());
    }
}

fn read(broker: &Broker, name: &TopicPartition) -> Vec<(Vec<u8>, Vec<u8>)> {
    let partition = broker.partition(name).unwrap();
    let mut found = Vec::new();
    let mut offset = partition.log_start().unwrap();
    assert_eq!(offset, 0);
    while offset < partition.high_watermark().unwrap() {
        let records = partition.fetch(offset, &FetchOptions::new().max_bytes(16 << 10)).unwrap().decode(true).unwrap();
        for record in &records {
            assert_eq!(record.offset(), found.len() as i64, "offsets should be contiguous");
            found.push((record.key().unwrap().to_vec(), record.value().unwrap().to_vec()));
        }
        offset = records.next_offset();
    }
    found
}

/// Splits `input` into lines, independently of the example's implementation.
fn lines(input: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<_> = input.split(|byte| *byte == b'\n').collect();
    if lines.last().is_some_and(|last| last.is_empty()) {
        lines.pop();
    }
    lines
}

fn key(line: &[u8]) -> Vec<u8> {
    line.iter().copied().take_while(|byte| !b" \t\n\x0c\r".contains(byte)).collect()
}

/// The counts that the example prints.
#[derive(Debug, PartialEq)]
struct Summary {
    /// Records and bytes.
    sent: (u64, u64),
    /// Records and bytes.
    consumed: (u64, u64),
    /// Sum of the partitions' ends.
    end: u64,
    /// Sum of the partitions' lags.
    lag: u64,
}

impl Summary {
    /// Returns the summary of a run that sent and consumed all of `input`, with `end` records in the log and no lag.
    fn complete(input: &[u8], end: u64) -> Self {
        let lines = lines(input);
        let counts = (lines.len() as u64, lines.iter().map(|line| line.len() as u64).sum());
        Summary { sent: counts, consumed: counts, end, lag: 0 }
    }

    fn of(stdout: &str) -> Self {
        let number = |field: &str| field.replace(',', "").parse::<u64>().unwrap_or_else(|_| panic!("{stdout}"));
        let row = |name: &str| {
            let line = stdout.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{stdout}"));
            let fields: Vec<_> = line.split_whitespace().collect();
            assert_eq!(fields.len(), 5, "{line}");
            (number(fields[1]), number(fields[2]))
        };
        let table = stdout.lines().skip_while(|line| !line.starts_with("partition")).skip(1);
        let (mut end, mut lag) = (0, 0);
        for (at, line) in table.enumerate() {
            let [partition, start, partition_end, _, partition_lag] =
                <[&str; 5]>::try_from(line.split_whitespace().collect::<Vec<_>>()).unwrap();
            assert_eq!((number(partition), number(start)), (at as u64, 0), "{line}");
            end += number(partition_end);
            lag += number(partition_lag);
        }
        Summary { sent: row("sent"), consumed: row("consumed"), end, lag }
    }
}

/// Asserts the exit status, and that standard error is one line that contains all of `parts`.
#[track_caller]
fn assert_fails_with(output: &Output, status: i32, parts: &[&str]) {
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{stderr}");
    assert!(stderr.starts_with("quickstart: ") && stderr.lines().count() == 1, "{stderr}");
    for part in parts {
        assert!(stderr.contains(part), "no {part:?} in: {stderr}");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn quickstart<S: AsRef<OsStr>>(arguments: &[S]) -> Output {
    Command::new(example("quickstart")).args(arguments).output().unwrap()
}
