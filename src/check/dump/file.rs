//! The `dump` entry point, which selects the printer for each file.

use std::fmt;
use std::io::Write;
use std::path::Path;

use super::auxiliary::{dump_index, dump_snapshot, dump_text, dump_txn_index};
use super::segment::dump_log;
use crate::check::locked_directory::read_file;
use crate::entries::{DATA_DIRECTORY, EntryKind, Format, PARTITION, leading_offset};
use crate::error::{Error, ErrorKind, Result};
use crate::segment::SegmentFile;
use crate::sys::{Disk, IoContext, OpenMode, RealDisk};

/// Options for [`dump`].
#[derive(Clone, Debug, Default)]
pub struct DumpOptions {
    pub(super) records: bool,
    pub(super) hex: bool,
}

impl DumpOptions {
    /// Creates the default options, which print batch headers but no records.
    pub fn new() -> Self {
        DumpOptions::default()
    }

    /// Sets whether the records of each batch are printed after its header.
    pub fn records(mut self, records: bool) -> Self {
        self.records = records;
        self
    }

    /// Sets whether keys and values are printed in hexadecimal instead of as escaped text.
    pub fn hex(mut self, hex: bool) -> Self {
        self.hex = hex;
        self
    }
}

/// Prints a file of a data directory, or all files of a partition directory, in the format of Kafka's dump tool.
///
/// It supports `.log`, `.index`, `.timeindex`, `.txnindex`, `.snapshot` and `.topic` files, the small text files, and
/// the `.corrupt` files that recovery leaves. Positions in a `.corrupt` file are shown relative to the original
/// segment. For a corrupt part of a segment, it prints the position and the reason, and continues with the next intact
/// batch. Unprintable bytes are escaped.
///
/// The call takes no lock and changes nothing. If a broker is writing the file, its last batch may be incomplete, and
/// an index may lack the newest batches.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// # let broker = thalweg::Broker::open(dir)?;
/// # broker.create_topic("orders", 1, thalweg::TopicConfig::new())?;
/// let mut text = Vec::new();
/// thalweg::dump(dir.join("orders-0"), &thalweg::DumpOptions::new().records(true), &mut text)?;
/// assert!(text.starts_with(b"Dumping 00000000000000000000.log\n"));
/// # broker.close()
/// # }
/// ```
///
/// # Errors
///
/// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for an unsupported file type. [`Io`](crate::ErrorKind::Io) if
/// a file cannot be opened or writing to `out` fails. A read error inside a segment is printed instead of returned.
pub fn dump(path: impl AsRef<Path>, options: &DumpOptions, out: &mut dyn Write) -> Result<()> {
    dump_with_disk(&RealDisk::default(), path.as_ref(), options, out)
}

fn dump_with_disk(disk: &dyn Disk, path: &Path, options: &DumpOptions, out: &mut dyn Write) -> Result<()> {
    let entries = match disk.list(path) {
        Ok(entries) => entries,
        Err(_) if disk.entry(path).is_ok_and(|entry| !entry.is_dir) => return dump_file(disk, path, options, out),
        Err(error) => return Err(Error::io("list", path, error)),
    };
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        match dump_file(disk, &path.join(&entry.name), options, out) {
            // Skip files of unsupported types, since the directory may contain unrelated files.
            Err(error) if matches!(error.kind(), ErrorKind::IllegalArgument { .. }) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

fn dump_file(disk: &dyn Disk, path: &Path, options: &DumpOptions, out: &mut dyn Write) -> Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let kind = EntryKind::find(PARTITION, &name).or_else(|| EntryKind::find(DATA_DIRECTORY, &name));
    let format = kind.map_or(Format::Opaque, |kind| kind.format);
    if matches!(format, Format::Directory | Format::Empty | Format::Opaque) {
        return Err(Error::illegal_argument(
            "cannot dump this file: its name is not that of a supported log or metadata file",
        )
        .at_file(path));
    }
    let open_error = |error| Error::io("open", path, error);
    let file = disk.open(path, OpenMode::Read).map_err(open_error)?;
    let read_contents = || read_file(disk, path).context("read", path);
    let write_error = |error| Error::io("write the dump", path, error);
    writeln!(out, "Dumping {}", name.escape_default()).map_err(write_error)?;
    let base = leading_offset(&name).unwrap_or(0);
    let quarantined_from = name.split('.').nth(2).and_then(|file_pos| file_pos.parse().ok());
    let printed = match format {
        Format::Batches => dump_log(&*file, base, quarantined_from.unwrap_or(0), options, out),
        Format::OffsetIndex => dump_index(SegmentFile::OffsetIndex, &read_contents()?, base, out),
        Format::TimeIndex => dump_index(SegmentFile::TimeIndex, &read_contents()?, base, out),
        Format::TxnIndex => dump_txn_index(&read_contents()?, base, out),
        Format::Snapshot => dump_snapshot(&read_contents()?, out),
        _ => dump_text(&read_contents()?, out),
    };
    printed.map_err(write_error)
}

/// Formats optional bytes on one line: as `null`, as quoted and escaped text, or in hexadecimal.
pub(super) struct DisplayBytes<'a> {
    pub(super) bytes: Option<&'a [u8]>,
    pub(super) hex: bool,
}

impl fmt::Display for DisplayBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes {
            None => f.write_str("null"),
            Some(bytes) if self.hex => {
                f.write_str("0x")?;
                bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
            Some(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
        }
    }
}
