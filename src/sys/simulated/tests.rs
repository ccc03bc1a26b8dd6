//! Tests of the disk model in both directions: synced data always survives, and unsynced data is lost for some seed.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::*;
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint};

const ENOSPC: i32 = 28;
const EIO: i32 = 5;

struct DiskFixture {
    _dir: tempfile::TempDir,
    disk: SimulatedDisk,
    path: PathBuf,
}

/// Creates a simulated disk with one durable, empty directory.
fn fixture() -> DiskFixture {
    let dir = tempfile::tempdir().unwrap();
    let (disk, path) = (SimulatedDisk::new(), dir.path().join("x"));
    disk.create_dir(&path).unwrap();
    disk.sync_dir(dir.path(), SyncPoint::DataDirectory).unwrap();
    DiskFixture { _dir: dir, disk, path }
}

impl DiskFixture {
    fn create(&self, name: &str) -> Arc<dyn DiskFile> {
        self.disk.open(&self.path.join(name), OpenMode::Create).unwrap()
    }

    /// Creates a file whose name and content are both durable.
    fn durable(&self, name: &str, content: &[u8]) -> Arc<dyn DiskFile> {
        let file = self.create(name);
        file.write_at(content, 0).unwrap();
        file.sync(SyncPoint::Commit).unwrap();
        self.sync_dir();
        file
    }

    fn sync_dir(&self) {
        self.disk.sync_dir(&self.path, SyncPoint::SegmentName).unwrap();
    }

    fn cut(&self, survival: Survival, seed: u64) -> SurvivingDir {
        self.cut_at(self.disk.operations(), survival, seed)
    }

    fn cut_at(&self, at: usize, survival: Survival, seed: u64) -> SurvivingDir {
        let mut survived = self.disk.cut(&Cut { at, survival, seed });
        let to = tempfile::tempdir().unwrap();
        let exists = survived.write(&self.path, to.path().join("y")).unwrap();
        SurvivingDir { dir: to, exists }
    }

    /// Returns the distinct contents that file `name` has after many different power cuts.
    fn outcomes(&self, name: &str) -> BTreeSet<Option<Vec<u8>>> {
        let mut outcomes: BTreeSet<_> =
            Survival::ALL.iter().map(|survival| self.cut(*survival, 0).read(name)).collect();
        outcomes.extend((0..60).map(|seed| self.cut(Survival::Some, seed).read(name)));
        outcomes
    }

    /// Returns the distinct directory listings that remain after many different power cuts.
    fn names(&self) -> BTreeSet<Vec<String>> {
        let mut names: BTreeSet<_> = Survival::ALL.iter().map(|survival| self.cut(*survival, 0).names()).collect();
        names.extend((0..60).map(|seed| self.cut(Survival::Some, seed).names()));
        names
    }
}

struct SurvivingDir {
    dir: tempfile::TempDir,
    exists: bool,
}

impl SurvivingDir {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("y").join(name)
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.path(name)).ok()
    }

    fn names(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.path("")) else { return Vec::new() };
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

