//! Tests of the table: its patterns, its copy in the manual, and that it describes what the engine writes.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::*;
use crate::admin::{DumpOptions, Severity, dump, verify};
use crate::simulation::{Background, SimulatedDisk};
use crate::sys::{Disk, OpenMode};
use crate::{Broker, BrokerConfig, CleanupPolicy, ProducerConfig, ProducerRecord, TopicConfig};

const TABLE_HEAD: &str =
    "| name | written by | format | content | if lost | in a backup |\n|---|---|---|---|---|---|\n";

fn manual_rows(table: &[EntryKind]) -> String {
    let mut rows = String::new();
    for kind in table {
        let (owner, description) = kind.owner_and_description;
        let description = description.split_whitespace().collect::<Vec<_>>().join(" ");
        let (content, loss) = description.split_once(" If lost: ").unwrap_or_else(|| {
            assert_ne!(kind.usage, Use::Regular, "the table must say what the loss of {} means", kind.name);
            (&description, "thalweg does not need it.")
        });
        let owner = if owner == "other" { "another program".to_owned() } else { format!("`{owner}`") };
        let format = match kind.format {
            Format::Directory => "directory",
            Format::Empty => "empty",
            Format::Opaque => "other",
            Format::Text => "text",
            Format::Checksummed => "text with checksum",
            Format::Batches => "[Kafka's](#record-batches)",
            Format::OffsetIndex | Format::TimeIndex | Format::TxnIndex => "[Kafka's](#indexes)",
            Format::Snapshot => "[Kafka's, extended](#producer-snapshots)",
        };
        let backup = match kind.backup {
            Backup::Copied | Backup::FromCut | Backup::Rewritten => "yes",
            Backup::Incidental | Backup::Omitted => "no",
        };
        writeln!(rows, "| `{}` | {owner} | {format} | {content} | {loss} | {backup} |", kind.name).unwrap();
    }
    rows
}

#[test]
fn manual_has_the_current_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/manual/file_format.md");
    let page = fs::read_to_string(&path).unwrap().replace("\r\n", "\n");
    let mut parts = page.split(TABLE_HEAD);
    let mut renewed = parts.next().unwrap().to_owned();
    for table in [DATA_DIRECTORY, PARTITION, JOURNAL] {
        let (_, after_rows) = parts.next().unwrap().split_once("\n\n").unwrap();
        write!(renewed, "{TABLE_HEAD}{}\n{after_rows}", manual_rows(table)).unwrap();
    }
    if std::env::var_os("THALWEG_RENEW").is_some() {
        return fs::write(path, renewed).unwrap();
    }
    assert!(page == renewed, "file_format.md is outdated: run `THALWEG_RENEW=1 cargo test --lib entries::`");
}

/// Returns a name that matches `pattern`.
fn example(pattern: &str) -> String {
    let values = [
        ("<topic>", "a-1.b"),
        ("<partition>", "10"),
        ("<offset>", "00000000000000000007"),
        ("<extension>", "log"),
        ("<number>", "61"),
        ("<spare>", "5"),
        ("<hex>", "0f"),
        ("<uuid>", "0123456789abcdef0123456789abcdef"),
        ("<any>", ".é"),
    ];
    values.iter().fold(pattern.replace(['[', ']'], ""), |name, (placeholder, value)| name.replace(placeholder, value))
}

#[test]
fn no_row_is_hidden_by_an_earlier_one() {
    for table in [DATA_DIRECTORY, PARTITION, JOURNAL] {
        for kind in table {
            let found = EntryKind::find(table, &example(kind.name));
            assert!(found.is_some_and(|found| std::ptr::eq(found, kind)), "{}", kind.name);
        }
    }
}

#[test]
fn similar_names_are_not_described() {
    for name in ["", "notes.tmp", "t-01", "t-+1", "t-", "-1", "t-2147483648", "thalweg.reserve.6", "t-0.0f-delete"] {
        assert!(EntryKind::find(DATA_DIRECTORY, name).is_none(), "{name}");
    }
    for name in ["7.log", "99999999999999999999.log", "00000000000000000007.log.1.corrupt.x", "notes.swap"] {
        assert!(EntryKind::find(PARTITION, name).is_none(), "{name}");
    }
}

/// Released versions refuse a replica with any other file, so this list is part of the replica's format.
#[test]
fn image_has_only_the_released_files_and_no_path() {
    let names = DATA_DIRECTORY.iter().map(|kind| kind.name).filter(|name| is_image_file(&example(name)));
    assert_eq!(
        names.collect::<Vec<_>>().join(" "),
        "<topic>.topic cleaner-offset-checkpoint meta.properties thalweg.recovered-ends thalweg.recovered-ends.copy \
         wall-clock thalweg.dropped-jobs thalweg.losses thalweg.restores"
    );
    for name in ["../t.topic", "/t.topic", "a\\t.topic", ".topic", "notes.corrupt", INCOMPLETE_BACKUP_MARKER] {
        assert!(!is_image_file(name) && !is_backup_entry(name), "{name}");
    }
}

