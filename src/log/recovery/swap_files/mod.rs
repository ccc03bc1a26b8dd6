//! The leftover files of an interrupted segment replacement, by thalweg or by a Kafka broker.
//!
//! A file name is only a hint, because a power cut can undo an earlier rename or deletion. A file is therefore deleted
//! only if the remaining files cover all of its offsets.
//!
//! | file | meaning | action |
//! |---|---|---|
//! | `.swap` | a finished replacement | replaces the segments that it covers, if some of them are already deleted or no uncommitted `.cleaned` precedes it; deleted if the segments are newer |
//! | `.cleaned` | a replacement that was being written | deleted |
//! | `.deleted` | a segment that Kafka removed from the log | deleted |
//! | `thalweg-segment.tmp`, `thalweg-inherited.tmp` | a copy of a segment that was being written | deleted |
//! | `.log` within the offsets of an earlier segment | a segment that was replaced, or that an earlier recovery cut off | quarantined and reported |
//!
//! A leftover with offsets that no segment contains is never deleted. By default the log then fails to open, and
//! nothing is changed. With `on.corruption` set to `truncate` or `quarantine`, and in a log from Kafka, the file is
//! quarantined and reported. A corrupt committed `.swap` prevents the log from opening, unless an earlier `.swap` covers it.
//!
//! Corresponds to Kafka's `LogLoader`, which decides by the file names alone.

mod content;
mod discarded;
mod plan;
mod superseded;

use std::io;
use std::ops::Range;
use std::path::Path;

pub(in crate::log) use self::discarded::find_discarded_segments;
pub(crate) use self::plan::SwapRecoveryPlan;
use super::losses::LossRecorder;
use super::quarantine::quarantine_file;
use super::recover::{LastShutdown, corruption_error};
use super::report::DamagedFile;
use crate::collections::SharedSort;
use crate::entries::{
    SEGMENT_COPY_TEMP_FILE_NAME, UNSHARING_MARKER_FILE_NAME, UNVERIFIED_SEGMENT_TEMP_FILE_NAME, offset_in_name,
};
use crate::error::Result;
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::log::LogContext;
use crate::segment::{CLEANED_SUFFIX, SWAP_SUFFIX, SegmentEnd, SegmentFile, file_names};
use crate::sys::{Disk, SyncPoint};
use crate::types::{Offset, OnCorruption};

const DELETED_SUFFIX: &str = ".deleted";

/// The temporary file names under which a copy of a segment is written before it is renamed over the original.
const SEGMENT_COPY_TEMP_FILES: [&str; 3] =
    [SEGMENT_COPY_TEMP_FILE_NAME, UNVERIFIED_SEGMENT_TEMP_FILE_NAME, UNSHARING_MARKER_FILE_NAME];

/// The result of [`recover_interrupted_segment_swaps`].
#[derive(Debug, Default)]
pub(in crate::log) struct SwapRecoveryOutcome {
    /// Number of files left by an interrupted segment replacement that were renamed or deleted.
    pub(in crate::log) count: usize,
    /// The files that were quarantined.
    pub(in crate::log) quarantined: Vec<DamagedFile>,
}

