//! `produce` and `queue push` with input as people save it.

use serde_json::Value;

use crate::Directory;
use crate::random::Random;

impl Directory {
    /// Runs a command line whose arguments are separated by spaces, and parses its JSON lines.
    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Vec<Value> {
        let output = self.line(&format!("{line} --json"), b"");
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[track_caller]
    pub(crate) fn line(&self, line: &str, input: &[u8]) -> String {
        self.text(&line.split(' ').collect::<Vec<_>>(), input)
    }

    /// Returns the exit code and the standard error of a command line.
    pub(crate) fn outcome(&self, line: &str, input: &[u8]) -> (i32, String) {
        let output = self.run_with(&line.split(' ').collect::<Vec<_>>(), input);
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn files_from_other_systems_give_the_same_records() {
    let dir = Directory::new();
    let wide: Vec<_> = "\u{feff}a:1\r\nb:2\r\n\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (number, input) in
        [&b"\xef\xbb\xbfa:1\r\nb:2"[..], b"a:1\rb:2\r", b"a:1\nb:2\n\n  \n", &wide].iter().enumerate()
    {
        dir.line(&format!("produce t{number} -k :"), input);
        assert_eq!(dir.line(&format!("consume t{number} --show key"), b""), "a\t1\nb\t2\n", "{}", input.escape_ascii());
    }
    dir.line("produce raw --raw", b"\xef\xbb\xbfa\r\n\n");
    assert_eq!(dir.line("consume raw --format hex", b""), "efbbbf610d\n\n");
    dir.line("produce empty", b"\n");
    assert_eq!(dir.line("consume empty --count", b""), "1\n");
}

#[test]
fn each_property_is_honoured_or_refused() {
    let dir = Directory::new();
    let properties = "--property parse.key=true --property parse.headers=true --property null.marker=NULL";
    dir.line(&format!("produce t {properties}"), b"a:1,b:NULL\tk\tNULL\nNULL\tNULL\tv\n");
    let records = dir.json("consume t");
    assert_eq!((&records[0]["key"], &records[0]["value"]), (&"k".into(), &Value::Null));
    assert_eq!(records[0]["headers"], serde_json::json!([{"key": "a", "value": "1"}, {"key": "b", "value": null}]));
    assert_eq!(
        (&records[1]["key"], &records[1]["value"], &records[1]["headers"]),
        (&Value::Null, &"v".into(), &Value::Null)
    );
    for property in ["ignore.error=true", "key.separator=:", "parse.key=yes", "acks", "headers.separator=;"] {
        assert_eq!(dir.outcome(&format!("produce t --property {property}"), b"a\n").0, 2, "{property}");
    }
    assert_eq!(dir.outcome("consume t --property print.value=false", b"").0, 2);
    assert!(dir.outcome("produce t --timestamp 1797858000", b"a\n").1.contains("@1797858000"));
    assert_eq!(dir.line("consume t --count", b""), "2\n");
}

#[test]
fn sending_stops_at_the_first_line_that_cannot_be_sent() {
    let dir = Directory::new();
    let mut random = Random(1);
    let large: String = (0..3000).map(|_| char::from(b'!' + random.below(90) as u8)).collect();
    for (topic, command) in [("a", "produce a"), ("b", "produce b --compression gzip"), ("c", "queue push c")] {
        dir.line(&format!("topics create {topic} -c max.message.bytes=1k"), b"");
        let (code, text) = dir.outcome(command, format!("1\n2\n3\n{large}\n5\n6\n").as_bytes());
        assert!(code == 1 && text.contains("line 4 ") && text.ends_with("3 records before that were sent\n"), "{text}");
        assert_eq!(dir.line(&format!("consume {topic}"), b""), "1\n2\n3\n");
    }
}

#[test]
fn json_output_is_read_back_exactly() {
    let dir = Directory::new();
    let export = r#"{"partition":0,"timestamp":1000,"key":null,"value":null}
{"partition":1,"timestamp":2000,"key":null,"value_base64":"/wAK","headers":[{"key":"h","value":null},{"key":"h","value_base64":"/g=="}]}
{"partition":1,"timestamp":3000,"key":null,"value":"line\nbreak"}
"#;
    dir.line("produce from --format json --partitions 2", export.as_bytes());
    dir.line("produce from -k : --header trace=7", b"\xff:\n");
    let exported = dir.line("consume from --json", b"");
    assert!(
        exported.contains(r#""value_base64":"/wAK","headers":[{"key":"h","value":null},"#)
            && exported.contains("key_base64")
    );
    dir.line("produce to --format json --partitions 2", exported.as_bytes());
    assert_eq!(dir.line("consume to --json", b""), exported.replace(r#""topic":"from""#, r#""topic":"to""#));

    for line in [
        "[]",
        r#"{"key":"k"}"#,
        r#"{"value":1}"#,
        r#"{"value_base64":"!"}"#,
        r#"{"value":"","tiemstamp":1}"#,
        r#"{"value":"","timestamp":1797858000}"#,
        r#"{"value":"","headers":[{"key":"h","vaule":""}]}"#,
    ] {
        let (code, text) = dir.outcome("produce to --format json", format!("\n{line}\n").as_bytes());
        assert!(code == 1 && text.contains("line 2 "), "{line}: {text}");
    }
}

#[test]
fn creating_a_topic_or_a_queue_is_announced_with_a_similar_name() {
    let dir = Directory::new();
    assert!(dir.outcome("produce orders", b"a\n").1.contains("\ncreated the topic orders\n"));
    assert!(!dir.outcome("produce orders", b"a\n").1.contains("created"));
    assert!(dir.outcome("queue push odrers a", b"").1.starts_with("created the queue odrers; did you mean orders?\n"));
    assert!(dir.outcome("queue push orders a", b"").1.contains("is now a queue"));
    assert_eq!(dir.outcome("produce other missing-file", b"").0, 1);
    assert_eq!(dir.outcome("topics describe other", b"").0, 1);
}

#[test]
fn produce_warns_once_if_retention_will_delete_the_records() {
    let dir = Directory::new();
    let (old, new) = ("{\"value\":\"a\",\"timestamp\":1600000000000}\n", "{\"value\":\"b\"}\n");
    let warnings = |topic: &str, lines: &[&str]| {
        let (code, text) = dir.outcome(&format!("produce {topic} --format json"), lines.concat().as_bytes());
        assert_eq!(code, 0, "{text}");
        text.matches(&format!("topics alter {topic} -c retention.ms=-1")).count()
    };
    assert_eq!([warnings("copy", &[new, old, old]), warnings("copy", &[new])], [1, 0]);
    dir.line("topics alter copy -c retention.ms=-1", b"");
    dir.line("topics create long -c retention.ms=36500d", b"");
    dir.line("topics create stamped -c message.timestamp.type=LogAppendTime", b"");
    assert_eq!(["copy", "long", "stamped"].map(|topic| warnings(topic, &[old])), [0; 3]);
}

#[cfg(unix)]
#[test]
fn named_pipe_is_read_once() {
    let dir = Directory::new();
    let pipe = dir.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    for _ in 0..5 {
        std::thread::scope(|scope| {
            scope.spawn(|| std::fs::write(&pipe, "a\n").unwrap());
            dir.text(&["produce", "t", pipe.to_str().unwrap()], b"");
        });
    }
    assert_eq!(dir.line("consume t --count", b""), "5\n");
}
