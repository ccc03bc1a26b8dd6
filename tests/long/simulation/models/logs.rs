//! Records and transactions in two topics. Only the second is compacted, has a retention, or is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thalweg::Durability;
use thalweg::scheduler::reach;

use super::Restart;
use super::register::Register;
use crate::history::Moment;
use crate::plan::{Feature, Plan};

pub(crate) const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The index of a topic, and the number of a partition.
pub(crate) type Place = (usize, i32);

pub(crate) struct Logs {
    plan: Arc<Plan>,
    records: Vec<Record>,
    transactions: Vec<Transaction>,
    /// The group for which each transaction has an offset, if it has one.
    offset_groups: BTreeMap<usize, String>,
    log_starts: BTreeMap<Place, Register<i64>>,
    /// The lowest offset to which a crash may have truncated each log.
    truncated_to: BTreeMap<Place, i64>,
    /// The logs that have not been read since a crash may have truncated them.
    unaudited_losses: BTreeSet<Place>,
    /// The start of each attempt to delete the second topic, and its end if it has succeeded.
    deletions: Vec<(Moment, Option<Moment>)>,
    /// The records that were sent to the second topic before this moment may have been deleted with it.
    maybe_deleted_before: Moment,
    /// The logs of which a sync has failed in this process.
    failed: BTreeSet<Place>,
    process_start: Moment,
}

/// A record as its sender sees it.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) place: Place,
    pub(crate) key: String,
    pub(crate) padding: usize,
    /// Identifies a thread with its producer, whose records keep their order.
    pub(crate) sender: Moment,
    pub(crate) transaction: Option<usize>,
    pub(crate) at: Moment,
}

struct Record {
    sent: Sent,
    offset: Option<i64>,
    /// When this process knew the record to be written. With `acks=1`, it need not be visible or durable then.
    written: Option<Moment>,
    /// When the record was known to be in its log, unless a crash may have removed it since.
    stored: Option<Moment>,
    is_durable: bool,
    /// Why the record must not be in its log.
    absence: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transaction {
    /// It is open or aborted.
    Uncommitted,
    InDoubt,
    Committed(Moment),
}

/// The answer to a fetch or a poll.
pub(crate) struct Read {
    pub(crate) place: Place,
    pub(crate) start: Moment,
    pub(crate) is_committed_only: bool,
    /// The offsets of which it claims to have all records.
    pub(crate) offsets: Range<i64>,
    pub(crate) records: Vec<(i64, Vec<u8>)>,
}

impl std::fmt::Debug for Read {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} in {:?} of {:?}", self.numbers().collect::<Vec<_>>(), self.offsets, self.place)
    }
}

impl Read {
    pub(crate) fn numbers(&self) -> impl Iterator<Item = usize> {
        self.records.iter().map(|(_, value)| number_in(value))
    }
}

impl Sent {
    pub(crate) fn value(&self, number: usize) -> String {
        format!("{number}{}", ".".repeat(self.padding))
    }
}

pub(crate) fn number_in(value: &[u8]) -> usize {
    String::from_utf8_lossy(value).trim_end_matches('.').parse().expect("D6: a value is garbled")
}

impl Logs {
    pub(super) fn new(plan: &Arc<Plan>) -> Self {
        Logs {
            plan: Arc::clone(plan),
            records: Vec::new(),
            transactions: Vec::new(),
            offset_groups: BTreeMap::new(),
            log_starts: BTreeMap::new(),
            truncated_to: BTreeMap::new(),
            unaudited_losses: BTreeSet::new(),
            deletions: Vec::new(),
            maybe_deleted_before: Moment::default(),
            failed: BTreeSet::new(),
            process_start: Moment::default(),
        }
    }

    pub(crate) fn send(&mut self, sent: Sent) -> usize {
        let absence = self.failed.contains(&sent.place).then_some("it was sent after a failed sync (D10)");
        self.records.push(Record { sent, offset: None, written: None, stored: None, is_durable: false, absence });
        self.records.len() - 1
    }

    /// Records that a record was written at `offset`, so that it survives a kill (D3).
    pub(crate) fn confirm_write(&mut self, number: usize, offset: i64, now: Moment) {
        let record = &mut self.records[number];
        assert!(record.absence.is_none(), "record#{number} is in its log, but {}", record.absence.unwrap());
        let known = *record.offset.get_or_insert(offset);
        assert!(known == offset, "D6: record#{number} has the offsets {known} and {offset}");
        record.written.get_or_insert(now);
    }

    /// Records that a record was acknowledged or read at `offset`. In mode `Fsync`, either shows that it is durable (D1, D4).
    pub(crate) fn confirm(&mut self, number: usize, offset: i64, was_synced: bool, now: Moment) {
        self.confirm_write(number, offset, now);
        let record = &mut self.records[number];
        record.stored.get_or_insert(now);
        record.is_durable |= was_synced || self.plan.topic_durability[record.sent.place.0] == Durability::Fsync;
    }

