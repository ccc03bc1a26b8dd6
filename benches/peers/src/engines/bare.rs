//! The baseline without an engine: length-prefixed records in one file, without checksums, indexes or groups.
//!
//! Non-durable appends are copied into a memory map, which the page cache keeps if the process dies. Durable appends
//! accumulate while a sync runs, and are then written over prefilled zeros and synced together. The partitioned log
//! is one such file for all partitions.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{Advice, MmapMut};
use parking_lot::{Condvar, Mutex};
use rustix::fs::{FallocateFlags, fallocate};

use super::{Engine, Log, LogOptions, PartitionedLog, PartitionedOptions, PartitionedWriter, Visitor, Writer};
use crate::Result;

pub(super) const BARE: Engine =
    Engine { name: "bare loop", waits: true, syncs: true, open, create_partitioned: Some(create_partitioned) };

/// The size of the length prefix in bytes.
const HEADER: usize = 4;

fn open(dir: &Path, usage: LogOptions) -> Result<Box<dyn Log>> {
    let path = dir.join("log");
    let is_new = !path.exists();
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    let size = usage.expected_bytes * 5 / 4; // spare for length prefixes and overshoot
    if usage.durable {
        if is_new {
            let zeros = vec![0; 1 << 20];
            (0..size).step_by(zeros.len()).try_for_each(|pos| file.write_all_at(&zeros, pos as u64))?;
            file.sync_all()?;
        }
        return Ok(Box::new(Synced { file, pending: Mutex::default(), written: Condvar::new() }));
    }
    if is_new {
        fallocate(&file, FallocateFlags::empty(), 0, size as u64)?;
    }
    let bytes = map(&file)?;
    let end = records(&bytes).map(|record| HEADER + record.len()).sum();
    Ok(Box::new(Mapped { file, log: Mutex::new(Stored { bytes, end }) }))
}

fn map(file: &File) -> Result<MmapMut> {
    #[expect(unsafe_code, reason = "the file is mapped")]
    // SAFETY: no other process uses the file, nothing truncates it, and bytes are read only after they were written.
    let bytes = unsafe { MmapMut::map_mut(file)? };
    let _ = bytes.advise(Advice::HugePage); // not every system has huge pages
    Ok(bytes)
}

/// Returns the records up to the first length of zero.
fn records(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (length, remainder) = rest.split_first_chunk::<HEADER>()?;
        let (record, remainder) = remainder.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = remainder;
        (!record.is_empty()).then_some(record)
    })
}

/// The log whose appends survive a process crash.
struct Mapped {
    file: File,
    log: Mutex<Stored>,
}

struct Stored {
    bytes: MmapMut,
    end: usize,
}

impl Log for Mapped {
    fn writer(&self) -> Result<Writer<'_>> {
        let mut log = self.log.lock();
        Ok(Box::new(move |records| {
            let Stored { bytes, end } = &mut *log;
            for record in records {
                let slot = bytes.get_mut(*end..*end + HEADER + record.len()).ok_or("the file is full")?;
                slot[HEADER..].copy_from_slice(record);
                slot[..HEADER].copy_from_slice(&(record.len() as u32).to_le_bytes());
                *end += slot.len();
            }
            Ok(())
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        records(&self.log.lock().bytes).for_each(visit);
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let log = self.log.lock();
        let size = records(&log.bytes).next().map_or(0, |first| HEADER + first.len());
        visit(records(&log.bytes[number as usize * size..log.end]).next().ok_or("no such record")?);
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        let Stored { bytes, end } = self.log.into_inner();
        drop(bytes);
        Ok(self.file.set_len(end as u64)?)
    }
}

/// The log whose appends are durable.
struct Synced {
    file: File,
    pending: Mutex<Pending>,
    written: Condvar,
}

#[derive(Default)]
struct Pending {
    bytes: Vec<u8>,
    /// The file position for `bytes`. Earlier data is durable, unless it is currently being written.
    pos: u64,
    durable: u64,
    is_writing: bool,
}

impl Log for Synced {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            let mut pending = self.pending.lock();
            for record in records {
                pending.bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
                pending.bytes.extend_from_slice(record);
            }
            let end = pending.pos + pending.bytes.len() as u64;
            while pending.durable < end {
                if pending.is_writing {
                    self.written.wait(&mut pending);
                    continue;
                }
                let (bytes, pos) = (std::mem::take(&mut pending.bytes), pending.pos);
                pending.pos += bytes.len() as u64;
                pending.is_writing = true;
                drop(pending);
                let result = self.file.write_all_at(&bytes, pos).and_then(|()| self.file.sync_data());
                pending = self.pending.lock();
                pending.is_writing = false;
                self.written.notify_all();
                result?;
                pending.durable = pending.pos;
            }
            Ok(())
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        records(&map(&self.file)?).for_each(visit);
        Ok(())
    }

    fn read_range(&self, numbers: Range<u64>, visit: Visitor<'_>) -> Result<bool> {
        let bytes = map(&self.file)?;
        let size = records(&bytes).next().map_or(0, |first| HEADER + first.len());
        records(&bytes[numbers.start as usize * size..numbers.end as usize * size]).for_each(visit);
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

struct Partitioned {
    log: Box<dyn Log>,
    is_transactional: bool,
    count: AtomicU64,
}

fn create_partitioned(dir: &Path, options: PartitionedOptions) -> Result<Box<dyn PartitionedLog>> {
    let log = open(dir, LogOptions { durable: true, expected_bytes: options.expected_bytes })?;
    Ok(Box::new(Partitioned { log, is_transactional: options.is_transactional, count: AtomicU64::new(0) }))
}

impl PartitionedLog for Partitioned {
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        let (mut write, mut entry, mut position) = (self.log.writer()?, Vec::new(), 0_u64);
        Ok(Box::new(move |records| {
            entry.clear();
            for record in records {
                entry.push(record.partition);
                entry.extend_from_slice(&record.key);
                entry.extend_from_slice(record.value);
            }
            if self.is_transactional {
                position += 1;
                entry.push(thread);
                entry.extend_from_slice(&position.to_le_bytes());
            }
            write(std::slice::from_ref(&entry))?;
            self.count.fetch_add(records.len() as u64, Ordering::Relaxed);
            Ok(())
        }))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        self.log.close()?;
        Ok(self.count.into_inner())
    }
}
