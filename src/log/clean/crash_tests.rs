//! Tests of interrupted compaction, and of readers that run concurrently with it.

use std::collections::BTreeMap;

use super::tests::*;
use super::*;
use crate::log::{Checkpoint, LastShutdown, Log};
use crate::search_size::search_size;
use crate::segment::ReplacementSegment;
use crate::sync::{Arc, Ordering};
use crate::sys::{Cut, RealDisk, SimulatedDisk, Survival};

/// A group normally becomes several segments only if it exceeds 2 GiB. This test forces three, and checks that a power
/// cut leaves either all of them or none.
///
/// Defends D19.
#[test]
fn multi_segment_replacement_is_atomic_under_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let (data, after) = (dir.path().join("data"), dir.path().join("after"));
    std::fs::create_dir(&data).unwrap();
    let disk = SimulatedDisk::new();
    let log = Log::open(context(&data, Arc::new(disk.clone()), config()), LastShutdown::Crash).unwrap().0;
    append_hundred_values(&log);
    log.seal_rolled_segments().unwrap();
    let view = log.view.load_full();
    let first_three: Vec<_> = cleanable::durable_segments_below_lso(&log, &view).take(3).collect();
    let segments = first_three.iter().map(|(segment, _)| Arc::clone(segment)).collect();
    let group = swap::SegmentGroup { segments, next_segment_base_offset: first_three[2].1 };
    drop(first_three);
    drop(view);
    let cleaner = Cleaner::acquire(&log).unwrap();
    cleaner.allow_offset_gaps_below(group.next_segment_base_offset).unwrap();
    let group_records =
        |log: &Log| read(log).into_iter().filter(|row| row.0 < group.next_segment_base_offset).collect::<Vec<_>>();
    let old = group_records(&log);
    let mut replacements = Vec::new();
    for segment in &group.segments {
        let mut replacement =
            ReplacementSegment::create(log.new_segment_context(segment.base()), &log.context.disk_space_reserve)
                .unwrap();
        let file = cleaner.open_for_cleaning(segment).unwrap();
        let copied = cleaner.for_each_segment_batch(segment, &*file, &|_| true, &mut |_, batch| {
            if batch.next_offset() == segment.written_end().offset || batch.base_offset() % 2 == 0 {
                replacement.push(batch).unwrap();
            }
            Ok(std::ops::ControlFlow::Continue(()))
        });
        copied.unwrap();
        replacement.finish(0, false).unwrap();
        replacements.push(replacement);
    }
    let first_operation = disk.operations();
    cleaner.replace_segments(&group, replacements, DAY, &|_| true).unwrap();
    drop(cleaner);
    let new = group_records(&log);
    assert!(new.len() < old.len());
    let (mut old_count, mut new_count, mut opened) = (0, 0, BTreeMap::new());
    let positions = (first_operation..disk.operations()).step_by(search_size(5, 1)).chain([disk.operations()]);
    for (at, seed) in positions.flat_map(|at| (0..search_size(8, 100)).map(move |seed| (at, seed))) {
        // `OldNames` is excluded, because recovery then decides on each new segment separately. The `revived` fault
        // search shows that no record is lost in that case.
        let survival = Survival::ALL.get(seed as usize).copied().filter(|survival| *survival != Survival::OldNames);
        let survival = survival.unwrap_or(Survival::Some);
        let cut = Cut { at, survival, seed };
        let mut survived = disk.cut(&cut);
        // Most seeds produce the same files, so the result of recovery is cached.
        let found = opened.entry(survived.content()).or_insert_with(|| {
            assert!(survived.write(&data, &after).unwrap());
            let found = group_records(&open(&after, config()));
            std::fs::remove_dir_all(&after).unwrap();
            found
        });
        let found = found.clone();
        assert!(found == old || found == new, "{cut}: {found:?}");
        assert!(found == new || at < disk.operations(), "{cut}");
        *(if found == old { &mut old_count } else { &mut new_count }) += 1;
    }
    let count_min = search_size(5, 50);
    assert!(old_count > count_min && new_count > count_min, "{old_count} {new_count}");
}