fn names(list: &[&str]) -> Vec<String> {
    list.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn only_synced_data_is_guaranteed_to_survive_power_cut() {
    let fixture = fixture();
    let file = fixture.durable("f", b"one");
    assert_eq!(fixture.outcomes("f"), [Some(b"one".to_vec())].into());
    file.write_at(b"two", 3).unwrap();
    let outcomes = fixture.outcomes("f");
    for expected in [&b"one"[..], b"onetwo", b"one\0\0\0"] {
        assert!(outcomes.contains(&Some(expected.to_vec())), "{outcomes:?}");
    }
    let synced = fixture.disk.operations();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(fixture.outcomes("f"), [Some(b"onetwo".to_vec())].into());
    assert_eq!(fixture.cut_at(synced, Survival::Nothing, 0).read("f").unwrap(), b"one", "before the sync");
    assert_eq!(fixture.cut_at(synced + 1, Survival::Nothing, 0).read("f").unwrap(), b"onetwo", "after the sync");
}

#[test]
fn file_sync_and_directory_sync_are_independent() {
    let fixture = fixture();
    let file = fixture.create("f");
    file.write_at(b"one", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(fixture.names(), [names(&[]), names(&["f"])].into());
    assert_eq!(fixture.cut(Survival::Entries, 0).read("f").unwrap(), b"one");
    let other = fixture.create("g");
    other.write_at(b"two", 0).unwrap();
    fixture.sync_dir();
    assert_eq!(fixture.names(), [names(&["f", "g"])].into());
    let outcomes = fixture.outcomes("g");
    assert!(outcomes.contains(&Some(Vec::new())) && outcomes.contains(&Some(b"two".to_vec())), "{outcomes:?}");
}

#[test]
fn power_cut_can_lose_any_subset_of_unsynced_sectors() {
    let fixture = fixture();
    let file = fixture.durable("f", &[1; 4 * 512]);
    file.write_at(&[2; 4 * 512], 0).unwrap();
    let outcomes = fixture.outcomes("f");
    let sectors = |content: &Vec<u8>| -> Vec<u8> {
        content
            .chunks(512)
            .map(|sector| if sector.iter().all(|byte| *byte == sector[0]) { sector[0] } else { 9 })
            .collect()
    };
    let seen: BTreeSet<_> = outcomes.iter().flatten().map(sectors).collect();
    assert!(seen.iter().flatten().all(|sector| [1, 2].contains(sector)), "no sector is torn: {seen:?}");
    assert!(seen.contains(&vec![1; 4]) && seen.contains(&vec![2; 4]) && seen.contains(&vec![1, 2, 1, 2]), "{seen:?}");
}

#[test]
fn file_length_and_content_survive_power_cut_independently() {
    let fixture = fixture();
    let file = fixture.durable("f", b"old");
    file.reserve(1000).unwrap();
    file.write_at(b"new", 3).unwrap();
    let lens: BTreeSet<_> = fixture.outcomes("f").iter().flatten().map(Vec::len).collect();
    assert_eq!(lens, [3, 1000].into());
    file.set_len(2).unwrap();
    file.reserve(6).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(fixture.outcomes("f"), [Some(b"ol\0\0\0\0".to_vec())].into(), "truncated bytes must not reappear");
}

#[test]
fn unwritten_sector_can_contain_garbage_after_power_cut() {
    let fixture = fixture();
    let file = fixture.durable("f", b"");
    file.write_at(&[7; 512], 0).unwrap();
    let is_garbage =
        |content: &Vec<u8>| !content.iter().all(|byte| *byte == 0) && !content.iter().all(|byte| *byte == 7);
    let count =
        (0..400).filter(|seed| fixture.cut(Survival::Some, *seed).read("f").is_some_and(|found| is_garbage(&found)));
    let count = count.count();
    assert!((1..60).contains(&count), "{count}");
}

#[test]
fn power_cut_can_undo_unsynced_directory_changes() {
    let fixture = fixture();
    fixture.durable("a", b"a");
    fixture.durable("b", b"b");
    fixture.disk.rename(&fixture.path.join("a"), &fixture.path.join("b")).unwrap();
    assert_eq!(fixture.names(), [names(&["a", "b"]), names(&["b"])].into());
    assert_eq!(fixture.outcomes("b"), [Some(b"a".to_vec()), Some(b"b".to_vec())].into());
    fixture.sync_dir();
    assert_eq!(fixture.outcomes("b"), [Some(b"a".to_vec())].into());
    fixture.disk.remove_file(&fixture.path.join("b")).unwrap();
    assert_eq!(fixture.names(), [names(&["b"]), names(&[])].into());
    fixture.sync_dir();
    assert_eq!(fixture.names(), [names(&[])].into());
}

#[test]
fn renamed_file_has_exactly_one_name_after_power_cut() {
    let fixture = fixture();
    fixture.durable("a", b"a");
    fixture.disk.rename(&fixture.path.join("a"), &fixture.path.join("b")).unwrap();
    fixture.disk.rename(&fixture.path.join("b"), &fixture.path.join("c")).unwrap();
    fixture.create("d");
    let found = fixture.names();
    for name in ["a", "b", "c"] {
        assert!(found.contains(&names(&[name])) || found.contains(&names(&[name, "d"])), "{name}: {found:?}");
    }
    assert!(found.iter().all(|names| names.iter().filter(|name| *name != "d").count() == 1), "{found:?}");
}

#[test]
fn hard_links_share_content_after_power_cut() {
    let fixture = fixture();
    fixture.durable("a", b"a");
    fixture.disk.hard_link(&fixture.path.join("a"), &fixture.path.join("b")).unwrap();
    assert_eq!(fixture.names(), [names(&["a"]), names(&["a", "b"])].into());
    fixture.sync_dir();
    let surviving = fixture.cut(Survival::Nothing, 0);
    fs::write(surviving.path("a"), "other").unwrap();
    assert_eq!(surviving.read("b").unwrap(), b"other");
}

#[test]
fn file_survives_power_cut_only_if_parent_directories_are_synced() {
    let fixture = fixture();
    fixture.disk.create_dir(&fixture.path.join("d/e")).unwrap();
    let file = fixture.disk.open(&fixture.path.join("d/e/f"), OpenMode::Create).unwrap();
    file.write_at(b"x", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    fixture.disk.sync_dir(&fixture.path.join("d/e"), SyncPoint::Backup).unwrap();
    assert!(fixture.outcomes("d/e/f").contains(&None), "neither parent directory is durable yet");
    fixture.sync_dir();
    assert!(fixture.outcomes("d/e/f").contains(&None), "one parent directory is not durable yet");
    fixture.disk.sync_dir(&fixture.path.join("d"), SyncPoint::Backup).unwrap();
    assert_eq!(fixture.outcomes("d/e/f"), [Some(b"x".to_vec())].into());
    drop(file); // Windows cannot rename a directory that contains an open file
    fixture.disk.rename(&fixture.path.join("d"), &fixture.path.join("g")).unwrap();
    fixture.sync_dir();
    assert_eq!(fixture.outcomes("g/e/f"), [Some(b"x".to_vec())].into());
    fixture.disk.remove_dir(&fixture.path.join("g")).unwrap();
    assert_eq!(fixture.names(), [names(&["g"]), names(&[])].into());
    fixture.sync_dir();
    assert_eq!(fixture.names(), [names(&[])].into());
}

#[test]
fn preexisting_files_are_durable_even_if_never_accessed() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("sub")).unwrap();
    fs::write(dir.path().join("sub/f"), "before").unwrap();
    let disk = SimulatedDisk::new();
    disk.create_dir(dir.path()).unwrap();
    let fixture = DiskFixture { path: dir.path().to_owned(), _dir: dir, disk };
    assert_eq!(fixture.outcomes("sub/f"), [Some(b"before".to_vec())].into());
}

#[test]
fn power_cut_can_lose_unsynced_top_level_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, path) = (SimulatedDisk::new(), dir.path().join("x"));
    disk.create_dir(&path).unwrap();
    let fixture = DiskFixture { _dir: dir, disk, path };
    assert!(!fixture.cut(Survival::Nothing, 0).exists);
    assert!(fixture.cut(Survival::Everything, 0).exists);
}

