//! Requests out of the bytes of a connection.
//!
//! The buffer grows as bytes come, whatever size was announced. An idle connection has none.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::memory::{FREE, Memory, Portion};
use crate::server::protocol::{Api, Closing};

/// What a request is preceded by: its size.
const SIZE_LEN: usize = 4;

/// The largest request but a producer's. Decoded, it can take fifty times as much.
const DECODED_MAX: usize = 4 << 20;

/// While memory is short, a request that holds some has to grow by so many bytes in so much time.
const PACE_MIN: (usize, Duration) = (16 << 10, Duration::from_secs(3));

thread_local! {
    /// A buffer of [`FREE`] bytes for the next connection that has something to read on this thread.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What was read of a connection, and is not done with.
#[derive(Debug)]
pub(super) struct Frames<'m> {
    bytes: Vec<u8>,
    /// Where the first request begins in them.
    start: usize,
    memory: &'m Memory,
    portion: Portion<'m>,
    /// The length that a large request has to reach next, and by when.
    due: Option<(usize, Instant)>,
}

impl<'m> Frames<'m> {
    pub(super) fn new(memory: &'m Memory) -> Self {
        Frames { bytes: Vec::new(), start: 0, memory, portion: Portion::default(), due: None }
    }

    /// The first request without its size, if all of it is there.
    pub(super) fn first(&mut self, size_max: usize) -> Result<Option<&mut [u8]>, Closing> {
        let Some(size) = self.size() else { return Ok(None) };
        let rest = &mut self.bytes[self.start + SIZE_LEN..];
        let is_decoded = rest.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) != Api::Produce as i16);
        let size_max = if is_decoded { size_max.min(DECODED_MAX) } else { size_max };
        if size <= size_max {
            return Ok(rest.get_mut(..size));
        }
        Err(Closing::because(match size >> 16 {
            0x1603 => "the client speaks TLS, and this listener does not".to_owned(),
            _ => format!("a request announces {size} bytes, and {size_max} are allowed"),
        }))
    }

    /// Is done with the [first](Frames::first) request. Returns its part of the memory, for what was made of it.
    pub(super) fn pop(&mut self) -> Portion<'m> {
        self.start += SIZE_LEN + self.size().unwrap_or(0);
        self.give_back();
        std::mem::take(&mut self.portion) // a large request has its buffer to itself
    }

    /// Whether a part of the first request is there, and not all.
    pub(super) fn is_within_request(&self) -> bool {
        0 < self.len() && self.size().is_none_or(|size| self.len() < SIZE_LEN + size)
    }

    /// Whether the buffer has to grow before more is read. That can take until others give memory back.
    pub(super) fn is_full(&self) -> bool {
        0 < self.len() && self.len() == self.bytes.capacity()
    }

    /// Reads what has come, after [`first`](Frames::first) has accepted the size, or lets a [full](Frames::is_full) buffer grow.
    /// False if the client has closed. Nothing is lost if the future is dropped.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<bool, Closing> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        if let Some(size) = self.size().filter(|_| self.is_full()) {
            let capacity = (SIZE_LEN + size).min(8 * self.bytes.len());
            self.memory.cover(&mut self.portion, capacity).await;
            self.bytes.reserve_exact(capacity.saturating_sub(self.bytes.len()));
            self.due = None;
            return Ok(true);
        }
        if self.bytes.capacity() <= FREE {
            return Ok(self.fill(stream).await);
        }
        loop {
            let (len, time) = PACE_MIN;
            let due = self
                .due
                .filter(|(due, _)| self.len() < *due)
                .unwrap_or_else(|| (self.len() + len, Instant::now() + time));
            self.due = Some(due);
            match timeout_at(due.1, self.fill(stream)).await {
                Ok(is_open) => return Ok(is_open),
                Err(_) if self.memory.is_short() => {
                    return Err(Closing::because("a large request has stalled, and others need its memory"));
                }
                Err(_) => self.due = None,
            }
        }
    }

    async fn fill(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> bool {
        poll_fn(|context| {
            if self.bytes.capacity() == 0 {
                self.bytes = SPARE.take();
                self.bytes.reserve_exact(FREE);
            }
            let read = pin!(stream.read_buf(&mut self.bytes)).poll(context);
            self.give_back();
            read.map(|read| read.is_ok_and(|len| 0 < len))
        })
        .await
    }

    /// Lets go of the buffer if nothing is left in it.
    fn give_back(&mut self) {
        if self.len() == 0 {
            let mut bytes = std::mem::take(&mut self.bytes);
            self.start = 0;
            if bytes.capacity() == FREE {
                bytes.clear();
                SPARE.set(bytes);
            }
        }
    }

    /// Bytes that are not done with.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// What the first request announces. A negative size counts as a huge one.
    fn size(&self) -> Option<usize> {
        self.bytes[self.start..].first_chunk().map(|size| u32::from_be_bytes(*size) as usize)
    }
}
