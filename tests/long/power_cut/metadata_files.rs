//! Checks of the metadata files that a Kafka broker also reads. After any power cut, each must be complete or absent,
//! because Kafka rejects a directory with a truncated one.

use std::fs;
use std::io;
use std::path::Path;

const META_PROPERTIES: &str = "meta.properties";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

/// Checks the metadata files of a data directory that has not been opened since the power cut.
pub(crate) fn check(dir: &Path) -> Result<(), String> {
    let lacks =
        |text: &str, key: &str| !text.lines().any(|line| line.strip_prefix(key).is_some_and(|id| id.len() == 22));
    if let Some(text) = read(&dir.join(META_PROPERTIES))?
        && (!text.starts_with("version=1\nnode.id=0\n") || lacks(&text, "cluster.id=") || lacks(&text, "directory.id="))
    {
        return Err(format!("{META_PROPERTIES} is truncated: {text:?}"));
    }
    if !dir.join(CLEAN_SHUTDOWN).is_dir() // the guard of a journal
        && let Some(text) = read(&dir.join(CLEAN_SHUTDOWN))?
        && text != "{\"version\":0,\"brokerEpoch\":-1}"
    {
        return Err(format!("{CLEAN_SHUTDOWN} is truncated: {text:?}"));
    }
    for entry in fs::read_dir(dir).map_err(|error| error.to_string())? {
        let name = entry.map_err(|error| error.to_string())?.file_name().into_string().unwrap_or_default();
        if let Some(topic) = name.strip_suffix(".topic") {
            let text = read(&dir.join(&name))?.unwrap_or_default();
            check_topic(dir, topic, &text).map_err(|failure| format!("{name}: {failure}"))?;
        }
    }
    Ok(())
}

/// Returns whether the directory has its `meta.properties`.
pub(crate) fn has_meta_properties(dir: &Path) -> bool {
    dir.join(META_PROPERTIES).exists()
}

/// Checks a topic file and its partitions' metadata files. Partitions of a topic that is being created or deleted are
/// skipped.
fn check_topic(dir: &Path, topic: &str, text: &str) -> Result<(), String> {
    let value = |key: &str| {
        text.lines().find_map(|line| line.strip_prefix(key)).ok_or_else(|| format!("the key {key} is missing"))
    };
    if value("crc32=")?.len() != 8 || !text.ends_with('\n') {
        return Err(format!("the file is truncated: {text:?}"));
    }
    if value("state=").is_ok() {
        return Ok(());
    }
    let (id, count) = (value("topic.id=")?, value("partitions=")?.parse::<i32>().map_err(|error| error.to_string())?);
    // Only check the partitions that the topic file lists as materialized.
    let materialized = text.lines().find_map(|line| line.strip_prefix("made:"));
    let is_materialized = |number: &i32| {
        materialized.is_none_or(|materialized| {
            materialized.split_whitespace().any(|materialized| materialized == number.to_string())
        })
    };
    for number in (0..count).filter(is_materialized) {
        let dir = dir.join(format!("{topic}-{number}"));
        for (name, is_complete) in [
            (
                "partition.metadata",
                (|text, id| text == format!("version: 0\ntopic_id: {id}")) as fn(&str, &str) -> bool,
            ),
            ("leader-epoch-checkpoint", |text, _| validate_epochs(text).is_some()),
        ] {
            let text = read(&dir.join(name))?.ok_or_else(|| format!("{name} of partition {number} is missing"))?;
            if !is_complete(&text, id) {
                return Err(format!("{name} of partition {number} is truncated: {text:?}"));
            }
        }
    }
    Ok(())
}

/// Returns `Some` if `text` is a complete leader epoch file: a version, an entry count, and that many entries.
fn validate_epochs(text: &str) -> Option<()> {
    let entries = text.strip_prefix("0\n")?.strip_suffix('\n')?;
    let mut lines = entries.lines();
    let count: usize = lines.next()?.parse().ok()?;
    let entries: Option<Vec<_>> = lines
        .map(|line| Some((line.split_once(' ')?.0.parse::<i32>().ok()?, line.split_once(' ')?.1.parse::<i64>().ok()?)))
        .collect();
    (entries?.len() == count).then_some(())
}

fn read(path: &Path) -> Result<Option<String>, String> {
    match fs::read(path) {
        Ok(content) => Ok(Some(String::from_utf8_lossy(&content).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}
