//! The offsets of a log that have records. The others belong to transaction markers, aborted records and the gaps of compaction.

use std::ops::Range;

use crate::cap::Cap;
use crate::collections::{SharedSort, SortedMap};
use crate::log::log::Log;
use crate::log::producer::aborted_txns::read_marker;
use crate::record::{Batch, BatchHeader, ControlType};
use crate::segment::{ReadFailure, Segment};
use crate::sync::Arc;
use crate::types::Offset;

/// The number of spans that are kept apart. Beyond it, the oldest ones are joined.
const SPANS_MAX: Cap<usize> = Cap::new(512, 8);

/// A range of offsets, and the number of records in it.
#[derive(Clone, Debug)]
struct Span {
    offsets: Range<Offset>,
    count: u64,
}

impl Span {
    fn full(offsets: Range<Offset>) -> Self {
        Span { count: len_of(&offsets), offsets }
    }

    fn is_full(&self) -> bool {
        self.count == len_of(&self.offsets)
    }

    fn join(&mut self, other: &Span) {
        self.offsets = self.offsets.start.min(other.offsets.start)..self.offsets.end.max(other.offsets.end);
        self.count += other.count;
    }

    fn within(&self, offsets: &Range<Offset>) -> Option<Span> {
        let offsets = self.offsets.start.max(offsets.start)..self.offsets.end.min(offsets.end);
        Some(Span { count: self.count.min(len_of(&offsets)), offsets }).filter(|span| 0 < span.count)
    }
}

fn len_of(offsets: &Range<Offset>) -> u64 {
    u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0)
}

/// The records in a range of offsets. Their number is exact for the whole range, and an upper bound for a part that divides a span.
#[derive(Debug, Default)]
pub(super) struct RecordSpans(Vec<Span>);

impl RecordSpans {
    /// Describes `offsets` that all have a record.
    pub(super) fn full(offsets: Range<Offset>) -> Self {
        RecordSpans(vec![Span::full(offsets)])
    }

    fn push(&mut self, span: Span) {
        match self.0.last_mut() {
            Some(last) if last.offsets.end == span.offsets.start && last.is_full() && span.is_full() => {
                last.join(&span)
            }
            _ => self.0.push(span),
        }
        if SPANS_MAX.get() < self.0.len() {
            self.join_older_half();
        }
    }

    fn join_older_half(&mut self) {
        self.0.shared_sort_by_key(|span| span.offsets.start);
        let newer = self.0.split_off(self.0.len() / 2);
        let mut older = std::mem::take(&mut self.0).into_iter();
        while let Some(mut span) = older.next() {
            older.next().inspect(|next| span.join(next));
            self.0.push(span);
        }
        self.0.extend(newer);
    }

    pub(super) fn append(&mut self, later: RecordSpans) {
        for span in later.0 {
            self.push(span);
        }
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        self.0 = self.0.iter().filter_map(|span| span.within(&(0..end))).collect();
    }

    /// Returns the offsets from the first to the last record within `offsets`, and the number of those records.
    pub(super) fn within(&self, offsets: &Range<Offset>) -> Option<(Range<Offset>, u64)> {
        let mut parts = self.0.iter().filter_map(|span| span.within(offsets));
        let mut all = parts.next()?;
        parts.for_each(|part| all.join(&part));
        Some((all.offsets, all.count))
    }
}

/// The state of a walk over batch headers.
#[derive(Default)]
struct SpanCollector {
    spans: RecordSpans,
    /// The records of each producer's transaction whose marker has not been reached.
    undecided: SortedMap<i64, RecordSpans>,
    /// The offset after the last batch that was added.
    end: Offset,
}

impl SpanCollector {
    fn add_segment(&mut self, segment: &Arc<Segment>, offsets: &Range<Offset>) -> Result<(), ReadFailure> {
        let (reader, end) = segment.reader_to_end()?;
        let Some((mut file_pos, _)) = reader.find_batch(self.end, end)? else { return Ok(()) };
        let mut headers = reader.headers(end);
        while let Some(header) = headers.header_at(file_pos)?.filter(|header| header.base_offset() < offsets.end) {
            let span = Span {
                offsets: header.base_offset()..header.next_offset(),
                count: header.record_count().unsigned_abs().into(),
            };
            match (span.within(offsets), header.producer_id().filter(|_| header.is_transactional())) {
                (Some(_), Some(producer)) if header.is_control() => {
                    let bytes = reader.batch_bytes(file_pos, header)?;
                    let marker = Batch::parse_first(&bytes).ok().flatten().map(|batch| read_marker(&batch));
                    let ended =
                        self.undecided.remove(&producer).filter(|_| marker != Some(Ok(Some(ControlType::Abort))));
                    self.spans.append(ended.unwrap_or_default());
                }
                (Some(span), Some(producer)) => self.undecided.entry(producer).or_default().push(span),
                (Some(span), None) if !header.is_control() => self.spans.push(span),
                _ => {}
            }
            self.end = header.next_offset();
            file_pos += header.size() as u32;
        }
        Ok(())
    }
}

impl Log {
    /// Returns the offsets from the first to the last record that the log has within `offsets`, and the number of those records.
    pub(crate) fn records_within(&self, offsets: Range<Offset>) -> Option<(Range<Offset>, u64)> {
        let offsets = offsets.start.max(self.log_start())..offsets.end;
        self.record_spans(offsets.clone()).within(&offsets)
    }

    /// Finds the records at `offsets`. An unreadable offset counts as a record.
    ///
    /// Reading all headers would load a cold segment just to delete it. So that happens only if compaction has left gaps there, or
    /// if the first or the last batch belongs to a transaction.
    pub(super) fn record_spans(&self, offsets: Range<Offset>) -> RecordSpans {
        let is_plain = |offset| self.header_of(offset).is_none_or(|it| !it.is_transactional() && 0 < it.record_count());
        if offsets.is_empty()
            || self.offset_gaps_allowed_below() <= offsets.start && is_plain(offsets.start) && is_plain(offsets.end - 1)
        {
            return RecordSpans::full(offsets);
        }
        let view = self.view.load_full();
        let mut collector = SpanCollector { end: offsets.start, ..SpanCollector::default() };
        for segment in view.segments_from(offsets.start).iter().take_while(|segment| segment.base() < offsets.end) {
            collector.end = offsets.start.max(segment.base());
            if collector.add_segment(segment, &offsets).is_err() {
                collector.spans.push(Span::full(collector.end..segment.written_end().offset.min(offsets.end)));
            }
        }
        for undecided in collector.undecided.into_values() {
            collector.spans.append(undecided);
        }
        collector.spans
    }

    fn header_of(&self, offset: Offset) -> Option<BatchHeader> {
        let view = self.view.load_full();
        let segment = view.segments_from(offset).first()?;
        Some(segment.reader().ok()?.find_batch(offset, segment.visible_end()).ok()??.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_and_newest_counts_stay_exact_when_spans_are_joined() {
        let mut spans = RecordSpans::default();
        for start in (0..30_000).step_by(3) {
            spans.append(RecordSpans::full(start..start + 2));
        }
        assert!(spans.0.len() <= SPANS_MAX.get());
        assert_eq!(spans.within(&(0..30_000)), Some((0..29_999, 20_000)));
        assert_eq!(spans.within(&(29_993..30_000)), Some((29_994..29_999, 4)));
        assert_eq!(spans.within(&(29_999..30_000)), None);
    }
}
