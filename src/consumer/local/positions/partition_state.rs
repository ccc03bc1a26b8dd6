//! A partition that a consumer reads: where it is read on, and what was fetched of it.

use super::position::Position;
use crate::client::OffsetAndMetadata;
use crate::config::{AutoOffsetReset, IsolationLevel};
use crate::consumer::records::Origin;
use crate::error::{Error, ErrorKind, Result};
use crate::group::has_yet_to_begin;
use crate::log::{Fetched, OffsetSpec, ReadAhead, RecordQueue, Records};
use crate::sync::Arc;
use crate::topic::{Partition, ReadMark};
use crate::types::{Offset, Timestamp};

/// A partition that a consumer reads.
#[derive(Debug)]
pub(crate) struct PartitionState {
    partition: Arc<Partition>,
    /// Says where it ends.
    level: IsolationLevel,
    position: Position,
    /// Whether the application wants no records for now.
    is_paused: bool,
    /// Fetched and not returned yet; begins at `position`.
    buffer: Option<Box<RecordQueue>>,
    read_ahead: ReadAhead,
    /// Records that polls have returned.
    records_consumed: u64,
    /// What the partition knows of it, where it reads for a group.
    read_mark: Option<Arc<ReadMark>>,
}

/// What it is, and what was fetched.
impl PartitionState {
    pub(super) fn new(
        partition: Arc<Partition>,
        group: Option<&Arc<str>>,
        level: IsolationLevel,
        position: Position,
        is_paused: bool,
    ) -> Self {
        PartitionState {
            read_mark: group.map(|group| partition.mark_for(group)),
            partition,
            level,
            position,
            is_paused,
            buffer: None,
            read_ahead: ReadAhead::default(),
            records_consumed: 0,
        }
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Records that polls have returned.
    pub(super) fn records_consumed(&self) -> u64 {
        self.records_consumed
    }

    /// Whether the partition was deleted. A group takes it from its members, and until then their polls do not fail by
    /// it; who has chosen it learns that it is gone.
    pub(crate) fn is_gone(&self) -> bool {
        self.partition.check_exists().is_err()
    }

    /// Whether records may be fetched and returned. Rule: Kafka's `SubscriptionState.isFetchable`.
    pub(crate) fn is_fetchable(&self) -> bool {
        !self.is_paused && self.position.offset().is_some()
    }

    /// Whether a fetch has nothing to do with it until the application resumes it.
    pub(super) fn is_idle(&self) -> bool {
        self.is_paused && self.buffer.is_none() && self.position.offset().is_some()
    }

    /// Whether it has fetched records that may be returned.
    pub(crate) fn is_ready(&self) -> bool {
        self.buffer.is_some() && self.is_fetchable()
    }

    /// Bytes of log that what was fetched keeps.
    pub(crate) fn fetched_bytes(&self) -> usize {
        self.buffer.as_ref().map_or(0, |buffer| buffer.fetched_bytes())
    }

    /// What was fetched is not for the application any more.
    pub(super) fn drop_fetched(&mut self) {
        self.buffer = None;
    }

    /// Takes note of a fetch without records: it has passed over a hole that compaction left at the end.
    pub(crate) fn pass_over(&mut self, fetched: &Fetched) {
        if let Position::At(_, leader_epoch) = self.position {
            self.position = Position::At(fetched.next_offset(), leader_epoch);
        }
    }

    /// Keeps what was fetched at its position.
    pub(crate) fn keep(&mut self, fetched: Fetched, checks_crcs: bool) {
        self.read_ahead.note(&fetched);
        self.mark_read(Some(fetched.next_offset()));
        self.buffer = Some(Box::new(RecordQueue::new(fetched, checks_crcs)));
    }

    /// Takes up to `count` records of those that were fetched, and moves behind them. What is damaged, and what is left when
    /// the last one was taken, is dropped.
    pub(crate) fn take(&mut self, count: usize) -> Result<Option<(Records, Origin)>> {
        let Some(buffer) = &mut self.buffer else { return Ok(None) };
        let taken = buffer.take(count);
        if taken.is_err() || buffer.is_empty() {
            self.buffer = None;
        }
        let records = taken?;
        let next = records.next_offset();
        let leader_epoch = self.partition.leader_epoch_at(next - 1);
        self.position = Position::At(next, leader_epoch);
        self.records_consumed += records.len() as u64;
        Ok(Some((records, Origin { leader_epoch, topic_id: Some(self.partition.topic_id()), delivery_count: None })))
    }

    /// Tells the partition that all below an offset was read, or is not wanted.
    fn mark_read(&self, next: Option<Offset>) {
        if let (Some(mark), Some(next)) = (&self.read_mark, next) {
            mark.set(next);
        }
    }
}

/// Where it is read on.
impl PartitionState {
    pub(crate) fn position(&self) -> Position {
        self.position
    }

    /// Goes elsewhere; what was fetched for another place is dropped.
    pub(super) fn move_to(&mut self, position: Position) {
        self.position = position;
        self.buffer = None;
        self.mark_read(position.offset());
    }

    /// Where it is read on if nothing is committed, with the leader epoch of the record before that: where it was, or where the
    /// application has moved it to.
    pub(super) fn place(&self) -> Option<(Offset, Option<i32>)> {
        let found = match self.position {
            Position::Unknown => None,
            Position::At(..) | Position::Left(..) => Some(self.position),
            Position::Reset(wanted) => reset(&self.partition, self.level, wanted).ok()?,
            Position::Unchecked(offset, leader_epoch) => {
                checked(&self.partition, self.level, (offset, leader_epoch), AutoOffsetReset::None).ok()?
            }
        };
        match found? {
            Position::At(offset, leader_epoch) | Position::Left(offset, leader_epoch) => Some((offset, leader_epoch)),
            _ => None,
        }
    }

