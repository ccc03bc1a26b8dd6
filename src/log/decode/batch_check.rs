//! Whether a batch that was fetched is what was written, and whether its records are to be shown.

use super::crc_cache::{self, RightPart};
use crate::error::{Error, ErrorKind};
use crate::log::fetch::read::Fetched;
use crate::log::producer::aborted_txns::{Outcome, Transactions};
use crate::record::{Batch, Compression, Malformed};
use crate::segment::{bad_offsets, follows};
use crate::sys::prefetch;
use crate::types::Offset;

/// Checks batches of what was fetched, one after the other.
#[derive(Debug)]
pub(in crate::log) struct BatchCheck<'a> {
    pub(in crate::log) fetched: &'a Fetched,
    check_crcs: bool,
    /// Where the next batch has to begin; `None` before the first, which the fetch has looked at.
    expected: Option<Offset>,
}

/// A place between two batches of what was fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::log) struct Place {
    /// Number of the slice.
    pub(in crate::log) slice: usize,
    /// Bytes before the place in the slice.
    pub(in crate::log) position: usize,
    /// Whether records of the batch there have been shown, which is inflated piece by piece: the next offset tells how many.
    pub(in crate::log) is_within: bool,
}

impl Place {
    /// Whether nothing lies behind it.
    pub(in crate::log) fn is_end_of(self, fetched: &Fetched) -> bool {
        let slices = fetched.parts();
        slices.get(self.slice).is_none_or(|slice| slice.len() <= self.position) && slices.get(self.slice + 1).is_none()
    }
}

/// What of a batch is to be shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Shown {
    /// Its records have been checked where they lie.
    Plain,
    /// Its records have to be inflated and checked.
    Compressed(Compression),
    /// It has none for applications: it is a marker, or not committed.
    Nothing,
}

/// Why decoding stops before a batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) enum Unreadable {
    Malformed(Malformed),
    /// Whether it is committed is not known.
    UnknownOutcome,
    /// Enough was inflated before it.
    Full,
}

impl From<Malformed> for Unreadable {
    fn from(malformed: Malformed) -> Self {
        Unreadable::Malformed(malformed)
    }
}

/// What is known of a batch; committed, where nobody asks.
pub(in crate::log) fn outcome(transactions: Option<&Transactions>, batch: &Batch<'_>) -> Outcome {
    match transactions {
        Some(transactions) if batch.is_transactional() && !batch.is_control() => transactions.outcome(batch),
        _ => Outcome::Committed,
    }
}

/// What lies behind a batch. The processor is to fetch it while the records of the batch are looked at: a little for each of
/// them, since what is asked for at once holds up what is at hand.
#[derive(Clone, Debug)]
pub(in crate::log) struct Ahead<'a>(std::slice::Iter<'a, [u8; 128]>);

impl<'a> Ahead<'a> {
    pub(in crate::log) fn new(behind: &'a [u8]) -> Self {
        Ahead(behind.as_chunks().0.iter())
    }

    /// Has the next bytes brought near.
    #[inline(always)]
    pub(in crate::log) fn bring_near(&mut self) {
        if let Some(bytes) = self.0.next() {
            prefetch(bytes);
        }
    }
}

