//! Dead letters through a [`Connection`]. A filter runs in the caller's process, which then names the selected letters.

use super::connection::Connection;
use crate::broker::Broker;
use crate::collections::HashSet;
use crate::error::{Error, Result};
use crate::ipc::{calls, wire_struct};
use crate::queue::{DeadLetter, JobPosition, Redriven, content_bytes};
use crate::types::{ConsumedRecord, Offset, Timestamp};

/// The size at which the owner ends a page, and how many letters it reads at a time until then.
const PAGE_BYTES: usize = 1 << 20;
const LETTERS_PER_READ: usize = 32;

/// The bytes that a letter counts toward a page, in addition to its content.
const LETTER_OVERHEAD_BYTES: usize = 512;

/// The number of letters that one request selects. It fits the lowest limit on the size of a request.
const POSITIONS_PER_REQUEST: usize = 3000;

/// A record of a dead-letter topic. The timestamp tells it apart from one in a recreated topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LetterPosition {
    partition: i32,
    offset: Offset,
    timestamp: Timestamp,
}

impl LetterPosition {
    fn of(dead: &DeadLetter) -> Self {
        let ConsumedRecord { partition, offset, timestamp, .. } = &dead.letter;
        LetterPosition { partition: partition.partition(), offset: *offset, timestamp: *timestamp }
    }
}

impl From<&JobPosition> for LetterPosition {
    fn from(position: &JobPosition) -> Self {
        LetterPosition { partition: position.source, offset: position.offset, timestamp: position.timestamp }
    }
}

wire_struct! {
    LetterPosition { partition, offset, timestamp }
    Redriven { sent, missing, conflicts }
}

calls! {
    /// Returns up to `max` letters after a position. It returns none only at the end.
    83 Idempotent ListDeadLetters { group: String, after: Option<(i32, Offset)>, max: usize } -> Vec<ConsumedRecord> = |broker: &Broker| {
        let (mut page, mut size) = (Vec::<ConsumedRecord>::new(), 0);
        while page.len() < max && size < PAGE_BYTES {
            let after = page.last().map(|last| (last.partition.partition(), last.offset)).or(after);
            let letters = broker.dead_letters_after(&group, after, LETTERS_PER_READ.min(max - page.len()))?;
            if letters.is_empty() {
                break;
            }
            size += letters.iter().map(|dead| LETTER_OVERHEAD_BYTES + content_bytes(&dead.letter)).sum::<usize>();
            page.extend(letters.into_iter().map(|dead| dead.letter));
        }
        Ok(page)
    };
    84 AtMostOnce RedriveDeadLetters { group: String, letters: Vec<LetterPosition>, to: Option<String> } -> Redriven = |broker: &Broker| {
        broker.redrive(&group, is_one_of(letters), to.as_deref())
    };
    85 AtMostOnce DiscardDeadLetters { group: String, letters: Vec<LetterPosition> } -> usize = |broker: &Broker| {
        broker.discard(&group, is_one_of(letters))
    };
}

fn is_one_of(positions: Vec<LetterPosition>) -> impl Fn(&DeadLetter) -> bool {
    let positions: HashSet<_> = positions.into_iter().collect();
    move |dead| positions.contains(&LetterPosition::of(dead))
}

impl Connection {
    /// See [`Broker::dead_letters`].
    pub fn dead_letters(&self, group: &str) -> Result<Vec<DeadLetter>> {
        self.dead_letters_page(group, None, usize::MAX)
    }

    /// See [`Broker::dead_letters_page`].
    pub fn dead_letters_page(&self, group: &str, after: Option<&DeadLetter>, max: usize) -> Result<Vec<DeadLetter>> {
        let mut letters = Vec::new();
        self.visit_dead_letters(group, after, max, |dead| letters.push(dead))?;
        Ok(letters)
    }

