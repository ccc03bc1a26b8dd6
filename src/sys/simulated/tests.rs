//! Tests of the disk model in both directions: synced data always survives, and unsynced data is lost for some seed.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::*;
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint};

const ENOSPC: i32 = 28;
const EIO: i32 = 5;

struct Place {
    _dir: tempfile::TempDir,
    disk: SimulatedDisk,
    path: PathBuf,
}

/// Creates a simulated disk with one durable, empty directory.
fn place() -> Place {
    let dir = tempfile::tempdir().unwrap();
    let (disk, path) = (SimulatedDisk::new(), dir.path().join("x"));
    disk.create_dir(&path).unwrap();
    disk.sync_dir(dir.path(), SyncPoint::DataDirectory).unwrap();
    Place { _dir: dir, disk, path }
}

impl Place {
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

    fn cut(&self, survival: Survival, seed: u64) -> Left {
        self.cut_at(self.disk.operations(), survival, seed)
    }

    fn cut_at(&self, at: usize, survival: Survival, seed: u64) -> Left {
        let mut survived = self.disk.cut(&Cut { at, survival, seed });
        let to = tempfile::tempdir().unwrap();
        let is_there = survived.write(&self.path, to.path().join("y")).unwrap();
        Left { dir: to, is_there }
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

struct Left {
    dir: tempfile::TempDir,
    is_there: bool,
}

impl Left {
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
fn synced_data_survives_and_unsynced_data_may_be_lost() {
    let place = place();
    let file = place.durable("f", b"one");
    assert_eq!(place.outcomes("f"), [Some(b"one".to_vec())].into());
    file.write_at(b"two", 3).unwrap();
    let outcomes = place.outcomes("f");
    for expected in [&b"one"[..], b"onetwo", b"one\0\0\0"] {
        assert!(outcomes.contains(&Some(expected.to_vec())), "{outcomes:?}");
    }
    let synced = place.disk.operations();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(place.outcomes("f"), [Some(b"onetwo".to_vec())].into());
    assert_eq!(place.cut_at(synced, Survival::Nothing, 0).read("f").unwrap(), b"one", "before the sync");
    assert_eq!(place.cut_at(synced + 1, Survival::Nothing, 0).read("f").unwrap(), b"onetwo", "after the sync");
}

#[test]
fn file_sync_and_directory_sync_are_independent() {
    let place = place();
    let file = place.create("f");
    file.write_at(b"one", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(place.names(), [names(&[]), names(&["f"])].into());
    assert_eq!(place.cut(Survival::Entries, 0).read("f").unwrap(), b"one");
    let other = place.create("g");
    other.write_at(b"two", 0).unwrap();
    place.sync_dir();
    assert_eq!(place.names(), [names(&["f", "g"])].into());
    let outcomes = place.outcomes("g");
    assert!(outcomes.contains(&Some(Vec::new())) && outcomes.contains(&Some(b"two".to_vec())), "{outcomes:?}");
}

#[test]
fn sectors_survive_independently() {
    let place = place();
    let file = place.durable("f", &[1; 4 * 512]);
    file.write_at(&[2; 4 * 512], 0).unwrap();
    let outcomes = place.outcomes("f");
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
fn length_and_content_survive_independently() {
    let place = place();
    let file = place.durable("f", b"old");
    file.reserve(1000).unwrap();
    file.write_at(b"new", 3).unwrap();
    let lens: BTreeSet<_> = place.outcomes("f").iter().flatten().map(Vec::len).collect();
    assert_eq!(lens, [3, 1000].into());
    file.set_len(2).unwrap();
    file.reserve(6).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert_eq!(place.outcomes("f"), [Some(b"ol\0\0\0\0".to_vec())].into(), "truncated bytes must not reappear");
}

#[test]
fn unwritten_sector_occasionally_contains_garbage() {
    let place = place();
    let file = place.durable("f", b"");
    file.write_at(&[7; 512], 0).unwrap();
    let is_garbage =
        |content: &Vec<u8>| !content.iter().all(|byte| *byte == 0) && !content.iter().all(|byte| *byte == 7);
    let count =
        (0..400).filter(|seed| place.cut(Survival::Some, *seed).read("f").is_some_and(|found| is_garbage(&found)));
    let count = count.count();
    assert!((1..60).contains(&count), "{count}");
}

#[test]
fn unsynced_rename_and_removal_can_be_undone() {
    let place = place();
    place.durable("a", b"a");
    place.durable("b", b"b");
    place.disk.rename(&place.path.join("a"), &place.path.join("b")).unwrap();
    assert_eq!(place.names(), [names(&["a", "b"]), names(&["b"])].into());
    assert_eq!(place.outcomes("b"), [Some(b"a".to_vec()), Some(b"b".to_vec())].into());
    place.sync_dir();
    assert_eq!(place.outcomes("b"), [Some(b"a".to_vec())].into());
    place.disk.remove_file(&place.path.join("b")).unwrap();
    assert_eq!(place.names(), [names(&["b"]), names(&[])].into());
    place.sync_dir();
    assert_eq!(place.names(), [names(&[])].into());
}

#[test]
fn unsynced_rename_chain_leaves_exactly_one_name() {
    let place = place();
    place.durable("a", b"a");
    place.disk.rename(&place.path.join("a"), &place.path.join("b")).unwrap();
    place.disk.rename(&place.path.join("b"), &place.path.join("c")).unwrap();
    place.create("d");
    let found = place.names();
    for name in ["a", "b", "c"] {
        assert!(found.contains(&names(&[name])) || found.contains(&names(&[name, "d"])), "{name}: {found:?}");
    }
    assert!(found.iter().all(|names| names.iter().filter(|name| *name != "d").count() == 1), "{found:?}");
}

#[test]
fn hard_links_share_content_after_power_cut() {
    let place = place();
    place.durable("a", b"a");
    place.disk.hard_link(&place.path.join("a"), &place.path.join("b")).unwrap();
    assert_eq!(place.names(), [names(&["a"]), names(&["a", "b"])].into());
    place.sync_dir();
    let left = place.cut(Survival::Nothing, 0);
    fs::write(left.path("a"), "other").unwrap();
    assert_eq!(left.read("b").unwrap(), b"other");
}

#[test]
fn file_survives_only_if_all_parent_directories_are_synced() {
    let place = place();
    place.disk.create_dir(&place.path.join("d/e")).unwrap();
    let file = place.disk.open(&place.path.join("d/e/f"), OpenMode::Create).unwrap();
    file.write_at(b"x", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    place.disk.sync_dir(&place.path.join("d/e"), SyncPoint::Backup).unwrap();
    assert!(place.outcomes("d/e/f").contains(&None), "neither parent directory is durable yet");
    place.sync_dir();
    assert!(place.outcomes("d/e/f").contains(&None), "one parent directory is not durable yet");
    place.disk.sync_dir(&place.path.join("d"), SyncPoint::Backup).unwrap();
    assert_eq!(place.outcomes("d/e/f"), [Some(b"x".to_vec())].into());
    drop(file); // Windows cannot rename a directory that contains an open file
    place.disk.rename(&place.path.join("d"), &place.path.join("g")).unwrap();
    place.sync_dir();
    assert_eq!(place.outcomes("g/e/f"), [Some(b"x".to_vec())].into());
    place.disk.remove_dir(&place.path.join("g")).unwrap();
    assert_eq!(place.names(), [names(&["g"]), names(&[])].into());
    place.sync_dir();
    assert_eq!(place.names(), [names(&[])].into());
}

#[test]
fn preexisting_files_are_durable_even_if_never_accessed() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("sub")).unwrap();
    fs::write(dir.path().join("sub/f"), "before").unwrap();
    let disk = SimulatedDisk::new();
    disk.create_dir(dir.path()).unwrap();
    let place = Place { path: dir.path().to_owned(), _dir: dir, disk };
    assert_eq!(place.outcomes("sub/f"), [Some(b"before".to_vec())].into());
}

#[test]
fn unsynced_top_level_directory_can_be_lost() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, path) = (SimulatedDisk::new(), dir.path().join("x"));
    disk.create_dir(&path).unwrap();
    let place = Place { _dir: dir, disk, path };
    assert!(!place.cut(Survival::Nothing, 0).is_there);
    assert!(place.cut(Survival::Everything, 0).is_there);
}

#[test]
fn sync_after_failed_sync_succeeds_without_writing_the_data() {
    let place = place();
    let file = place.durable("f", b"old");
    file.write_at(b"new", 0).unwrap();
    place.disk.fail(Fault::of(OperationKind::Sync));
    assert_eq!(file.sync(SyncPoint::Commit).unwrap_err().raw_os_error(), crate::sys::error_of(EIO).raw_os_error());
    file.sync(SyncPoint::Commit).unwrap();
    let path = place.path.join("f");
    let later = place.disk.open(&path, OpenMode::Write).unwrap();
    later.sync(SyncPoint::RecoveredSegment).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new", "the page cache should have the new data");
    assert!(place.outcomes("f").contains(&Some(b"old".to_vec())), "the device may still have the old data");
    later.drop_cache().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"old", "eviction should expose the old data");
    assert_eq!(place.outcomes("f"), [Some(b"old".to_vec())].into());
}

#[test]
fn rewriting_one_byte_makes_the_whole_page_dirty() {
    let place = place();
    let file = place.durable("f", &[1; 5000]);
    file.write_at(&[2; 5000], 0).unwrap();
    place.disk.fail(Fault::of(OperationKind::Sync));
    file.sync(SyncPoint::Commit).unwrap_err();
    file.write_at(&[3], 0).unwrap();
    file.drop_cache().unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    let content = place.cut(Survival::Nothing, 0).read("f").unwrap();
    assert_eq!((content[0], content[1], content[4095], content[4096]), (3, 2, 2, 1));
    assert_eq!(fs::read(place.path.join("f")).unwrap(), content);
}

#[test]
fn drop_cache_has_no_effect_when_switched_off_or_mapped() {
    for pinned in [false, true] {
        let place = place();
        let file = place.durable("f", b"old");
        file.write_at(b"new", 0).unwrap();
        place.disk.fail(Fault::of(OperationKind::Sync));
        file.sync(SyncPoint::Commit).unwrap_err();
        if pinned {
            place.disk.set_cache_is_pinned(true);
            file.as_file();
        } else {
            place.disk.switch_off_drop_cache();
        }
        file.drop_cache().unwrap();
        assert_eq!(fs::read(place.path.join("f")).unwrap(), b"new");
        if pinned {
            place.disk.restart();
            file.drop_cache().unwrap();
            assert_eq!(fs::read(place.path.join("f")).unwrap(), b"old");
        }
    }
}

#[test]
fn writeback_error_reaches_each_open_descriptor_and_later_ones_until_reported() {
    let place = place();
    let path = place.path.join("f");
    let [one, two] = [place.durable("f", b"old"), place.disk.open(&path, OpenMode::Write).unwrap()];
    one.write_at(b"new", 0).unwrap();
    place.disk.fail_writeback(&path).unwrap();
    let unaware = place.disk.open(&path, OpenMode::Write).unwrap();
    assert!(unaware.sync(SyncPoint::Commit).is_err(), "the error has not been reported yet");
    let late = place.disk.open(&path, OpenMode::Write).unwrap();
    assert!(late.sync(SyncPoint::Commit).is_ok(), "the error was already reported");
    for file in [one, two] {
        assert!(file.sync(SyncPoint::Commit).is_err());
        assert!(file.sync(SyncPoint::Commit).is_ok(), "once");
    }
    assert!(place.outcomes("f").contains(&Some(b"old".to_vec())));
}

#[test]
fn switched_off_sync_succeeds_without_making_data_durable() {
    let place = place();
    place.disk.switch_off(SyncPoint::Commit);
    let file = place.create("f");
    place.sync_dir();
    file.write_at(b"one", 0).unwrap();
    file.sync(SyncPoint::Commit).unwrap();
    assert!(place.outcomes("f").contains(&Some(Vec::new())));
    file.sync(SyncPoint::SealedSegment).unwrap();
    assert_eq!(place.outcomes("f"), [Some(b"one".to_vec())].into());
    assert_eq!(
        [SyncPoint::Commit, SyncPoint::SealedSegment, SyncPoint::Repair].map(|point| place.disk.count(point)),
        [1, 1, 0]
    );
}

#[test]
fn injected_faults_fail_the_selected_operations() {
    let place = place();
    let file = place.create("f");
    place.disk.fail(Fault::of(OperationKind::Write).after(1).errno(ENOSPC).written(2));
    file.write_at(b"abc", 0).unwrap();
    assert_eq!(file.write_at(b"def", 3).unwrap_err().raw_os_error(), crate::sys::error_of(ENOSPC).raw_os_error());
    assert_eq!(fs::read(place.path.join("f")).unwrap(), b"abcde", "the write should be partial");
    file.write_at(b"def", 3).unwrap();
    place.disk.fail(Fault::any().for_ever());
    assert!(file.set_len(1).is_err() && place.disk.create_dir(&place.path.join("d")).is_err());
    assert!(place.disk.remove_file(&place.path.join("f")).is_err());
    assert!(file.len().is_ok(), "reads should not fail");
    place.disk.heal();
    file.set_len(1).unwrap();
}

#[test]
fn capacity_limit_is_shared_by_all_files() {
    let place = place();
    place.disk.set_capacity(Some(100));
    let (one, two) = (place.create("one"), place.create("two"));
    one.write_at(&[1; 60], 0).unwrap();
    assert_eq!(two.reserve(50).unwrap_err().raw_os_error(), crate::sys::error_of(ENOSPC).raw_os_error());
    two.set_len(0).unwrap();
    assert_eq!(two.write_at(&[1; 50], 0).unwrap_err().raw_os_error(), crate::sys::error_of(ENOSPC).raw_os_error());
    assert_eq!(two.len().unwrap(), 40, "the write should fill the remaining space");
    one.write_at(&[2; 60], 0).unwrap();
    drop(one);
    place.disk.remove_file(&place.path.join("one")).unwrap();
    two.write_at(&[1; 100], 0).unwrap();
}

#[test]
fn power_cut_is_deterministic_per_seed() {
    let place = place();
    for name in ["a", "b", "c"] {
        place.create(name).write_at(&[1; 3000], 0).unwrap();
    }
    let content = |left: &Left| left.names().iter().map(|name| left.read(name)).collect::<Vec<_>>();
    let cuts: Vec<_> = (0..20).map(|seed| content(&place.cut(Survival::Some, seed))).collect();
    let again: Vec<_> = (0..20).map(|seed| content(&place.cut(Survival::Some, seed))).collect();
    assert_eq!(cuts, again);
    assert!(cuts.iter().collect::<BTreeSet<_>>().len() > 10, "different seeds should give different results");
}

#[test]
fn clock_advances_manually_and_on_each_monotonic_read() {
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
    let place = place();
    place.durable("f", b"x");
    let odd = place.path.join("../x/./g");
    place.disk.open(&odd, OpenMode::Create).unwrap();
    place.sync_dir();
    assert_eq!(place.names(), [names(&["f", "g"])].into());
}