#[test]
fn retrying_failed_sync_does_not_make_data_durable() {
    let fixture = fixture();
    let file = fixture.durable("f", b"old");
    file.write_at(b"new", 0).unwrap();
    fixture.disk.fail(Fault::of(OperationKind::Sync));
    assert_eq!(
        file.sync(SyncPoint::Commit).unwrap_err().raw_os_error(),
        crate::sys::error_from_errno(EIO).raw_os_error()
    );
    file.sync(SyncPoint::Commit).unwrap();
    let path = fixture.path.join("f");
    let later = fixture.disk.open(&path, OpenMode::Write).unwrap();
    later.sync(SyncPoint::RecoveredSegment).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new", "the page cache should have the new data");
    assert!(fixture.outcomes("f").contains(&Some(b"old".to_vec())), "the device may still have the old data");
    later.drop_cache().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"old", "eviction should expose the old data");
    assert_eq!(fixture.outcomes("f"), [Some(b"old".to_vec())].into());
}

#[test]
fn rewriting_one_byte_makes_the_whole_page_dirty() {
    let fixture = fixture();
    let file = fixture.durable("f", &[1; 5000]);
    file.write_at(&[2; 5000], 0).unwrap();
    fixture.disk.fail(Fault::of(OperationKind::Sync));
    file.sync(SyncPoint::Commit).unwrap_err();
    file.write_at(&[3], 0).unwrap();
    file.drop_cache().unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    let content = fixture.cut(Survival::Nothing, 0).read("f").unwrap();
    assert_eq!((content[0], content[1], content[4095], content[4096]), (3, 2, 2, 1));
    assert_eq!(fs::read(fixture.path.join("f")).unwrap(), content);
}