/// Cleans up after segment replacements, such as those of compaction, that a crash interrupted. Completes a replacement
/// whose new segments were already renamed to `.swap`, and deletes the files that are no longer needed. `names` lists
/// the files in the partition's directory.
pub(in crate::log) fn recover_interrupted_segment_swaps(
    context: &LogContext,
    names: &[String],
    checkpoint: Option<Checkpoint>,
    last_shutdown: LastShutdown,
    losses: Option<LossRecorder<'_>>,
) -> Result<SwapRecoveryOutcome> {
    let io_error = |what, error| context.io_error(what, &context.dir, error);
    // A power cut can bring back old segments that compaction had replaced and deleted, if the deletion was not yet
    // durable. Searching for such segments costs one read per compacted segment. Skip the search after a process kill,
    // which cannot bring deleted files back.
    let may_have_superseded = checkpoint.is_some_and(|checkpoint| match last_shutdown {
        LastShutdown::Kill => false,
        LastShutdown::Crash | LastShutdown::CrashWithDamagedJournal => checkpoint.offset_gaps_allowed_below > 0,
        LastShutdown::Close => {
            checkpoint.offset_gaps_allowed_below > 0
                && (checkpoint.cleaner_offset > 0
                    || context.config.get_retention_share_hold()
                    || context.partition.topic().starts_with("__"))
        }
    });
    let may_have_discarded =
        last_shutdown != LastShutdown::Kill && SwapRecoveryPlan::may_find_discarded_segment(names, checkpoint);
    if !may_have_superseded && !may_have_discarded && !has_leftover_files(names) {
        return Ok(SwapRecoveryOutcome::default());
    }
    let entries = context.disk.list(&context.dir).map_err(|error| io_error("list the directory", error))?;
    let files = file_names(&entries);
    let plan = SwapRecoveryPlan::from_directory(&*context.disk, &context.dir, &files, checkpoint);
    let plan = plan.map_err(|error| io_error("read the files left by an interrupted segment replacement", error))?;
    if let Some((name, end, damage)) = &plan.corrupt_swap_file {
        return Err(corruption_error(
            context,
            &context.dir.join(name),
            *end,
            format!("the .swap file that should replace older segments is damaged: {damage}"),
        ));
    }
    // Refuse to open the log if a leftover file holds records that no segment has. Exempt the files in
    // `SEGMENT_COPY_TEMP_FILES`. Each replaces its segment in a single rename, so if that segment is missing, normal
    // recovery detects it.
    let blocking =
        plan.files_with_unique_records.iter().find(|(name, _)| !SEGMENT_COPY_TEMP_FILES.contains(&name.as_str()));
    if let Some((name, offset)) = blocking
        && checkpoint.is_some()
        && context.config.get_on_corruption() == OnCorruption::Fail
    {
        let reason = "this file is marked as obsolete, but no segment holds its records: restore the missing segment, or remove \
                      the suffix after `.log` to use this file, or move it out of the directory to give up the records";
        return Err(corruption_error(
            context,
            &context.dir.join(name),
            SegmentEnd { offset: *offset, file_pos: 0 },
            reason.to_owned(),
        ));
    }
    if let (Some((name, offset)), Some(losses), Some(_)) = (blocking, losses, checkpoint) {
        let what = format!("the file was quarantined, although no segment holds its records from offset {offset} on");
        losses.record(&context.dir.join(name), &what)?;
    }
    run_cleanup_steps(&*context.disk, &context.dir, plan_cleanup_steps(&plan, &files))
        .map_err(|error| io_error("finish the replacement of segments", error))
}

/// Returns whether the `names` in a log's directory show that the replacement or the copy of a segment was interrupted.
pub(super) fn has_leftover_files(names: &[String]) -> bool {
    names.iter().any(|name| is_segment_swap_temp_file(name) || SEGMENT_COPY_TEMP_FILES.contains(&name.as_str()))
}

/// Returns whether `name` is that of a temporary or obsolete file that an interrupted segment replacement can leave
/// behind.
pub(crate) fn is_segment_swap_temp_file(name: &str) -> bool {
    [CLEANED_SUFFIX, SWAP_SUFFIX, DELETED_SUFFIX].iter().any(|suffix| name.ends_with(suffix))
}

/// Returns the segment files in `names` whose base offset is in one of `ranges`. Excludes producer snapshots, and
/// temporary or obsolete files of a segment replacement.
pub(in crate::log) fn segment_files_in_ranges<'a>(
    names: &'a [String],
    ranges: &[Range<Offset>],
) -> impl Iterator<Item = &'a String> + use<'a> {
    let ranges = ranges.to_vec();
    names.iter().filter(move |name| {
        let is_covered = |base| ranges.iter().any(|range| range.contains(&base));
        parse_base_offset(name).is_some_and(is_covered) && !name.ends_with(".snapshot")
    })
}

