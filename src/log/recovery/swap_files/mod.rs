//! Files that an interrupted replacement of segments leaves, whether ours or a Kafka broker's.
//!
//! A name is only a hint, because a power cut can bring back a name that was renamed or removed earlier. The rule is that a file is
//! deleted only if the files that stay account for all of its offsets.
//!
//! | file | meaning | action |
//! |---|---|---|
//! | `.swap` | a finished replacement | replaces the segments that it covers, if some of them are gone already, or if no `.cleaned` precedes it; removed if the segments are newer |
//! | `.cleaned` | a replacement that was being written | removed |
//! | `.deleted` | a segment that Kafka took out of the log | removed |
//! | `thalweg-segment.tmp`, `thalweg-inherited.tmp` | a copy of a segment that was being written | removed |
//! | `.log` inside an earlier segment | a segment that was replaced | renamed to a side file, and reported |
//!
//! A leftover with offsets that no segment holds is never removed. By default the log then does not open, and nothing is changed.
//! With `on.corruption` set to `truncate` or `quarantine`, and in a log from Kafka, the file becomes a side file and is reported.
//! A committed `.swap` that is corrupt always keeps the log from opening.
//!
//! Rule: Kafka's `LogLoader`, which goes by the names alone.

mod content;
mod plan;
mod superseded;

use std::io;
use std::ops::Range;

pub(crate) use self::plan::LeftoverPlan;
use super::quarantine::set_aside;
use super::recover::{LeftBy, corrupt};
use super::report::DamagedFile;
use crate::error::{Error, Result};
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::log::LogPlace;
use crate::segment::{CLEANED, End, SWAP, SegmentFile};
use crate::sys::{INHERITED_BESIDE, SEGMENT_BESIDE, SyncPoint};
use crate::types::{Offset, OnCorruption};

const DELETED: &str = ".deleted";

/// Temporary names of copies that replace a segment.
const SEGMENT_COPIES: [&str; 2] = [SEGMENT_BESIDE, INHERITED_BESIDE];

/// Kinds of files whose names begin with an offset.
const KINDS: [&str; 5] = ["log", "index", "timeindex", "txnindex", "snapshot"];

/// The result of [`resolve_leftovers`].
#[derive(Debug, Default)]
pub(in crate::log) struct Resolved {
    /// Files of replacements that were renamed or removed.
    pub(in crate::log) count: usize,
    /// Files that became side files.
    pub(in crate::log) kept: Vec<DamagedFile>,
}

/// Finishes replacements that were committed and removes redundant leftovers. `names` lists the partition's directory.
pub(in crate::log) fn resolve_leftovers(
    place: &LogPlace,
    names: &[String],
    checkpoint: Option<Checkpoint>,
    left_by: LeftBy,
) -> Result<Resolved> {
    let refused = |what, error| Error::io(what, &place.dir, error).in_partition(&place.partition);
    // Looking for superseded segments costs a read in each compacted one. After a kill no name can have come back.
    let may_have_superseded = checkpoint.is_some_and(|checkpoint| match left_by {
        LeftBy::Kill => false,
        LeftBy::Crash => checkpoint.gaps_below > 0,
        LeftBy::Close => {
            checkpoint.gaps_below > 0 && (checkpoint.cleaner_offset > 0 || place.config.get_retention_share_hold())
        }
    });
    if !may_have_superseded && !names.iter().any(|name| is_leftover(name) || SEGMENT_COPIES.contains(&name.as_str())) {
        return Ok(Resolved::default());
    }
    let entries = place.disk.list(&place.dir).map_err(|error| refused("list the directory", error))?;
    let files: Vec<_> = entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name).collect();
    let plan = LeftoverPlan::of(&*place.disk, &place.dir, &files, checkpoint);
    let plan = plan.map_err(|error| refused("read the leftovers of a replacement in", error))?;
    if let Some((name, end, damage)) = &plan.corrupt {
        return Err(corrupt(
            place,
            &place.dir.join(name),
            *end,
            format!("a replacement of segments is damaged: {damage}"),
        ));
    }
    // A copy of a segment replaces it in one step, so recovery notices by itself that the segment is missing.
    let blocking = plan.only_copies.iter().find(|(name, _)| !SEGMENT_COPIES.contains(&name.as_str()));
    if let Some((name, offset)) = blocking
        && checkpoint.is_some()
        && place.config.get_on_corruption() == OnCorruption::Fail
    {
        let reason = "this file is marked as obsolete, but no segment holds its records: restore the missing segment, or remove \
                      the suffix after `.log` to use this file, or move it out of the directory to give up the records";
        return Err(corrupt(place, &place.dir.join(name), End { offset: *offset, file_pos: 0 }, reason.to_owned()));
    }
    carry_out(place, steps(&plan, &files)).map_err(|error| refused("finish the replacement of segments in", error))
}

/// Whether a file was left by a replacement of segments.
pub(in crate::log) fn is_leftover(name: &str) -> bool {
    [CLEANED, SWAP, DELETED].iter().any(|suffix| name.ends_with(suffix))
}

/// The files among `names` that belong to segments of these offsets and are not those of a replacement.
pub(in crate::log) fn covered_files<'a>(
    names: &'a [String],
    ranges: &[Range<Offset>],
) -> impl Iterator<Item = &'a String> + use<'a> {
    let ranges = ranges.to_vec();
    names.iter().filter(move |name| {
        let is_covered = |base| ranges.iter().any(|range| range.contains(&base));
        base_of(name).is_some_and(is_covered) && !name.ends_with(".snapshot")
    })
}