#[test]
fn page_cache_eviction_can_be_made_ineffective() {
    for pinned in [false, true] {
        let fixture = fixture();
        let file = fixture.durable("f", b"old");
        file.write_at(b"new", 0).unwrap();
        fixture.disk.fail(Fault::of(OperationKind::Sync));
        file.sync(SyncPoint::Commit).unwrap_err();
        if pinned {
            fixture.disk.set_cache_is_pinned(true);
            file.as_file();
        } else {
            fixture.disk.switch_off_drop_cache();
        }
        file.drop_cache().unwrap();
        assert_eq!(fs::read(fixture.path.join("f")).unwrap(), b"new");
        if pinned {
            fixture.disk.restart();
            file.drop_cache().unwrap();
            assert_eq!(fs::read(fixture.path.join("f")).unwrap(), b"old");
        }
    }
}

#[test]
fn writeback_error_is_reported_once_per_open_descriptor() {
    let fixture = fixture();
    let path = fixture.path.join("f");
    let [one, two] = [fixture.durable("f", b"old"), fixture.disk.open(&path, OpenMode::Write).unwrap()];
    one.write_at(b"new", 0).unwrap();
    fixture.disk.fail_writeback(&path).unwrap();
    let unaware = fixture.disk.open(&path, OpenMode::Write).unwrap();
    assert!(unaware.sync(SyncPoint::Commit).is_err(), "the error has not been reported yet");
    let late = fixture.disk.open(&path, OpenMode::Write).unwrap();
    assert!(late.sync(SyncPoint::Commit).is_ok(), "the error was already reported");
    for file in [one, two] {
        assert!(file.sync(SyncPoint::Commit).is_err());
        assert!(file.sync(SyncPoint::Commit).is_ok(), "once");
    }
    assert!(fixture.outcomes("f").contains(&Some(b"old".to_vec())));
}

