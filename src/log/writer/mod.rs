//! Who appends to a log: one caller at a time, at the end of the active segment.
//!
//! An append goes where the active segment ends, or to a [new one](roll), with offsets that follow those before.

mod append;
mod mapped_append;
mod roll;

use std::time::Duration;

use self::mapped_append::Storing;
use super::producer::manager::Producers;
use crate::segment::{End, Segment, SegmentWriter};
use crate::sync::Arc;
use crate::types::Timestamp;

pub(crate) use append::Appended;

/// What belongs to whoever appends.
#[derive(Debug)]
pub(super) struct Writer {
    active: Arc<Segment>,
    /// What appends to it, from the first append of this process on.
    writing: Option<SegmentWriter>,
    /// When this process first appended to the active segment: its age where its records have no time.
    first_append: Option<Timestamp>,
    /// How much earlier than configured the active segment rolls by age; drawn when it is first needed.
    jitter: Option<Duration>,
    /// Whether a write to the active segment failed for another reason than a lack of space: the next one goes to a new
    /// file, because some file systems report success for the same place and read back zeros.
    must_roll: bool,
    /// The idempotent producers.
    producers: Producers,
    /// Which batches need not be written.
    storing: Storing,
    /// Whether the log was closed: no appends any more.
    closed: bool,
}

impl Writer {
    /// One that appends to `active`, once there is something to append.
    pub(super) fn new(active: Arc<Segment>, producers: Producers) -> Self {
        Writer {
            active,
            writing: None,
            first_append: None,
            jitter: None,
            must_roll: false,
            producers,
            storing: Storing::default(),
            closed: false,
        }
    }

    /// Where the next batch goes.
    pub(super) fn end(&self) -> End {
        self.active.written()
    }

    /// What is known of idempotent producers.
    pub(super) fn producers(&mut self) -> &mut Producers {
        &mut self.producers
    }

    /// Whether nothing is appended any more.
    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Lets nothing be appended any more. Returns whether that was so.
    pub(super) fn close(&mut self) -> bool {
        self.stop_storing();
        if let Some(writing) = self.writing.as_ref().filter(|_| !self.closed) {
            writing.finish();
        }
        std::mem::replace(&mut self.closed, true)
    }

    /// Lets go of the active segment's file; the next append would open it again.
    pub(super) fn let_go(&mut self) {
        self.stop_storing();
        self.writing = None;
    }
}
