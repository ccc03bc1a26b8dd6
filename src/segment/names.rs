//! Names of the files of a segment.

use std::io;
use std::path::{Path, PathBuf};

use crate::entries::{OFFSET_DIGITS, leading_offset};
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, DiskFile, OpenMode};
use crate::types::Offset;

/// The files of a segment, identified by their extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentFile {
    /// `.log`: the record batches.
    Log,
    /// `.index`: the offset index.
    OffsetIndex,
    /// `.timeindex`: the time index.
    TimeIndex,
}

impl SegmentFile {
    const fn extension(self) -> &'static str {
        match self {
            SegmentFile::Log => "log",
            SegmentFile::OffsetIndex => "index",
            SegmentFile::TimeIndex => "timeindex",
        }
    }

    /// Returns the base offset if `name` is exactly the name of a segment file of this kind.
    pub(crate) fn parse_base_offset(self, name: &str) -> Option<Offset> {
        let stem = name.strip_suffix(self.extension())?.strip_suffix('.')?;
        leading_offset(stem).filter(|_| stem.len() == OFFSET_DIGITS)
    }
}

/// Suffix of a replacement segment that is still being written.
pub(crate) const CLEANED_SUFFIX: &str = ".cleaned";

/// Suffix of a complete replacement segment, which supersedes the old segments even if they still exist.
pub(crate) const SWAP_SUFFIX: &str = ".swap";

/// Returns `path` with `suffix` appended after its extension.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the path of a segment file in the partition directory `dir`.
pub(crate) fn segment_path(dir: &Path, base: Offset, file: SegmentFile) -> PathBuf {
    dir.join(format!("{base:020}.{}", file.extension()))
}

/// Opens the `.log` file of the segment with base offset `base` for reading.
pub(crate) fn open_segment_file(disk: &dyn Disk, dir: &Path, base: Offset) -> io::Result<Arc<dyn DiskFile>> {
    disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read)
}

/// Returns the base offsets of the segments among `names`, in the order of the names.
pub(crate) fn segment_bases(names: &[String]) -> Vec<Offset> {
    names.iter().filter_map(|name| SegmentFile::Log.parse_base_offset(name)).collect()
}

/// Returns the names of the entries that are not directories.
pub(crate) fn file_names(entries: &[DiskEntry]) -> Vec<String> {
    entries.iter().filter(|entry| !entry.is_dir).map(|entry| entry.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_file_names_round_trip() {
        for base in [0, 1, 4711, Offset::MAX] {
            let path = segment_path(Path::new("t-0"), base, SegmentFile::TimeIndex);
            let name = path.file_name().unwrap().to_str().unwrap();
            assert_eq!(SegmentFile::TimeIndex.parse_base_offset(name), Some(base));
            assert_eq!(SegmentFile::OffsetIndex.parse_base_offset(name), None);
        }
        assert_eq!(segment_path(Path::new("d"), 42, SegmentFile::Log), Path::new("d/00000000000000000042.log"));
    }

    #[test]
    fn malformed_segment_file_names_are_rejected() {
        for name in [
            "0.log",
            "00000000000000000000.log.swap",
            "00000000000000000000.log.deleted",
            "0000000000000000000x.log",
            "+0000000000000000000.log",
            "99999999999999999999.log",
            "00000000000000000000log",
            ".log",
        ] {
            assert_eq!(SegmentFile::Log.parse_base_offset(name), None, "{name}");
        }
    }
}