/// Deletes the new files of an unfinished segment replacement, which no reader may have seen. It first renames the
/// lowest `.swap` file back to `.cleaned`. If a crash interrupts the rest, recovery then discards the new files too.
pub(in crate::log) fn roll_back_segment_replacement(context: &LogContext) -> io::Result<()> {
    let (disk, dir) = (&*context.disk, &*context.dir);
    let names = disk.names(dir)?;
    let swapped = names.iter().filter_map(|name| Some((name, name.strip_suffix(SWAP_SUFFIX)?)));
    if let Some((name, stem)) = swapped.min() {
        disk.rename(&dir.join(name), &dir.join(format!("{stem}{CLEANED_SUFFIX}")))?;
    }
    disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
    let others = Vec::from_iter(names.iter().filter(|name| name.ends_with(SWAP_SUFFIX)).skip(1));
    for name in others.into_iter().rev() {
        disk.remove_file(&dir.join(name))?; // from the end, as in `plan_cleanup_steps`
        disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
    }
    let written = disk.names(dir)?.into_iter().filter(|name| name.ends_with(CLEANED_SUFFIX));
    written.rev().try_for_each(|name| disk.remove_file(&dir.join(name)))
}

/// One file operation in the cleanup after an interrupted segment replacement. The operations run in order. If a crash
/// interrupts them, the next open completes the cleanup.
enum SwapCleanupStep {
    Remove(String),
    /// Deletes a file and ignores a failure, because the file only wastes space.
    Discard(String),
    Rename(String, String),
    /// Quarantines a file, and reports the given reason.
    Quarantine(String, String),
    /// Makes the earlier steps durable before the later ones run. Otherwise a power cut could leave an old segment
    /// beside its replacement after the replacement has already been renamed from `.log.swap` to `.log`.
    Sync,
}