/// Returns the kind of every entry below `dir`, or the first name that has none.
fn kinds_in(dir: &Path, table: &'static [EntryKind]) -> Result<Vec<&'static EntryKind>, String> {
    let mut kinds = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let kind = EntryKind::find(table, &name).ok_or(&name)?;
        match kind.name {
            PARTITION_DIRECTORY => kinds.extend(kinds_in(&dir.join(name), PARTITION)?),
            JOURNAL_DIRECTORY => kinds.extend(kinds_in(&dir.join(name), JOURNAL)?),
            _ => {}
        }
        kinds.push(kind);
    }
    Ok(kinds)
}

fn use_many_features(broker: &Broker) {
    let compacted = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(1 << 20);
    broker.create_topic("t", 1, compacted).unwrap();
    broker.create_topic("deleted", 1, TopicConfig::new()).unwrap();
    broker.delete_topic("deleted").unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("p")).unwrap();
    producer.init_transactions().unwrap();
    for commits in [true, true, true, false] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", &vec![1; 600_000]).key("k")).unwrap().wait().unwrap();
        if commits { producer.commit_transaction() } else { producer.abort_transaction() }.unwrap();
    }
    broker.compact_now().unwrap();
    let queue = broker.queue("q").unwrap();
    queue.job("later").delay(Duration::from_secs(3600)).push().wait().unwrap();
    queue.pause().unwrap();
}

#[test]
fn table_describes_a_real_directory_and_its_backup() {
    let (dir, replica) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
    let broker = Broker::open_with(&data, BrokerConfig::new().replica_url(replica.path()).metrics_file(true)).unwrap();
    use_many_features(&broker);
    broker.replica().unwrap().flush(Duration::from_secs(120)).unwrap();
    broker.backup(&backup).unwrap();
    let mut kinds = kinds_in(&data, DATA_DIRECTORY).unwrap();
    broker.close().unwrap();
    kinds.extend(kinds_in(&data, DATA_DIRECTORY).unwrap());
    let names = BTreeSet::from_iter(kinds.iter().map(|kind| kind.name));
    assert!(24 <= names.len(), "{names:?}");

    let in_backup = kinds_in(&backup, DATA_DIRECTORY).unwrap();
    for kind in kinds.iter().chain(&in_backup).filter(|kind| kind.backup != Backup::Incidental) {
        let is_in_backup = in_backup.iter().any(|found| found.name == kind.name);
        assert_eq!(is_in_backup, kind.backup != Backup::Omitted, "{}", kind.name);
    }

    fs::write(data.join("t-0/thalweg-new"), "").unwrap();
    assert_eq!(kinds_in(&data, DATA_DIRECTORY).unwrap_err(), "thalweg-new");
}

#[test]
fn simulated_disk_panics_only_at_names_that_are_not_described() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    Background::of(&broker).start_journal();
    use_many_features(&broker);
    for name in ["thalweg.new", "t-0/thalweg-new.tmp", "thalweg.journal/new"] {
        let create = || SimulatedDisk::new().open(&dir.path().join(name), OpenMode::Create).map(drop);
        let panic = std::panic::catch_unwind(create).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains("does not describe"), "{name}");
    }
}

#[test]
fn dump_prints_every_text_file() {
    let dir = tempfile::tempdir().unwrap();
    let is_text = |kind: &&EntryKind| matches!(kind.format, Format::Text | Format::Checksummed);
    for name in DATA_DIRECTORY.iter().chain(PARTITION).filter(is_text).map(|kind| example(kind.name)) {
        let (path, mut out) = (dir.path().join(&name), Vec::new());
        fs::write(&path, "a line\n").unwrap();
        dump(&path, &DumpOptions::new(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), format!("Dumping {name}\na line\n"));
    }
}

#[test]
fn verify_warns_of_damaged_settings() {
    let dir = tempfile::tempdir().unwrap();
    Broker::open_with(dir.path(), BrokerConfig::new().store_max_bytes(Some(1 << 30))).unwrap().close().unwrap();
    assert!(dir.path().join(SETTINGS).exists() && verify(dir.path()).unwrap().findings.is_empty());
    fs::write(dir.path().join(SETTINGS), "\0\0\0").unwrap();
    let found = verify(dir.path()).unwrap();
    assert!(found.worst() == Some(Severity::Warning) && found.findings[0].file.ends_with(SETTINGS), "{found}");
}
