//! The agreement of `verify`, the preview of a repair, the repair and an open after a power cut.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use thalweg::admin::verify_live;
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{
    BrokerConfig, CleanupPolicy, Durability, ProducerRecord, RepairOptions, RepairReport, Severity, TopicConfig,
    TopicPartition, Verification, repair, verify,
};

use crate::search_size::search_size;
use crate::support::{Random, consumer, overwrite, producer, send_each, tp, values_by_offset};

const RECORDS: u8 = 36;

fn config() -> BrokerConfig {
    BrokerConfig::new().store_reserve_bytes(0)
}

/// A recorded run with appends, rolls, compaction, deleted records, a commit and topic changes.
struct Run {
    dir: tempfile::TempDir,
    disk: SimulatedDisk,
    first_operation: usize,
}

impl Run {
    fn record(durability: Durability, has_journal: bool) -> Self {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk
            .open_broker(dir.path().join("data"), config().journal_max_bytes(if has_journal { 128 << 10 } else { 0 }))
            .unwrap();
        let topic = TopicConfig::new().durability(durability).index_interval_bytes(100);
        broker.create_topic("t", 1, topic.clone().internal_segment_bytes(12_000)).unwrap();
        let compacted = topic.clone().internal_segment_bytes(4000).cleanup_policy(CleanupPolicy::Compact);
        broker.create_topic("c", 1, compacted).unwrap();
        if has_journal {
            Background::of(&broker).start_journal();
            assert!(dir.path().join("data/thalweg.journal").exists());
        }
        let (first_operation, producer) = (disk.operations(), producer(&broker));
        for number in 0..RECORDS {
            let (key, value) = ([number % 5], vec![b'A' + number; 600 + 7 * usize::from(number)]);
            for name in ["t", "c"] {
                producer.send(ProducerRecord::new(name, &value).key(&key)).unwrap().wait().unwrap();
            }
            match number {
                10 => drop(broker.create_topic("brief", 1, topic.clone()).unwrap()),
                12 => drop(broker.create_partitions("brief", 2).unwrap()),
                14 => consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 3.into())]).unwrap(),
                18 | 28 => _ = broker.compact_now().unwrap(),
                22 => _ = broker.partition(&tp(0)).unwrap().delete_records(19).unwrap(),
                25 => broker.delete_topic("brief").unwrap(),
                _ => {}
            }
        }
        disk.kill_broker(broker);
        Run { dir, disk, first_operation }
    }

    /// Replaces the directory `after` with the result of `cut`.
    fn write(&self, cut: &Cut) -> PathBuf {
        let after = self.dir.path().join("after");
        let _ = fs::remove_dir_all(&after);
        assert!(self.disk.cut(cut).write(self.dir.path().join("data"), &after).unwrap());
        after
    }
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| !path.ends_with(".lock"));
    paths
        .flat_map(|path| if path.is_dir() { contents(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

fn open_and_read(dir: &Path) -> [BTreeMap<i64, String>; 2] {
    let broker = SimulatedDisk::new().open_broker(dir, config()).unwrap();
    let values = ["t", "c"].map(|name| values_by_offset(&broker.partition(&TopicPartition::new(name, 0)).unwrap()));
    broker.close().unwrap();
    values
}

fn needs_repair(found: &Verification) -> bool {
    found.worst() == Some(Severity::Error) || found.has_unreadable_batches
}

/// Runs a repair after its preview, which must change nothing and report the same.
fn preview_and_repair(dir: &Path, options: RepairOptions) -> RepairReport {
    let before = contents(dir);
    verify(dir).unwrap();
    let preview = repair(dir, &options.clone().dry_run(true)).unwrap();
    assert!(contents(dir) == before, "verify or the preview has changed a file");
    let report = repair(dir, &options).unwrap();
    assert_eq!((&preview.lost, &preview.steps, &preview.left), (&report.lost, &report.steps, &report.left));
    report
}

/// Defends D14.
#[test]
fn power_cut_needs_no_repair_according_to_verify_preview_and_repair() {
    let modes = [Durability::Fsync, Durability::Interval, Durability::Os];
    for (durability, has_journal) in modes.into_iter().flat_map(|mode| [(mode, true), (mode, false)]) {
        let run = Run::record(durability, has_journal);
        let survivals = Survival::ALL.iter().flat_map(|other| [Survival::Some, *other]).cycle();
        for (at, survival) in
            (run.first_operation..=run.disk.operations()).rev().step_by(search_size(61, 7)).zip(survivals)
        {
            let cut = Cut { at, survival, seed: at as u64 };
            let (after, case) = (run.write(&cut), format!("{durability:?}, journal {has_journal}, {cut}"));
            let found = verify(&after).unwrap();
            assert!(!needs_repair(&found) && found.unchecked.is_empty(), "{case}: {found}");
            let opened = open_and_read(&after);
            let found = verify(&after).unwrap();
            assert!(!needs_repair(&found), "{case}, after an open: {found}");
            let report = preview_and_repair(&run.write(&cut), RepairOptions::new().drop_damaged(true).cut_damage(true));
            assert!(report.lost.is_empty() && report.left.is_empty(), "{case}: {report}");
            assert!(open_and_read(&after) == opened, "{case}: {report}");
        }
    }
}

#[test]
fn preview_after_a_power_cut_lists_only_offsets_that_were_written() {
    let run = Run::record(Durability::Os, false);
    for seed in 0..search_size(16, 100) {
        let after = run.write(&Cut { at: run.disk.operations(), survival: Survival::Some, seed });
        let found = verify(&after).unwrap();
        assert!(!needs_repair(&found), "{seed}: {found}");
        for options in [RepairOptions::new().truncate_to(tp(0), 20), RepairOptions::new().accept_loss(true)] {
            let preview = repair(&after, &options.drop_damaged(true).dry_run(true)).unwrap();
            assert!(preview.lost.iter().all(|lost| lost.offsets.end <= i64::from(RECORDS)), "{seed}: {preview}");
        }
    }
}

/// A running broker can pause after any operation, for as long as the whole check takes.
#[test]
fn verify_live_reports_nothing_between_any_two_operations() {
    let run = Run::record(Durability::Fsync, true);
    for at in (run.first_operation..=run.disk.operations()).step_by(search_size(7, 1)) {
        let found = verify_live(run.write(&Cut { at, survival: Survival::Everything, seed: 0 })).unwrap();
        assert!(found.findings.is_empty() && found.unchecked.len() == 1, "{at}: {found}");
    }
}

#[test]
fn repair_counts_the_records_that_it_removes_after_a_crash() {
    let run = Run::record(Durability::Fsync, false);
    let cut = Cut { at: run.disk.operations(), survival: Survival::Everything, seed: 0 };
    let [all, _] = open_and_read(&run.write(&cut));
    let drops = || RepairOptions::new().drop_damaged(true);
    // Columns: the damaged segment, the position and the bytes of the damage, and the repair.
    for (segment, pos, bytes, options) in [
        (0, 6000, &[1][..], RepairOptions::new().cut_damage(true)),
        (1, 1024, &[1], drops()),
        (1, 1024, &[0; 512], drops().accept_loss(true)),
        (1, 0, &[], RepairOptions::new().truncate_to(tp(0), 0)),
    ] {
        let after = run.write(&cut);
        let mut logs = contents(&after.join("t-0")).into_keys().filter(|path| path.extension() == Some("log".as_ref()));
        overwrite(&logs.nth(segment).unwrap(), pos, bytes);
        assert_eq!(verify(&after).unwrap().worst() == Some(Severity::Error), bytes == [1]);
        let report = preview_and_repair(&after, options);
        let [left, _] = open_and_read(&after);
        let removed: Vec<_> = all.keys().copied().filter(|offset| !left.contains_key(offset)).collect();
        let [lost] = &report.lost[..] else { panic!("{report}") };
        assert_eq!((lost.count, lost.offsets.clone().collect::<Vec<_>>()), (removed.len() as u64, removed), "{report}");
    }
}

#[test]
fn changed_byte_is_told_from_an_unwritten_sector_whatever_the_records_contain() {
    let mut random = Random(1);
    let noise: Vec<_> = (0..2000).map(|_| random.below(256) as u8).collect();
    for value in [&noise[..], &[0; 2000]] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker(dir.path().join("data"), config()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        send_each(&broker, [value; 3]);
        disk.kill_broker(broker);
        let run = Run { dir, disk, first_operation: 0 };
        // The base offset, the length, the magic byte, a record, a whole sector, and the rest of a sector after a batch.
        for (pos, bytes) in
            [(7, &[9][..]), (9, &[9]), (16, &[9]), (1100, &[9]), (1024, &noise[..512]), (2070, &noise[..490])]
        {
            let after = run.write(&Cut { at: run.disk.operations(), survival: Survival::Everything, seed: 0 });
            overwrite(&after.join("t-0/00000000000000000000.log"), pos, bytes);
            assert_eq!(needs_repair(&verify(&after).unwrap()), bytes.len() == 1, "{pos}");
            let report = preview_and_repair(&after, RepairOptions::new().drop_damaged(true));
            assert_eq!(report.lost.len(), usize::from(bytes.len() == 1), "{pos}: {report}");
        }
    }
}

/// The checksum then shows one wrong byte, as it does for corruption. Only the rest of the sector tells them apart.
#[test]
fn last_byte_of_a_batch_in_an_unwritten_sector_is_no_corruption() {
    let mut random = Random(1);
    let noise: Vec<_> = (0..512).map(|_| 1 + random.below(255) as u8).collect();
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path().join("data"), config()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    send_each(&broker, [&noise[..443]; 3]);
    assert_eq!(broker.partition(&tp(0)).unwrap().size().unwrap(), 3 * 513);
    disk.kill_broker(broker);
    let run = Run { dir, disk, first_operation: 0 };
    for (bytes, is_corrupt) in [(&noise[..1], true), (&noise[..], false)] {
        let after = run.write(&Cut { at: run.disk.operations(), survival: Survival::Everything, seed: 0 });
        overwrite(&after.join("t-0/00000000000000000000.log"), 512, bytes);
        let found = verify(&after).unwrap();
        assert_eq!(needs_repair(&found), is_corrupt, "{found}");
    }
}
