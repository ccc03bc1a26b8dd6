//! yaque: a file-based queue of length-prefixed records.
//!
//! A record is in the page cache when the call returns. It is never synced, and can only be read sequentially. Records
//! have no checksums.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use yaque::queue::QueueIter;
use yaque::{Sender, recovery};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const YAQUE: Engine = Engine { name: "yaque", waits: true, syncs: false, open, create_partitioned: None };

struct Yaque {
    dir: PathBuf,
    sender: Mutex<Sender>,
}

fn open(dir: &Path, _: LogOptions) -> Result<Box<dyn Log>> {
    if dir.join("send.lock").exists() {
        recovery::recover(dir)?; // a process died with the queue open
    }
    Ok(Box::new(Yaque { dir: dir.to_owned(), sender: Mutex::new(Sender::open(dir)?) }))
}

impl Log for Yaque {
    fn writer(&self) -> Result<Writer<'_>> {
        let mut sender = self.sender.lock();
        Ok(Box::new(move |records| match records {
            [record] => sender.try_send(record).map_err(|error| format!("{error:?}").into()),
            _ => sender.try_send_batch(records).map_err(|error| format!("{error:?}").into()),
        }))
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        for record in QueueIter::open(&self.dir)? {
            visit(&record?);
        }
        Ok(())
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}