impl<'a> BatchCheck<'a> {
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool) -> Self {
        BatchCheck { fetched, check_crcs, expected: None }
    }

    /// The batch at `at`, and the rest of its slice; `None` behind the last. At the end of a slice `at` moves to the next one.
    pub(in crate::log) fn batch_at(&self, at: &mut Place) -> Result<Option<(Batch<'a>, &'a [u8])>, Malformed> {
        while let Some(slice) = self.fetched.parts().get(at.slice) {
            let bytes = slice.bytes().get(at.position..).unwrap_or_default();
            if bytes.is_empty() {
                *at = Place { slice: at.slice + 1, ..Place::default() };
                continue;
            }
            let batch = Batch::first(bytes)?.ok_or(Malformed::SizeBeyondEnd)?;
            return Ok(Some((batch, bytes.get(batch.size()..).unwrap_or_default())));
        }
        Ok(None)
    }

    /// What is known of the part of the next batch where the offset is that was asked for, if anything.
    pub(in crate::log) fn known_part(&self, batch: &Batch<'_>) -> Option<RightPart> {
        let may_be_known = self.is_entered_within(batch);
        may_be_known.then(|| crc_cache::find(batch, self.fetched.offset())).flatten()
    }

    /// Takes note of a batch that was compared for the sake of a part.
    pub(in crate::log) fn note_compared(&self, batch: &Batch<'_>) {
        if self.is_entered_within(batch) {
            crc_cache::note(batch);
        }
    }

    /// Whether records are passed over at the beginning of the next batch, and a part of it can be compared by itself.
    fn is_entered_within(&self, batch: &Batch<'_>) -> bool {
        self.is_first()
            && self.check_crcs
            && batch.base_offset() < self.fetched.offset()
            && batch.attributes().are_plain()
    }

    /// Checks the next batch but for its records. It is followed by the rest of its slice and then by the slice of a number. What
    /// is known to be right of it `is_enough`, and the rest not compared.
    pub(in crate::log) fn check(
        &self,
        batch: &Batch<'_>,
        rest: &[u8],
        next: usize,
        is_enough: bool,
    ) -> Result<Shown, Unreadable> {
        if self.reaches_too_far(batch, rest, next) {
            return Err(bad_offsets(batch).into());
        }
        let follows = self.expected.is_none_or(|expected| follows(batch, expected, self.fetched.gaps_below()));
        if !follows || batch.last_offset() < self.fetched.offset() {
            return Err(bad_offsets(batch).into());
        }
        if self.check_crcs && !is_enough {
            batch.verify_crc()?;
        }
        match outcome(self.fetched.transactions.as_deref(), batch) {
            Outcome::Committed => {}
            Outcome::NotCommitted => return Ok(Shown::Nothing),
            Outcome::Unknown => return Err(Unreadable::UnknownOutcome),
        }
        match batch.compression()? {
            _ if batch.is_control() => Ok(Shown::Nothing),
            Compression::None => Ok(Shown::Plain),
            compression => Ok(Shown::Compressed(compression)),
        }
    }

    /// Whether a batch that should begin at `expected`, which is what was asked for or where the one before ends, is all right,
    /// and all its records can be shown where they lie: nearly always. If not, [`check`](BatchCheck::check) tells why.
    #[inline]
    pub(in crate::log) fn is_usual(&self, batch: &Batch<'_>, expected: Offset) -> bool {
        batch.base_offset() == expected
            && self.fetched.gaps_below() <= expected
            && batch.next_offset() <= self.fetched.high_watermark()
            && batch.attributes().are_plain()
            && (!self.check_crcs || batch.verify_crc().is_ok())
    }

    /// Whether a batch says that it ends behind what can be seen; or, where there may be gaps, behind the beginning of what
    /// follows: no checksum covers its base offset, so it may lie where a gap seems to be, and who goes on where it says that
    /// it ends passes over records. Where there are no gaps the batch before tells its base.
    fn reaches_too_far(&self, batch: &Batch<'_>, rest: &[u8], next: usize) -> bool {
        let end = batch.next_offset();
        if self.fetched.high_watermark() < end {
            return true;
        }
        // By where it should begin: its own word for that is what is in doubt.
        let begin = self.expected.unwrap_or(self.fetched.offset()).min(batch.base_offset());
        let may_leave_gap = begin < self.fetched.gaps_below();
        may_leave_gap && self.begin_of(rest, next).is_some_and(|begin| begin < end)
    }

    #[cold]
    fn begin_of(&self, rest: &[u8], next: usize) -> Option<Offset> {
        let begin = |bytes| Batch::first(bytes).ok().flatten().map(|batch: Batch<'_>| batch.base_offset());
        if !rest.is_empty() {
            return begin(rest);
        }
        match self.fetched.parts().get(next) {
            Some(slice) => begin(slice.bytes()),
            None => self.fetched.behind(),
        }
    }

    /// The batch is done with: the next one begins at `next_offset`.
    pub(in crate::log) fn expect(&mut self, next_offset: Offset) {
        self.expected = Some(next_offset);
    }

    /// Whether no batch has been done with.
    pub(in crate::log) fn is_first(&self) -> bool {
        self.expected.is_none()
    }

    /// The error of the batch at `at`.
    #[cold]
    pub(in crate::log) fn error(&self, at: Place, unreadable: Unreadable) -> Error {
        let corrupt = |reason: String| {
            let offset = self.expected.unwrap_or(0).max(self.fetched.offset());
            ErrorKind::CorruptRecord { offset, reason }
        };
        let kind = match unreadable {
            Unreadable::Malformed(Malformed::UnsupportedCompression(codec)) => {
                ErrorKind::UnsupportedCompression { codec }
            }
            Unreadable::Malformed(malformed) => corrupt(malformed.to_string()),
            Unreadable::UnknownOutcome => corrupt(
                "the log is damaged where this transaction may have ended, so that it is not known whether it was \
                 committed; read_uncommitted shows its records"
                    .to_owned(),
            ),
            Unreadable::Full => corrupt("its records do not fit into memory".to_owned()), // never of the first batch
        };
        let error = Error::new(kind).in_partition(self.fetched.partition());
        match self.fetched.parts().get(at.slice) {
            Some(slice) => {
                error.at_file(&slice.segment.path()).at_file_pos(u64::from(slice.range.start) + at.position as u64)
            }
            None => error,
        }
    }
}
