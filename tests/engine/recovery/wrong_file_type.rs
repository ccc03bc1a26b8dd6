//! Directories where the broker expects files.

use std::fs;

use thalweg::{OnCorruption, Severity, verify};

use super::corrupt_segments::store;
use crate::recovery::open::segments;
use crate::support::open;

#[test]
fn directory_in_place_of_metadata_file_is_reported() {
    for name in [".kafka_cleanshutdown", "meta.properties", "t.topic", "t-0/thalweg-checkpoint"] {
        let store = store(OnCorruption::Fail);
        let path = store.dir.path().join(name);
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(verify(store.dir.path()).unwrap().worst(), Some(Severity::Error), "{name}");
        match open(store.dir.path()) {
            Ok(broker) => broker.recovery().failed.iter().for_each(|error| assert!(error.file().is_some(), "{error}")),
            Err(error) => assert_eq!(error.file(), Some(path.as_path()), "{error}"),
        }
    }
}

#[test]
fn verify_reports_directory_in_place_of_segment_file() {
    let store = store(OnCorruption::Fail);
    let last = segments(&store).pop().unwrap();
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    fs::remove_file(&last).unwrap();
    fs::create_dir(&last).unwrap();
    let found = verify(store.dir.path()).unwrap();
    assert!(found.findings.iter().any(|found| found.file == last && found.severity == Severity::Error), "{found}");
}