fn plan_cleanup_steps(plan: &SwapRecoveryPlan, files: &[String]) -> Vec<SwapCleanupStep> {
    let mut steps = Vec::new();
    for (name, offset) in &plan.files_with_unique_records {
        steps.push(SwapCleanupStep::Quarantine(
            name.clone(),
            format!(
                "the file was left by an interrupted segment replacement, and no segment holds its records from \
             offset {offset} on"
            ),
        ));
    }
    for name in files {
        match parse_base_offset(name)
            .filter(|base| plan.superseded_base_offsets.contains(base) && !name.ends_with(".snapshot"))
        {
            Some(_) if SegmentFile::Log.parse_base_offset(name).is_some() => {
                steps.push(SwapCleanupStep::Quarantine(
                    name.clone(),
                    "this segment is obsolete, because an earlier segment has replaced it".to_owned(),
                ));
            }
            Some(_) => steps.push(SwapCleanupStep::Remove(name.clone())),
            None => {}
        }
    }
    let redundant = || files.iter().filter(|name| plan.files_with_unique_records.iter().all(|(kept, _)| kept != *name));
    let ending_in =
        |suffix| redundant().filter_map(move |name| Some((parse_base_offset(name.strip_suffix(suffix)?)?, name)));
    let remove = |(_, name): (Offset, &String)| SwapCleanupStep::Remove(name.clone());
    // An index file with the `.swap` suffix is installed or deleted together with its `.log.swap`. If there is no
    // `.log.swap`, the index belongs to a segment that has already been renamed to `.log`.
    let is_installed = |(base, _): &(Offset, &String)| {
        let has_log = files.contains(&format!("{base:020}.log{SWAP_SUFFIX}"));
        if has_log { plan.installs_swap_file_at(*base) } else { *base < plan.first_uncommitted_swap_offset }
    };
    let (installed, mut rejected): (Vec<_>, Vec<_>) = ending_in(SWAP_SUFFIX).partition(is_installed);
    rejected.shared_sort_by_key(|(base, name)| (name.ends_with(".log.swap"), -base)); // so that no index is left without its `.log.swap`
    // A `.cleaned` file that equals its segment blocks no `.swap` file. So remove those from the end: a later one must not be
    // installed without the earlier ones, because it can lack the tombstones for their old values.
    steps.push(SwapCleanupStep::Sync);
    steps.extend(rejected.into_iter().flat_map(|file| [remove(file), SwapCleanupStep::Sync]));
    // Delete the `.cleaned` file with the smallest base offset last. As long as it exists, recovery knows that the
    // `.swap` files after it belong to an unfinished replacement.
    steps.extend(ending_in(CLEANED_SUFFIX).rev().map(remove));
    // Delete the old segment files that the `.swap` files replace. As in Kafka, this happens before the `.swap` files
    // are renamed.
    let is_replaced = |(base, name): &(Offset, &String)| {
        plan.replaces_segment_at(*base) && (!plan.superseded_base_offsets.contains(base) || name.ends_with(".snapshot"))
    };
    steps.extend(ending_in("").filter(is_replaced).map(remove));
    steps.push(SwapCleanupStep::Sync);
    for (_, name) in installed {
        steps.extend([
            SwapCleanupStep::Rename(name.clone(), name.strip_suffix(SWAP_SUFFIX).unwrap_or(name).to_owned()),
            SwapCleanupStep::Sync,
        ]);
    }
    steps.extend(ending_in(DELETED_SUFFIX).map(remove));
    if steps.iter().all(|step| matches!(step, SwapCleanupStep::Sync)) {
        steps.clear();
    }
    if files.iter().any(|name| name == UNSHARING_MARKER_FILE_NAME) {
        steps.push(SwapCleanupStep::Sync);
    }
    steps.extend(
        redundant()
            .filter(|name| SEGMENT_COPY_TEMP_FILES.contains(&name.as_str()))
            .cloned()
            .map(SwapCleanupStep::Discard),
    );
    steps
}

impl SwapRecoveryPlan {
    /// Renames and removes `files` in `dir` as opening the log would.
    pub(crate) fn apply(&self, disk: &dyn Disk, dir: &Path, files: &[String]) -> io::Result<()> {
        run_cleanup_steps(disk, dir, plan_cleanup_steps(self, files)).map(drop)
    }
}

fn run_cleanup_steps(disk: &dyn Disk, dir: &Path, steps: Vec<SwapCleanupStep>) -> io::Result<SwapRecoveryOutcome> {
    let count =
        steps.iter().filter(|step| !matches!(step, SwapCleanupStep::Sync | SwapCleanupStep::Discard(_))).count();
    let mut kept = Vec::new();
    for step in steps {
        match step {
            SwapCleanupStep::Remove(name) => disk.remove_file(&dir.join(name))?,
            SwapCleanupStep::Discard(name) => _ = disk.remove_file(&dir.join(name)),
            SwapCleanupStep::Rename(from, to) => disk.rename(&dir.join(from), &dir.join(to))?,
            SwapCleanupStep::Quarantine(name, reason) => {
                let path = dir.join(name);
                if let Some(quarantine_path) = quarantine_file(disk, &path, disk.entry(&path)?.len)? {
                    kept.push(DamagedFile::new(path, format!("{reason}: kept as {}", quarantine_path.display())));
                }
            }
            SwapCleanupStep::Sync => disk.sync_dir(dir, SyncPoint::ReplacementStep)?,
        }
    }
    Ok(SwapRecoveryOutcome { count, quarantined: kept }) // the next open repeats any step that a power cut undoes
}

/// Returns the offset in the name of a segment, index or snapshot file, or `None` for any other file name.
fn parse_base_offset(name: &str) -> Option<Offset> {
    offset_in_name("<offset>.<extension>", name)
}