/// Rolls back an unfinished replacement that no reader has seen. The first step revokes its commit.
pub(in crate::log) fn take_back(place: &LogPlace) -> io::Result<()> {
    let (disk, dir) = (&*place.disk, &*place.dir);
    let names = disk.names(dir)?;
    let swapped = names.iter().filter_map(|name| Some((name, name.strip_suffix(SWAP)?)));
    if let Some((name, stem)) = swapped.min() {
        disk.rename(&dir.join(name), &dir.join(format!("{stem}{CLEANED}")))?;
        disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
    }
    let others = names.iter().filter(|name| name.ends_with(SWAP)).skip(1);
    others.clone().try_for_each(|name| disk.remove_file(&dir.join(name)))?;
    disk.sync_dir(dir, SyncPoint::ReplacementStep)?;
    let written = disk.names(dir)?.into_iter().filter(|name| name.ends_with(CLEANED));
    written.rev().try_for_each(|name| disk.remove_file(&dir.join(name)))
}

/// An operation on one file. Steps run in order, and the next open completes those that a crash interrupts.
enum Step {
    Remove(String),
    /// Removes a file that only takes space if it stays.
    Discard(String),
    Rename(String, String),
    /// Renames a file to a side file, and reports the reason.
    SetAside(String, String),
    /// Makes the earlier steps durable before the later ones. Otherwise a power cut could leave a replaced file beside a
    /// replacement that has already lost its suffix.
    Sync,
}

fn steps(plan: &LeftoverPlan, files: &[String]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (name, offset) in &plan.only_copies {
        steps.push(Step::SetAside(name.clone(), format!("no segment holds its records from offset {offset} on")));
    }
    for name in files {
        match base_of(name).filter(|base| plan.superseded.contains(base) && !name.ends_with(".snapshot")) {
            Some(_) if SegmentFile::Log.base_of(name).is_some() => {
                steps.push(Step::SetAside(name.clone(), "an earlier segment has replaced it".to_owned()));
            }
            Some(_) => steps.push(Step::Remove(name.clone())),
            None => {}
        }
    }
    let redundant = || files.iter().filter(|name| plan.only_copies.iter().all(|(kept, _)| kept != *name));
    let ending_in = |suffix| redundant().filter_map(move |name| Some((base_of(name.strip_suffix(suffix)?)?, name)));
    let remove = |(_, name): (Offset, &String)| Step::Remove(name.clone());
    // An index follows its `.log.swap`. One without it belongs to a segment that has its final name already.
    let is_installed = |(base, _): &(Offset, &String)| {
        let has_log = files.contains(&format!("{base:020}.log{SWAP}"));
        if has_log { plan.installs(*base) } else { *base < plan.uncommitted_from }
    };
    let (installed, mut rejected): (Vec<_>, Vec<_>) = ending_in(SWAP).partition(is_installed);
    rejected.sort_by_key(|(_, name)| name.ends_with(".log.swap")); // so that no index is left without its `.log.swap`
    steps.extend(rejected.into_iter().map(remove));
    steps.push(Step::Sync);
    // From the last base on: the smallest one says what was not committed.
    steps.extend(ending_in(CLEANED).rev().map(remove));
    // The `.swap` of a base is renamed over its old file; removing that first is what Kafka does, too.
    let is_replaced = |(base, name): &(Offset, &String)| {
        plan.replaces(*base) && (!plan.superseded.contains(base) || name.ends_with(".snapshot"))
    };
    steps.extend(ending_in("").filter(is_replaced).map(remove));
    steps.push(Step::Sync);
    for (_, name) in installed {
        steps.extend([Step::Rename(name.clone(), name.strip_suffix(SWAP).unwrap_or(name).to_owned()), Step::Sync]);
    }
    steps.extend(ending_in(DELETED).map(remove));
    if steps.iter().all(|step| matches!(step, Step::Sync)) {
        steps.clear();
    }
    steps.extend(redundant().filter(|name| SEGMENT_COPIES.contains(&name.as_str())).cloned().map(Step::Discard));
    steps
}

fn carry_out(place: &LogPlace, steps: Vec<Step>) -> io::Result<Resolved> {
    let (disk, dir) = (&*place.disk, &*place.dir);
    let count = steps.iter().filter(|step| !matches!(step, Step::Sync | Step::Discard(_))).count();
    let mut kept = Vec::new();
    for step in steps {
        match step {
            Step::Remove(name) => disk.remove_file(&dir.join(name))?,
            Step::Discard(name) => _ = disk.remove_file(&dir.join(name)),
            Step::Rename(from, to) => disk.rename(&dir.join(from), &dir.join(to))?,
            Step::SetAside(name, why) => {
                let path = dir.join(name);
                if let Some(side_file) = set_aside(disk, &path, disk.entry(&path)?.len)? {
                    kept.push(DamagedFile::new(path, format!("{why}: kept as {}", side_file.display())));
                }
            }
            Step::Sync => disk.sync_dir(dir, SyncPoint::ReplacementStep)?,
        }
    }
    Ok(Resolved { count, kept }) // the next open repeats any step that a power cut undoes
}

/// The offset that a file is named after, if it is one of a log.
fn base_of(name: &str) -> Option<Offset> {
    let (stem, kind) = name.split_once('.')?;
    let is_offset = stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit());
    if is_offset && KINDS.contains(&kind) { stem.parse().ok() } else { None }
}
