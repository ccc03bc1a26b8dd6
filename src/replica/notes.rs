//! A file in the data directory to which the writer appends what it has learned from the store.
//!
//! The store has the truth, so an append is not synced, and a reader takes the intact records at the start. Each record has its length
//! and a checksum that continues the previous one. A record that a power cut has left behind a lost one therefore never counts.

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::entries::REPLICA_WRITER_TEMP;
use crate::sync::Arc;
use crate::sys::{
    Disk, DiskFile, SyncPoint, if_exists, is_shared_file_error, open_in_place, read_start, write_via_temporary,
};

/// The last byte is the version. A file of another version has no records.
const MAGIC: &[u8] = b"thalwegN\x01";

/// A file of records that is open for appending.
#[derive(Debug)]
pub(super) struct NoteFile {
    file: Arc<dyn DiskFile>,
    len: u64,
    crc: u32,
}

impl NoteFile {
    /// Returns the records in `path`, and the file if it can be continued. A missing file has no records.
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<(Vec<Bytes>, Option<Self>)> {
        if if_exists(disk.entry(path))?.is_none() {
            return Ok((Vec::new(), None));
        }
        let bytes = Bytes::from(read_start(disk, path, u32::MAX.into())?);
        let (mut records, mut len, mut crc) = (Vec::new(), MAGIC.len(), 0);
        while let Some((record, next_crc)) = bytes.get(len..).and_then(|rest| parse_record(rest, crc)) {
            (len, crc) = (len + 8 + record.len(), next_crc);
            records.extend(bytes.starts_with(MAGIC).then(|| bytes.slice_ref(record)));
        }
        let file = match (!records.is_empty()).then(|| open_in_place(disk, path)).transpose() {
            Err(error) if is_shared_file_error(&error) => None,
            file => file?,
        };
        Ok((records, file.map(|file| NoteFile { file, len: len as u64, crc })))
    }

    /// Durably replaces `path` with a file that has one record.
    pub(super) fn create(disk: &dyn Disk, path: &Path, record: &[u8]) -> io::Result<Self> {
        let (bytes, crc) = encode_record(record, 0);
        let (bytes, points) = ([MAGIC, &bytes].concat(), [SyncPoint::MetaProperties, SyncPoint::MetaPropertiesName]);
        write_via_temporary(disk, REPLICA_WRITER_TEMP, path, &bytes, points)?;
        Ok(NoteFile { file: open_in_place(disk, path)?, len: bytes.len() as u64, crc })
    }

    pub(super) fn append(&mut self, record: &[u8]) -> io::Result<()> {
        let (bytes, crc) = encode_record(record, self.crc);
        self.file.write_at(&bytes, self.len)?;
        (self.len, self.crc) = (self.len + bytes.len() as u64, crc);
        Ok(())
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }
}

fn continue_crc(crc: u32, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(record);
    hasher.finalize()
}

fn encode_record(record: &[u8], previous_crc: u32) -> (Vec<u8>, u32) {
    let crc = continue_crc(previous_crc, record);
    ([&(record.len() as u32).to_be_bytes()[..], &crc.to_be_bytes(), record].concat(), crc)
}

fn parse_record(bytes: &[u8], previous_crc: u32) -> Option<(&[u8], u32)> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (crc, rest) = rest.split_first_chunk()?;
    let (record, crc) = (rest.get(..u32::from_be_bytes(*len) as usize)?, u32::from_be_bytes(*crc));
    (!record.is_empty() && continue_crc(previous_crc, record) == crc).then_some((record, crc))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::RealDisk;

    #[test]
    fn record_behind_a_lost_one_does_not_come_back() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), RealDisk::default());
        let path = dir.path().join("notes");
        let mut file = NoteFile::create(&disk, &path, b"one").unwrap();
        let second = file.len();
        file.append(b"two").and_then(|()| file.append(b"old")).unwrap();
        file.file.write_at(&[0; 11], second).unwrap();
        let (records, file) = NoteFile::open(&disk, &path).unwrap();
        assert_eq!(records, ["one"]);
        file.unwrap().append(b"new").unwrap();
        assert_eq!(NoteFile::open(&disk, &path).unwrap().0, ["one", "new"]);
    }
}