#[test]
fn disabled_sync_reports_success_without_making_data_durable() {
    let fixture = fixture();
    fixture.disk.switch_off(SyncPoint::Commit);
    let file = fixture.create("f");
    fixture.sync_dir();
    file.write_at(b"one", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert!(fixture.outcomes("f").contains(&Some(Vec::new())));
    file.sync(SyncPoint::SealedSegment).unwrap();
    assert_eq!(fixture.outcomes("f"), [Some(b"one".to_vec())].into());
    assert_eq!(
        [SyncPoint::Commit, SyncPoint::SealedSegment, SyncPoint::Repair].map(|point| fixture.disk.count(point)),
        [1, 1, 0]
    );
}

#[test]
fn injected_faults_fail_the_selected_operations() {
    let fixture = fixture();
    let file = fixture.create("f");
    fixture.disk.fail(Fault::of(OperationKind::Write).after(1).errno(ENOSPC).written(2));
    file.write_at(b"abc", 0).unwrap();
    assert_eq!(
        file.write_at(b"def", 3).unwrap_err().raw_os_error(),
        crate::sys::error_from_errno(ENOSPC).raw_os_error()
    );
    assert_eq!(fs::read(fixture.path.join("f")).unwrap(), b"abcde", "the write should be partial");
    file.write_at(b"def", 3).unwrap();
    fixture.disk.fail(Fault::any().for_ever());
    assert!(file.set_len(1).is_err() && fixture.disk.create_dir(&fixture.path.join("d")).is_err());
    assert!(fixture.disk.remove_file(&fixture.path.join("f")).is_err());
    assert!(file.len().is_ok(), "reads should not fail");
    fixture.disk.heal();
    file.set_len(1).unwrap();
}

#[test]
fn capacity_limit_is_shared_by_all_files() {
    let fixture = fixture();
    fixture.disk.set_capacity(Some(1200));
    let (one, two) = (fixture.create("one"), fixture.create("two"));
    one.write_at(&[1; 600], 0).unwrap();
    assert_eq!(two.reserve(601).unwrap_err().raw_os_error(), crate::sys::error_from_errno(ENOSPC).raw_os_error());
    two.set_len(0).unwrap();
    assert_eq!(
        two.write_at(&[1; 601], 0).unwrap_err().raw_os_error(),
        crate::sys::error_from_errno(ENOSPC).raw_os_error()
    );
    assert_eq!(two.len().unwrap(), 512, "the write should fill the sectors that fit");
    one.write_at(&[2; 600], 0).unwrap();
    drop(one);
    fixture.disk.remove_file(&fixture.path.join("one")).unwrap();
    two.write_at(&[1; 1200], 0).unwrap();
}

#[test]
fn power_cut_is_deterministic_per_seed() {
    let fixture = fixture();
    for name in ["a", "b", "c"] {
        fixture.create(name).write_at(&[1; 3000], 0).unwrap();
    }
    let content =
        |surviving: &SurvivingDir| surviving.names().iter().map(|name| surviving.read(name)).collect::<Vec<_>>();
    let cuts: Vec<_> = (0..20).map(|seed| content(&fixture.cut(Survival::Some, seed))).collect();
    let again: Vec<_> = (0..20).map(|seed| content(&fixture.cut(Survival::Some, seed))).collect();
    assert_eq!(cuts, again);
    assert!(cuts.iter().collect::<BTreeSet<_>>().len() > 10, "different seeds should give different results");
}

#[test]
fn simulated_clock_advances_by_the_requested_duration() {
    use crate::clock::Clock;
    use std::time::Duration;

    let clock = SimulatedDisk::new().clock().clone();
    let (now, instant) = (clock.now(), clock.instant());
    assert_eq!(clock.now(), now);
    clock.advance(Duration::from_secs(5));
    assert_eq!(clock.now(), now + 5000);
    let later = clock.instant();
    assert!(later > instant + Duration::from_secs(5) && later < clock.instant());
}

#[test]
fn paths_with_dot_components_are_normalized() {
    let fixture = fixture();
    fixture.durable("f", b"x");
    let odd = fixture.path.join("../x/./g");
    fixture.disk.open(&odd, OpenMode::Create).unwrap();
    fixture.sync_dir();
    assert_eq!(fixture.names(), [names(&["f", "g"])].into());
}

#[test]
fn old_name_returns_unless_the_file_was_truncated_after_its_deletion() {
    let fixture = fixture();
    let file = fixture.durable("a.log", b"records");
    fixture.disk.remove_file(&fixture.path.join("a.log")).unwrap();
    fixture.sync_dir();
    let returns = || (0..20).any(|seed| fixture.cut(Survival::OldNames, seed).read("a.log").is_some());
    assert!(returns());
    file.set_len(3).unwrap();
    assert!(!returns());
}