    /// Records that a sync of a log has failed, so that it must reject all records from now until the restart (D10).
    pub(crate) fn fail(&mut self, place: Place) {
        reach("a failed sync stops a log");
        self.failed.insert(place);
    }

    pub(crate) fn reject(&mut self, number: usize) {
        reach("a record is rejected");
        assert!(self.records[number].offset.is_none(), "D12: record#{number} was read and rejected");
        self.records[number].absence = Some("it was rejected (D12)");
    }

    pub(crate) fn begin_transaction(&mut self) -> usize {
        self.transactions.push(Transaction::Uncommitted);
        self.transactions.len() - 1
    }

    pub(crate) fn add_offsets(&mut self, transaction: usize, group: &str) {
        self.offset_groups.insert(transaction, group.to_owned());
    }

    /// Checks that the offset of `group` comes from its last committed transaction.
    pub(crate) fn check_transactional_offset(&mut self, group: &str, found: Option<usize>, now: Moment) {
        if let Some(number) = found.filter(|number| self.transactions[*number] == Transaction::InDoubt) {
            self.set_transaction(number, Transaction::Committed(now));
        }
        let mut of_group = self.offset_groups.iter().filter(|(_, name)| *name == group).map(|(number, _)| *number);
        let last = of_group.rfind(|number| matches!(self.transactions[*number], Transaction::Committed(_)));
        let [found, last] = [found, last].map(|number| number.map(|number| format!("txn#{number}")));
        assert!(found == last, "D25: {group} has the offset of {found:?}, not of {last:?}");
    }

    pub(crate) fn set_transaction(&mut self, number: usize, state: Transaction) {
        self.transactions[number] = state;
        if let Transaction::Committed(now) = state {
            for record in self.records.iter_mut().filter(|record| record.sent.transaction == Some(number)) {
                (record.stored, record.is_durable) = (record.stored.or(Some(now)), true);
            }
        }
    }

    pub(crate) fn log_start(&mut self, place: Place) -> &mut Register<i64> {
        self.log_starts.entry(place).or_default()
    }

    pub(crate) fn truncated_to(&self, place: Place) -> i64 {
        self.truncated_to.get(&place).copied().unwrap_or(i64::MAX)
    }

    pub(crate) fn begin_topic_deletion(&mut self, now: Moment) {
        self.deletions.push((now, None));
        self.maybe_deleted_before = Moment::NEVER;
    }

    pub(crate) fn confirm_topic_deletion(&mut self, now: Moment) {
        (self.deletions.last_mut().unwrap().1, self.maybe_deleted_before) = (Some(now), now);
    }

    /// Returns whether the deletion of its topic, or compaction, may have removed a record.
    fn may_be_removed(&self, record: &Record) -> bool {
        let supersedes = |other: &Record| {
            (other.sent.place, &other.sent.key) == (record.sent.place, &record.sent.key)
                && other.sent.at != record.sent.at
                && other.offset.map_or(other.absence.is_none(), |offset| record.offset < Some(offset))
                && other.sent.transaction.is_none_or(|number| self.transactions[number] != Transaction::Uncommitted)
        };
        let is_compacted = || !self.is_committed(record, Moment::NEVER) || self.records.iter().any(supersedes);
        record.sent.place.0 == 1
            && (record.sent.at < self.maybe_deleted_before || self.plan.has(Feature::Compaction) && is_compacted())
    }

    fn is_committed(&self, record: &Record, before: Moment) -> bool {
        let state = record.sent.transaction.map(|number| self.transactions[number]);
        state.is_none_or(|state| matches!(state, Transaction::Committed(at) if at < before))
    }

    fn records_in(&self, place: Place) -> impl Iterator<Item = (usize, &Record)> {
        self.records.iter().enumerate().filter(move |(_, record)| record.sent.place == place)
    }

    /// Returns when a record from `offset` on was first known to be visible.
    pub(crate) fn visible_since(&self, place: Place, offset: i64) -> Option<Moment> {
        self.records_in(place)
            .filter(|(_, record)| Some(offset) <= record.offset)
            .filter_map(|(_, record)| record.stored)
            .min()
    }

    pub(crate) fn check_read(&mut self, read: &Read, now: Moment) {
        assert!(read.records.is_sorted_by(|a, b| a.0 < b.0), "D6: offsets are out of order: {read:?}");
        let (numbers, mut last_of_sender): (Vec<_>, _) = (read.numbers().collect(), BTreeMap::new());
        for ((offset, value), &number) in read.records.iter().zip(&numbers) {
            let Record { sent, stored, .. } = &self.records[number];
            assert!(
                sent.place == read.place && sent.value(number).as_bytes() == value,
                "D6: record#{number} has changed"
            );
            assert!(last_of_sender.insert(sent.sender, number) < Some(number), "D6: record#{number} was overtaken");
            let has_deleted = |(start, end): &(Moment, Option<Moment>)| {
                stored.is_some_and(|stored| stored < *start) && end.is_some_and(|end| end < read.start)
            };
            assert!(
                read.place.0 == 0 || !self.deletions.iter().any(has_deleted),
                "D8: record#{number} has outlived its topic"
            );
            if let Some(transaction) = sent.transaction.filter(|_| read.is_committed_only) {
                match self.transactions[transaction] {
                    Transaction::Uncommitted => panic!("D25: record#{number} of txn#{transaction} is not committed"),
                    Transaction::InDoubt => self.set_transaction(transaction, Transaction::Committed(now)),
                    Transaction::Committed(_) => {}
                }
            }
            self.confirm(number, *offset, false, now);
        }
        self.check_has_all(read, |offset| offset.is_some_and(|offset| read.offsets.contains(&offset)));
    }