    /// Finds out the position, which may be nowhere: `committed` counts if nobody has said another, `policy` if there is
    /// nothing committed or if what was read is gone. `is_new` says that the group had subscribed before the
    /// partition came.
    ///
    /// Rule: Kafka's `ClassicKafkaConsumer.updateFetchPositions`.
    pub(super) fn resolve(
        &mut self,
        committed: Option<OffsetAndMetadata>,
        policy: AutoOffsetReset,
        is_new: bool,
    ) -> Result<Option<Offset>> {
        let is_new = is_new || committed.as_ref().is_some_and(has_yet_to_begin);
        let committed = committed.filter(|committed| !has_yet_to_begin(committed));
        if let (Position::Unknown | Position::Left(..), Some(committed)) = (self.position, committed) {
            self.position = committed.into();
        }
        let found = match self.position {
            Position::At(..) => Some(self.position),
            Position::Unchecked(offset, leader_epoch) => {
                checked(&self.partition, self.level, (offset, leader_epoch), policy)?
            }
            Position::Reset(wanted) => reset(&self.partition, self.level, wanted)?,
            Position::Unknown if is_new && policy != AutoOffsetReset::None => {
                reset(&self.partition, self.level, AutoOffsetReset::Earliest)?
            }
            Position::Unknown => reset(&self.partition, self.level, policy)?,
            Position::Left(offset, leader_epoch) => {
                reset(&self.partition, self.level, policy)?.map(|found| match found {
                    Position::At(found, _) if offset < found => Position::At(offset, leader_epoch),
                    found => found,
                })
            }
        };
        self.position = found.unwrap_or(self.position);
        self.mark_read(self.position.offset());
        Ok(self.position.offset())
    }

    /// Moves a position that is not in the log to where `policy` leads.
    ///
    /// # Errors
    ///
    /// `error` itself if it says something else, or if there is no policy.
    pub(crate) fn reset_after(&mut self, error: Error, policy: AutoOffsetReset) -> Result<()> {
        let ErrorKind::OffsetOutOfRange { requested, log_end, .. } = *error.kind() else { return Err(error) };
        self.partition.note_unread();
        let Some(to) = reset(&self.partition, self.level, policy)? else { return Err(error) };
        let (partition, offset) = (self.partition.name(), to.offset());
        if log_end < requested {
            // The application has seen records that are not there any more, or was told to begin where nothing is.
            tracing::warn!(%partition, requested, log_end, offset, "a position above the log end is reset");
            self.partition.fetch_limits().note_position_above_end();
        } else {
            tracing::info!(%partition, requested, offset, "a position below the log start is reset");
        }
        self.move_to(to);
        Ok(())
    }

    /// Number of records between the position and the end.
    pub(crate) fn lag(&self) -> Option<u64> {
        let (position, start) = (self.position.offset()?, self.partition.log_start().ok()?);
        let end = self.partition.end_at(self.level).ok()?;
        Some(u64::try_from(end - position.max(start)).unwrap_or(0)) // what is deleted does not come any more
    }

    /// Number of records between the log start and the position: when there are none, retention catches up with the reader.
    pub(super) fn lead(&self) -> Option<u64> {
        let (position, start) = (self.position.offset()?, self.partition.log_start().ok()?);
        Some(u64::try_from(position - start).unwrap_or(0))
    }
}

/// Where `policy` leads now; `None` if it leads nowhere.
fn reset(partition: &Partition, level: IsolationLevel, policy: AutoOffsetReset) -> Result<Option<Position>> {
    let offset = match policy {
        AutoOffsetReset::Earliest => partition.log_start()?,
        AutoOffsetReset::Latest => partition.end_at(level)?,
        AutoOffsetReset::ByDuration(age) => {
            let end = partition.end_at(level)?; // asked before: what comes meanwhile is young enough
            let age = Timestamp::try_from(age.as_millis()).unwrap_or(Timestamp::MAX);
            let since = OffsetSpec::Timestamp(partition.clock().now().saturating_sub(age));
            partition.list_offset(since)?.map_or(end, |found| found.offset.min(end))
        }
        AutoOffsetReset::None => return Ok(None),
    };
    Ok(Some(Position::At(offset, None)))
}

/// Makes sure that the log still has what was read before an offset, where the records were of a leader epoch. After a crash
/// it may have lost the last ones, and given their offsets to others in a later epoch: then the first offset that is not what
/// it was is the place to go on, or `policy` says where.
///
/// Rule: KIP-320, `SubscriptionState.maybeCompleteValidation`.
fn checked(
    partition: &Partition,
    level: IsolationLevel,
    (offset, leader_epoch): (Offset, i32),
    policy: AutoOffsetReset,
) -> Result<Option<Position>> {
    let diverges_at = match partition.log()?.end_of_epoch(leader_epoch).map(|(_, end)| end) {
        Some(end) if offset <= end => return Ok(Some(Position::At(offset, Some(leader_epoch)))),
        end => end,
    };
    if policy == AutoOffsetReset::None {
        let kind = ErrorKind::LogTruncation { requested: offset, leader_epoch, diverges_at };
        return Err(Error::new(kind).in_partition(partition.name()));
    }
    let name = partition.name();
    tracing::warn!(partition = %name, offset, leader_epoch, diverges_at, "what was read is gone: its position is reset");
    match diverges_at {
        Some(end) => Ok(Some(Position::At(end, None))),
        None => reset(partition, level, policy),
    }
}
