//! `thalweg verify` beside a running application.

use std::fs;

use serde_json::Value;
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use crate::Directory;

/// Returns the exit code, the text of the findings, and the totals.
fn verify(dir: &Directory) -> (i32, String, Value) {
    let output = dir.run_with(&["verify", "--json"], b"");
    let text = String::from_utf8(output.stdout).unwrap();
    let totals = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    (output.status.code().unwrap(), text, totals)
}

#[test]
fn verify_says_whether_it_has_checked_everything() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"a\nb\n");
    assert_eq!(verify(&dir).2["complete"], true);
    for has_socket in [true, false] {
        let _broker =
            Broker::open_with(dir.path().join("data"), BrokerConfig::new().local_socket_enable(has_socket)).unwrap();
        let (code, text, totals) = verify(&dir);
        assert!(code == 0 && totals["live"] == true && totals["complete"] == false && totals["records"] == 2, "{text}");
        assert_eq!(text.contains("did not answer"), !has_socket, "{text}");
    }
}

#[test]
fn verify_reports_a_partition_that_is_offline_although_its_files_are_back() {
    let dir = Directory::new();
    dir.text(&["produce", "t"], b"a\n");
    let (partition, aside) = (dir.path().join("data/t-0"), dir.path().join("aside"));
    fs::rename(&partition, &aside).unwrap();
    let _broker = Broker::open(dir.path().join("data")).unwrap();
    fs::rename(&aside, &partition).unwrap();
    let (code, text, _) = verify(&dir);
    assert!(code == 3 && text.contains("offline") && text.contains("t-0"), "{text}");
}

#[test]
fn verify_reports_missing_records_that_only_the_application_knows_of() {
    let dir = Directory::new();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
    let segment = dir.path().join("data/t-0/00000000000000000000.log");
    fs::remove_file(&segment).unwrap();
    fs::write(&segment, "").unwrap();
    let (code, text, _) = verify(&dir);
    assert!(code == 3 && text.contains("the files end at offset 0"), "{text}");
}