    fn check_has_all(&self, read: &Read, must_cover: impl Fn(Option<i64>) -> bool) {
        let numbers: Vec<_> = read.numbers().collect();
        for (number, record) in self.records_in(read.place) {
            let is_due = record.stored.is_some_and(|stored| stored < read.start)
                && must_cover(record.offset)
                && (!read.is_committed_only || self.is_committed(record, read.start));
            let is_lost = is_due && !numbers.contains(&number) && !self.may_be_removed(record);
            assert!(!is_lost, "D1, D3, D19, D25: record#{number} is missing at offset {:?}: {read:?}", record.offset);
        }
    }

    /// Checks the whole content of a log while nothing is sent. Afterwards, no record of that log is in doubt.
    pub(crate) fn check_whole_log(&mut self, read: &Read, now: Moment) {
        let (place, start) = (read.place, read.offsets.start);
        self.check_read(read, now);
        let is_never_trimmed = place.0 == 1 && !self.plan.has(Feature::Retention);
        self.check_has_all(read, |offset| is_never_trimmed || offset.map_or(start == 0, |offset| start <= offset));
        if read.is_committed_only {
            return;
        }
        if place.0 == 0 {
            let possible: Vec<_> = self.log_start(place).possible_values(|at| at < read.start).collect();
            assert!(possible.contains(&start), "D9: log#{} starts at {start}, not at one of {possible:?}", place.1);
        }
        let (end, mut absent) = (read.records.last().map_or(start, |(offset, _)| offset + 1), Vec::new());
        for (number, record) in
            self.records_in(place).filter(|(_, record)| record.stored.is_none() && record.absence.is_none())
        {
            let is_gap = record.offset.is_some_and(|offset| (start..end).contains(&offset));
            assert!(!is_gap || self.may_be_removed(record), "D6: record#{number} is lost, but a later one is not");
            absent.extend((record.sent.at < self.process_start).then_some(number));
        }
        for number in absent {
            self.records[number].absence = Some("it was absent after a restart (D15)");
            if self.records[number].offset.is_some() {
                reach("a power cut loses an unsynced record");
            }
        }
        if self.unaudited_losses.remove(&place) && self.plan.topic_durability[place.0] != Durability::Fsync {
            self.truncated_to.insert(place, end.min(self.truncated_to(place)));
        }
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        for record in &mut self.records {
            // A process that cannot open a partition does not sync what a killed one has left there.
            let has_had_log = !restart.lacked_partition || Some(self.process_start) < record.stored;
            // Nothing is synced between a kill and the next open.
            let is_due = |stored: Moment| stored.max(restart.started).time + 2 * FLUSH_INTERVAL < restart.stopped.time;
            let is_flushed = has_had_log
                && self.plan.topic_durability[record.sent.place.0] == Durability::Interval
                && self.plan.is_punctual()
                && record.stored.is_some_and(is_due);
            record.stored = record.stored.or(record.written.take().filter(|_| !restart.is_restore()));
            record.is_durable |= record.stored.is_some() && (restart.is_after_close || is_flushed); // D2, D13
            record.stored = restart.keep(record.stored).filter(|_| record.is_durable || !restart.may_lose_unsynced);
            self.unaudited_losses.extend(restart.may_lose_unsynced.then_some(record.sent.place));
            if restart.undoes_changes_after < record.sent.at {
                record.absence = Some("it was sent after the backup (D17)");
            }
        }
        for state in &mut self.transactions {
            if *state == Transaction::InDoubt {
                reach("recovery decides an interrupted commit");
            }
            if matches!(*state, Transaction::Committed(at) if restart.keep(Some(at)).is_none()) {
                *state = Transaction::InDoubt;
            }
        }
        // A restore that undoes a deletion replaces the later topic, whose offsets then belong to other records.
        if self.deletions.iter().any(|(_, end)| restart.keep(*end) != *end) {
            self.maybe_deleted_before = restart.at;
        }
        self.deletions.iter_mut().for_each(|(_, end)| *end = restart.keep(*end));
        self.maybe_deleted_before = self.maybe_deleted_before.min(restart.at);
        self.failed.clear();
        self.process_start = restart.at;
        self.log_starts.values_mut().for_each(|start| start.restart(restart));
    }
}