/// If writing the checkpoint that allows offset gaps fails, the next compaction must write it again before it creates a
/// gap.
#[test]
fn compaction_updates_checkpoint_before_creating_offset_gaps() {
    let mut bad = Vec::new();
    for changes in (0..40).step_by(search_size(13, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let (log, faults) = open_faulty(dir.path(), config());
        append_hundred_values(&log);
        log.seal_rolled_segments().unwrap();
        let latest = |log: &Log| read(log).into_iter().map(|(_, sent)| sent).collect::<BTreeMap<_, _>>();
        let all = latest(&log);
        *faults.next_create_error.lock() = Some(std::io::ErrorKind::WouldBlock);
        let error = log.clean(MEMORY, DAY, &|_| true).unwrap_err();
        assert!(error.is_retriable() && log.check_not_failed().is_ok(), "{error}");
        faults.keeps_failing.store(true, Ordering::SeqCst);
        *faults.mutations_until_failure.lock() = Some(changes);
        let _ = log.clean(MEMORY, DAY, &|_| true);
        drop(log);
        let opened = Log::open(context(dir.path(), Arc::new(RealDisk::default()), config()), LastShutdown::Crash);
        match opened {
            Err(error) => bad.push((changes, error.to_string())),
            Ok((log, recovery)) => {
                let read = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| latest(&log) == all));
                if recovery.damage.is_some() || !matches!(read, Ok(true)) {
                    bad.push((changes, format!("{:?} {:?}", recovery.damage, read.is_ok())));
                }
            }
        }
    }
    assert!(bad.is_empty(), "{bad:#?}");
}

/// The log rolls in the middle of a compaction run. The checkpoint that compaction writes must not declare the rolled
/// segments sealed.
#[test]
fn compaction_checkpoint_does_not_declare_unsynced_segments_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    append_hundred_values(&log);
    log.seal_rolled_segments().unwrap();
    let once = std::cell::Cell::new(false);
    log.clean(MEMORY, DAY, &|_| {
        if !once.replace(true) {
            (0..20).for_each(|_| put(&log, "key", "rolls over"));
        }
        true
    })
    .unwrap();
    let checkpoint = Checkpoint::load(&RealDisk::default(), dir.path()).unwrap().0.unwrap();
    assert!(checkpoint.active_segment_base_offset <= checkpoint.recovery_point, "{checkpoint:?}");
}

/// The segment with the preallocated zeros is rolled while compaction is running.
#[test]
fn read_only_log_ignores_preallocated_zeros_after_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let config = config().internal_segment_bytes(200_000).preallocate(true);
    let log = open(dir.path(), config.clone());
    (0..50).for_each(|_| put(&log, "key", &"x".repeat(90_000)));
    log.seal_rolled_segments().unwrap();
    let once = std::cell::Cell::new(false);
    let more = || (0..25).for_each(|_| put(&log, "key", &"y".repeat(90_000)));
    log.clean(MEMORY, DAY, &|_| {
        if !once.replace(true) {
            more();
        }
        true
    })
    .unwrap();
    let context = context(dir.path(), Arc::new(RealDisk::default()), config);
    let reader = Log::open_read_only(context).unwrap();
    let sizes = |log: &Log| {
        let view = log.view.load_full();
        view.segments().iter().map(|segment| (segment.base(), segment.written_end().file_pos)).collect::<Vec<_>>()
    };
    log.seal_rolled_segments().unwrap(); // trims the preallocated tail
    assert_eq!(read(&reader), read(&log));
    assert_eq!(sizes(&log), sizes(&reader));
}

#[test]
fn close_just_before_a_replacement_leaves_no_cleaned_file() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    append_hundred_values(&log);
    let segments = log.view.load().segments().to_vec();
    let group = swap::SegmentGroup { segments: segments[..1].to_vec(), next_segment_base_offset: segments[1].base() };
    let cleaner = Cleaner::acquire(&log).unwrap();
    let replacement = ReplacementSegment::create(log.new_segment_context(0), &log.context.disk_space_reserve).unwrap();
    let path = dir.path().join("00000000000000000000.log.cleaned");
    assert!(path.exists());
    log.retention.close();
    assert!(cleaner.replace_segments(&group, vec![replacement], DAY, &|_| true).is_err());
    assert!(!path.exists());
}
