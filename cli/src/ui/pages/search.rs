//! Reading and filtering the records of a topic, within a budget for each request.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use maud::Html;
use memchr::memmem::Finder;
use thalweg::admin::TopicDescription;
use thalweg::fetch::{Partition, Record};
use thalweg::{ErrorKind, FetchOptions, IsolationLevel, Offset, Timestamp};

use crate::failure::CommandError;
use crate::position::Position;
use crate::ui::http::{Refusal, Request, Result};
use crate::ui::view::payload::preview;
use crate::ui::view::widgets::ROWS_PER_PAGE;

/// The time after which a request stops reading. It always reads at least one batch, so that a search makes progress.
const TIME_BUDGET: Duration = Duration::from_millis(40);

/// The work that a request does however long it takes, in bytes, so that a busy machine does not cut a small page short.
const WORK_BYTES_MIN: usize = 512 << 10;

/// The work of opening a partition, expressed in bytes.
const OPEN_WORK_BYTES: usize = 64 << 10;

/// The work of a fetch besides its bytes. It limits a search through a damaged range, in which every fetch fails.
const FETCH_WORK_BYTES: usize = 4 << 10;

const FETCH_BYTES: usize = 256 << 10;

/// The number of partitions whose newest records are merged.
pub(super) const MERGED_PARTITIONS_MAX: i32 = 32;

/// How many of a partition's newest offsets a filter examines while following.
const FOLLOWED_OFFSETS: i64 = 2000;

pub(super) struct Filter<'a> {
    key: Option<&'a [u8]>,
    text: Option<Finder<'a>>,
}

impl<'a> Filter<'a> {
    pub(super) fn from_request(request: &'a Request) -> Self {
        Filter { key: request.field("key").map(str::as_bytes), text: request.field("text").map(Finder::new) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.key.is_none() && self.text.is_none()
    }

    fn matches(&self, record: &Record<'_>) -> bool {
        self.key.is_none_or(|key| record.key() == Some(key))
            && self.text.as_ref().is_none_or(|text| searched_parts(record).any(|part| text.find(part).is_some()))
    }
}

fn searched_parts<'a>(record: &Record<'a>) -> impl Iterator<Item = &'a [u8]> {
    [record.value(), record.key()].into_iter().chain(record.headers().map(|header| header.value())).flatten()
}

pub(super) struct Row {
    pub(super) partition: i32,
    pub(super) offset: Offset,
    pub(super) timestamp: Timestamp,
    pub(super) key: Html,
    pub(super) value: Html,
}

#[derive(Default)]
pub(super) struct Found {
    pub(super) rows: Vec<Row>,
    pub(super) examined: u64,
    /// The partition in which the search continues, with the offset if it has begun there.
    pub(super) next: Option<(i32, Option<Offset>)>,
    /// The first error of a part that was skipped.
    pub(super) damage: Option<String>,
}

pub(super) struct Search<'a> {
    request: &'a Request,
    topic: &'a TopicDescription,
    filter: Filter<'a>,
    deadline: Instant,
    /// The work so far. Records count when they are fetched and again when they are examined, since they may be compressed.
    work_bytes: usize,
    found: Found,
}

impl<'a> Search<'a> {
    pub(super) fn new(request: &'a Request, topic: &'a TopicDescription, filter: Filter<'a>) -> Self {
        Search {
            request,
            topic,
            filter,
            deadline: Instant::now() + TIME_BUDGET,
            work_bytes: 0,
            found: Found::default(),
        }
    }

    /// Reads the partitions one after another, each from `from`. The first one starts at `resume_at` instead, if that is given.
    pub(super) fn forward(
        mut self,
        partitions: Range<i32>,
        from: Position,
        mut resume_at: Option<Offset>,
    ) -> Result<Found> {
        for number in partitions.clone() {
            if number != partitions.start && (self.is_out_of_time() || self.found.rows.len() == ROWS_PER_PAGE) {
                self.found.next = Some((number, None));
                break;
            }
            let resume_at = resume_at.take();
            let Some(partition) = self.open(number)? else { continue };
            let end = partition.last_stable_offset()?;
            let start = resume_at.map_or_else(|| resolve(from, &partition, end), Ok)?;
            let mut rows = std::mem::take(&mut self.found.rows);
            let stopped_at = self.scan(&partition, start..end, |record| {
                if rows.len() == ROWS_PER_PAGE {
                    return ControlFlow::Break(());
                }
                rows.push(row(number, record));
                ControlFlow::Continue(())
            })?;
            self.found.rows = rows;
            if stopped_at < end {
                self.found.next = Some((number, Some(stopped_at)));
                break;
            }
        }
        Ok(self.found)
    }