    /// See [`Broker::redrive`].
    pub fn redrive(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        if let Some(broker) = self.broker() {
            return broker.redrive(group, filter, to);
        }
        self.redrive_in_parts(group, self.select_dead_letters(group, &filter)?, to)
    }

    /// Redrives the dead letters at the [given positions](crate::queue::BrowsedJob::dead_letter) to their queue. Unlike
    /// [`redrive`](Connection::redrive), it does not transfer the other letters to this process.
    #[doc(hidden)]
    pub fn redrive_at(&self, group: &str, letters: &[JobPosition]) -> Result<Redriven> {
        self.redrive_in_parts(group, letters.iter().map(LetterPosition::from).collect(), None)
    }

    /// Discards the dead letters at the given positions, and returns their number. See [`redrive_at`](Connection::redrive_at).
    #[doc(hidden)]
    pub fn discard_at(&self, group: &str, letters: &[JobPosition]) -> Result<usize> {
        self.discard_in_parts(group, letters.iter().map(LetterPosition::from).collect())
    }

    fn discard_in_parts(&self, group: &str, selected: Vec<LetterPosition>) -> Result<usize> {
        let discard = |letters| self.administer(DiscardDeadLetters { group: group.to_owned(), letters });
        self.split_into_requests(selected).into_iter().map(discard).sum()
    }

    fn redrive_in_parts(&self, group: &str, selected: Vec<LetterPosition>, to: Option<&str>) -> Result<Redriven> {
        let (mut total, mut first_error) = (Redriven::default(), None::<Error>);
        for letters in self.split_into_requests(selected) {
            match self.administer(RedriveDeadLetters { group: group.to_owned(), letters, to: to.map(str::to_owned) }) {
                Ok(part) => {
                    total.sent += part.sent;
                    total.missing += part.missing;
                    total.conflicts += part.conflicts;
                }
                Err(error) if error.is_owner_unreachable() => return Err(error),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        first_error.map_or(Ok(total), Err)
    }

    /// See [`Broker::discard`].
    pub fn discard(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool) -> Result<usize> {
        if let Some(broker) = self.broker() {
            return broker.discard(group, filter);
        }
        self.discard_in_parts(group, self.select_dead_letters(group, &filter)?)
    }

    /// Returns the positions of the letters that `filter` selects.
    fn select_dead_letters(&self, group: &str, filter: &dyn Fn(&DeadLetter) -> bool) -> Result<Vec<LetterPosition>> {
        let mut selected = Vec::new();
        self.visit_dead_letters(group, None, usize::MAX, |dead| {
            selected.extend(filter(&dead).then(|| LetterPosition::of(&dead)))
        })?;
        Ok(selected)
    }

    fn split_into_requests(&self, selected: Vec<LetterPosition>) -> Vec<Vec<LetterPosition>> {
        if selected.is_empty() {
            return vec![selected]; // the owner must still sync the letters that an earlier call has marked
        }
        // The owner scans all letters for each request.
        let fitting = self.request_bytes_max() / size_of::<LetterPosition>();
        let per_request = fitting.clamp(POSITIONS_PER_REQUEST, crate::ipc::Decoder::REQUEST_ITEMS_MAX);
        selected.chunks(per_request).map(<[_]>::to_vec).collect()
    }

    fn visit_dead_letters(
        &self,
        group: &str,
        after: Option<&DeadLetter>,
        mut max: usize,
        mut visit: impl FnMut(DeadLetter),
    ) -> Result<()> {
        let position = |letter: &ConsumedRecord| (letter.partition.partition(), letter.offset);
        let mut after = after.map(DeadLetter::position);
        loop {
            let page = self.administer(ListDeadLetters { group: group.to_owned(), after, max })?;
            (after, max) = (page.last().map(position), max.saturating_sub(page.len()));
            page.into_iter().filter_map(DeadLetter::new).for_each(&mut visit);
            if after.is_none() || max == 0 {
                return Ok(());
            }
        }
    }
}