    /// Merges the newest records of the partitions, newest first.
    pub(super) fn newest(mut self, partitions: Range<i32>) -> Result<Found> {
        let share = TIME_BUDGET / u32::try_from(partitions.len()).unwrap_or(1).max(1);
        let depth = if self.filter.is_empty() { ROWS_PER_PAGE as i64 } else { FOLLOWED_OFFSETS };
        for number in partitions {
            let Some(partition) = self.open(number)? else { continue };
            let (start, mut end) = (partition.log_start()?, partition.last_stable_offset()?);
            let (oldest, mut step, mut rows) = (start.max(end - depth), 8, VecDeque::new());
            // The range grows backward, so that the newest records are shown even if they use up the budget.
            let partition_deadline = Instant::now() + share;
            while oldest < end && rows.len() < ROWS_PER_PAGE && (step == 8 || !self.has_passed(partition_deadline)) {
                let (from, mut older) = (oldest.max(end - step), VecDeque::new());
                self.deadline = if step == 8 { Instant::now() + TIME_BUDGET } else { partition_deadline };
                let stopped_at = self.scan(&partition, from..end, |record| {
                    older.truncate(ROWS_PER_PAGE - 1);
                    older.push_front(row(number, record));
                    ControlFlow::Continue(())
                })?;
                if stopped_at < end && step != 8 {
                    break; // the rows would have a gap
                }
                rows.append(&mut older);
                (end, step) = (from, 2 * step);
            }
            self.found.rows.extend(rows);
        }
        // The order of one partition is that of its offsets, whatever the timestamps say.
        if self.found.rows.iter().any(|row| row.partition != self.found.rows[0].partition) {
            self.found.rows.sort_by_key(|row| std::cmp::Reverse(row.timestamp));
        }
        self.found.rows.truncate(ROWS_PER_PAGE);
        Ok(self.found)
    }

    fn is_out_of_time(&self) -> bool {
        self.has_passed(self.deadline)
    }

    fn has_passed(&self, deadline: Instant) -> bool {
        WORK_BYTES_MIN <= self.work_bytes && deadline < Instant::now()
    }

    /// Opens a partition, or notes why it is skipped.
    fn open(&mut self, number: i32) -> Result<Option<std::sync::Arc<Partition>>> {
        self.work_bytes += OPEN_WORK_BYTES;
        let opened = self.request.dashboard.directory.partition(self.request.snapshot.reader()?, self.topic, number);
        Ok(opened.map_err(|refusal| _ = self.found.damage.get_or_insert(refusal.message)).ok())
    }

    /// Passes the matching committed records to `visit`, and returns the offset at which it has stopped.
    fn scan(
        &mut self,
        partition: &Partition,
        offsets: Range<Offset>,
        mut visit: impl FnMut(&Record<'_>) -> ControlFlow<()>,
    ) -> Result<Offset> {
        let options = FetchOptions::new().max_bytes(FETCH_BYTES).isolation_level(IsolationLevel::ReadCommitted);
        let mut offset = offsets.start.max(partition.log_start()?);
        while offset < offsets.end {
            let before = offset;
            self.work_bytes += FETCH_WORK_BYTES;
            let mut read = || -> thalweg::Result<ControlFlow<()>> {
                let fetched = partition.fetch(offset, &options)?;
                self.work_bytes += fetched.len();
                let mut batches = fetched.batches(true);
                while let Some(records) = batches.next_batch()? {
                    for record in records.take_while(|record| record.offset() < offsets.end) {
                        self.work_bytes += searched_parts(&record).map(<[u8]>::len).sum::<usize>() + 8;
                        if self.filter.matches(&record) && visit(&record).is_break() {
                            offset = record.offset();
                            return Ok(ControlFlow::Break(()));
                        }
                        (offset, self.found.examined) = (record.offset() + 1, self.found.examined + 1);
                    }
                    if offsets.end <= offset || before < offset && self.is_out_of_time() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                offset = if before < fetched.next_offset() { fetched.next_offset() } else { offsets.end };
                Ok(ControlFlow::Continue(()))
            };
            match read() {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => break,
                Err(error) => match error.kind() {
                    ErrorKind::CorruptRecord { offset: corrupt, .. } => {
                        offset = offset.max(*corrupt).saturating_add(1);
                        self.found.damage.get_or_insert(error.to_string());
                    }
                    ErrorKind::OffsetOutOfRange { log_start, .. } if offset < *log_start => offset = *log_start,
                    _ => return Err(error.into()),
                },
            }
            if self.is_out_of_time() {
                break;
            }
        }
        Ok(offset)
    }
}

fn resolve(position: Position, partition: &Partition, end: Offset) -> Result<Offset> {
    let offset = position.check_unambiguous(end).and_then(|()| position.offset_in(partition, || Ok(end)));
    offset.map_err(|error| match error {
        CommandError::Usage(message) => Refusal::bad_input(message),
        CommandError::Failed(message) | CommandError::Damage(Some(message)) => Refusal::failed(message),
        CommandError::Damage(None) | CommandError::BrokenPipe => Refusal::failed("The position cannot be looked up."),
    })
}

fn row(partition: i32, record: &Record<'_>) -> Row {
    let show = |bytes: Option<&[u8]>| preview(bytes, bytes.map_or(0, <[u8]>::len));
    Row {
        partition,
        offset: record.offset(),
        timestamp: record.timestamp(),
        key: show(record.key()),
        value: show(record.value()),
    }
}
