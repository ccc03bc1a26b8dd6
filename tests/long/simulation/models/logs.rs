//! The records and transactions of the first two topics: which must be in their logs, and which must not.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::reach;
use thalweg::{Durability, Offset};

use super::faults::Need;
use super::read::Read;
use super::register::Register;
use super::topics::{CHANGING, Place, STABLE, Topics};
use super::{Environment, Restart, Span, has_reached_since};
use crate::allowances::Allowance;
use crate::history::{LATENESS_MAX, Moment};
use crate::plan::Feature;

/// The free time after a failed sync from which its log must reject records.
pub(crate) const FAILED_SYNC_DELAY: Duration = Duration::from_millis(50);

/// The most bytes that a batch with one small record, or with a marker, has beside the value.
const BATCH_OVERHEAD: usize = 100;

#[derive(Clone)]
pub(crate) struct Logs {
    environment: Arc<Environment>,
    pub(crate) topics: Topics,
    records: Vec<Record>,
    transactions: Vec<Transaction>,
    /// The group for which each transaction has an offset, if it has one, and when that was sent.
    offset_groups: BTreeMap<usize, (String, Moment)>,
    log_starts: BTreeMap<Place, Register<Offset>>,
    /// The lowest offset to which a crash may have truncated each log.
    truncated_to: BTreeMap<Place, Offset>,
    /// The logs that have not been read since a crash may have truncated them.
    unaudited_losses: BTreeSet<Place>,
    /// The logs that have been found to start above offset 0.
    shortened: BTreeSet<Place>,
    /// The start of each attempt to delete the second topic, and its end if it has succeeded.
    deletions: Vec<(Moment, Option<Moment>)>,
    /// The records that were sent to the second topic before this moment may have been deleted with it.
    maybe_deleted_before: Moment,
    process_start: Moment,
    /// The end of the last process that has not closed its broker.
    last_crash: Moment,
}

/// A record as its sender sees it.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) place: Place,
    pub(crate) key: String,
    /// The length of the value after its number, or `None` for a tombstone.
    pub(crate) padding: Option<usize>,
    /// Identifies a thread with its producer, whose records keep their order.
    pub(crate) sender: Moment,
    pub(crate) transaction: Option<usize>,
    pub(crate) at: Moment,
    /// The wall clock at that moment.
    pub(crate) timestamp: i64,
}

#[derive(Clone)]
struct Record {
    sent: Sent,
    offset: Option<Offset>,
    /// When this process knew the record to be written. With `acks=1`, it need not be visible or durable then.
    written: Option<Moment>,
    /// When the record was known to be in its log, unless a crash may have removed it since.
    stored: Option<Moment>,
    is_durable: bool,
    /// When the record was known to have been removed by compaction.
    compacted: Option<Moment>,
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

impl Sent {
    /// Returns the value. A long one has random letters, which no codec can shrink to half.
    pub(crate) fn value(&self, number: usize) -> Option<String> {
        let letter = |at: usize| {
            let mixed = (at as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            char::from(b'A' + ((mixed ^ mixed >> 29).wrapping_mul(mixed | 1) >> 40) as u8 % 58)
        };
        self.padding.map(|len| match len {
            ..1000 => format!("{number}{}", ".".repeat(len)),
            _ => number.to_string() + &(0..len).map(letter).collect::<String>(),
        })
    }

    /// Returns an upper bound on the bytes that the record takes in its log.
    pub(crate) fn bytes_max(&self) -> usize {
        self.padding.unwrap_or(0) * 11 / 10 + BATCH_OVERHEAD
    }
}

impl Logs {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        Logs {
            environment: Arc::clone(environment),
            topics: Topics::default(),
            records: Vec::new(),
            transactions: Vec::new(),
            offset_groups: BTreeMap::new(),
            log_starts: BTreeMap::new(),
            truncated_to: BTreeMap::new(),
            unaudited_losses: BTreeSet::new(),
            shortened: BTreeSet::new(),
            last_crash: Moment::default(),
            deletions: Vec::new(),
            maybe_deleted_before: Moment::default(),
            process_start: Moment::default(),
        }
    }

    pub(crate) fn send(&mut self, sent: Sent) -> usize {
        let failed = self.environment.faults.failed_sync_of(sent.place).filter(|_| sent.place.0 == STABLE);
        let is_stopped = failed.is_some_and(|failed| FAILED_SYNC_DELAY <= sent.at.free_since(failed));
        is_stopped.then(|| reach("a failed sync stops a log"));
        let absence = is_stopped.then_some("it was sent after a failed sync (D10)");
        let (offset, written, stored, compacted) = (None, None, None, None);
        self.records.push(Record { sent, offset, written, stored, is_durable: false, compacted, absence });
        self.records.len() - 1
    }

    pub(crate) fn sent(&self, number: usize) -> &Sent {
        &self.records[number].sent
    }

    /// Returns the offset of a record that is certain to have been stored.
    pub(crate) fn certain_offset(&self, number: usize) -> Option<Offset> {
        self.records[number].stored.and(self.records[number].offset)
    }

    /// Records that a record was written at `offset`, so that it survives a kill (D3).
    pub(crate) fn confirm_write(&mut self, number: usize, offset: Offset, now: Moment) {
        let record = &mut self.records[number];
        assert!(record.absence.is_none(), "record#{number} is in its log, but {}", record.absence.unwrap());
        let known = *record.offset.get_or_insert(offset);
        assert!(known == offset, "D6: record#{number} has the offsets {known} and {offset}");
        record.written.get_or_insert(now);
    }

    /// Records that a record was acknowledged or read at `offset`. In mode `Fsync`, either shows that it is durable (D1, D4).
    pub(crate) fn confirm(&mut self, number: usize, offset: Offset, was_synced: bool, now: Moment) {
        let is_durable = was_synced || self.durability_of(&self.records[number].sent) == Durability::Fsync;
        self.confirm_stored(number, offset, is_durable, now);
    }

    fn confirm_stored(&mut self, number: usize, offset: Offset, is_durable: bool, now: Moment) {
        self.confirm_write(number, offset, now);
        let record = &mut self.records[number];
        record.stored.get_or_insert(now);
        // This is weaker than a power cut, but costs nothing, so it judges every record.
        let Sent { place, at, .. } = record.sent;
        let lacks_sync = is_durable && self.process_start < at && !self.environment.faults.has_synced(place, at);
        assert!(
            !lacks_sync,
            "D1, D4: record#{number} counts as durable, but nothing has been synced since it was sent"
        );
        record.is_durable |= is_durable;
    }

    /// Returns the lowest mode that the topic of a record may have had since it was sent.
    pub(crate) fn durability_of(&self, sent: &Sent) -> Durability {
        self.topics.durability_since(sent.place.0, sent.at)
    }

    pub(crate) fn reject(&mut self, number: usize) {
        reach("a record is rejected");
        assert!(self.records[number].offset.is_none(), "D12: record#{number} was read and rejected");
        self.records[number].absence = Some("it was rejected (D12)");
    }

    /// Records that a repair has dropped the records at `offsets`.
    pub(crate) fn drop_records(&mut self, place: Place, offsets: &Range<Offset>) {
        let is_dropped = |it: &&mut Record| it.sent.place == place && it.offset.is_some_and(|at| offsets.contains(&at));
        for record in self.records.iter_mut().filter(is_dropped) {
            (record.stored, record.written, record.absence) = (None, None, Some("a repair has dropped it"));
        }
    }

    pub(crate) fn begin_transaction(&mut self) -> usize {
        self.transactions.push(Transaction::Uncommitted);
        self.transactions.len() - 1
    }

    pub(super) fn has_transactions(&self) -> bool {
        !self.transactions.is_empty()
    }

    pub(crate) fn has_transactional_offsets(&self) -> bool {
        !self.offset_groups.is_empty() || self.environment.plan.has(Feature::Pipeline)
    }

    pub(crate) fn add_offsets(&mut self, transaction: usize, group: &str, now: Moment) {
        self.offset_groups.insert(transaction, (group.to_owned(), now));
    }

    /// Checks that the offset of `group` comes from the last transaction that was committed before `start`, or from a later one.
    pub(crate) fn check_transactional_offset(&self, group: &str, found: Option<usize>, start: Moment) {
        let mut of_group = self.offset_groups.iter().filter(|(_, (name, _))| name == group).map(|(number, _)| *number);
        let last =
            of_group.rfind(|number| matches!(self.transactions[*number], Transaction::Committed(at) if at < start));
        let sent = last.map(|number| self.offset_groups[&number].1);
        let may_have_expired = sent.is_some_and(|sent| self.environment.may_have_expired_offset(sent));
        if found.is_none() && Allowance::ExpiredOffset.applies(may_have_expired) {
            return;
        }
        let is_committed = found.is_none_or(|number| self.transactions[number] != Transaction::Uncommitted);
        let names = [found, last].map(|number| number.map(|number| format!("txn#{number}")));
        assert!(is_committed && last <= found, "D25: {group} has the offset of {:?}, not of {:?}", names[0], names[1]);
    }

    pub(crate) fn set_transaction(&mut self, number: usize, state: Transaction) {
        self.transactions[number] = state;
        if let Transaction::Committed(now) = state {
            for record in self.records.iter_mut().filter(|record| record.sent.transaction == Some(number)) {
                (record.stored, record.is_durable) = (record.stored.or(Some(now)), true);
            }
        }
    }

    /// Records that a part of a transaction has taken effect, so that all of it must have.
    pub(crate) fn confirm_commit(&mut self, number: usize, now: Moment) {
        if self.transactions[number] == Transaction::InDoubt {
            self.set_transaction(number, Transaction::Committed(now));
        }
    }

    pub(crate) fn log_start(&mut self, place: Place) -> &mut Register<Offset> {
        self.log_starts.entry(place).or_default()
    }

    pub(crate) fn truncated_to(&self, place: Place) -> Offset {
        self.truncated_to.get(&place).copied().unwrap_or(Offset::MAX)
    }

    pub(crate) fn begin_topic_deletion(&mut self, now: Moment) {
        self.topics.settings(CHANGING).begin_write(None, now);
        self.deletions.push((now, None));
        self.maybe_deleted_before = Moment::NEVER;
    }

    pub(crate) fn confirm_topic_deletion(&mut self, now: Moment) {
        let (start, end) = self.deletions.last_mut().unwrap();
        self.topics.settings(CHANGING).confirm_write(*start, now);
        (*end, self.maybe_deleted_before) = (Some(now), now);
    }

    /// Returns the highest age that a record may have had by the wall clock.
    pub(super) fn age_of(&self, sent: &Sent) -> Duration {
        let clock = &self.environment.clock;
        // The engine reads the clock a little later than the sender.
        let may_be_older = clock.has_jumped_back_since(sent.at);
        let age = Duration::from_millis((clock.latest_since(sent.at) - sent.timestamp + 1) as u64);
        if may_be_older { Duration::MAX } else { age }
    }

    /// Returns the highest age at which retention may have seen a stored record. The engine stamps it between its send and its write.
    pub(super) fn age_for_retention(&self, number: usize) -> Duration {
        let (Record { sent, stored, written, .. }, clock) = (&self.records[number], &self.environment.clock);
        let stamped_by = written.or(*stored).unwrap_or(Moment::NEVER);
        let stamp = clock.earliest_target(sent.at, stamped_by).map_or(sent.timestamp, |to| to.min(sent.timestamp));
        // A suspension that a restart follows can pass unnoticed.
        let has_suspensions = self.environment.plan.has(Feature::Suspends);
        let now = if has_suspensions { clock.latest_since(sent.at) } else { clock.latest_trusted_since(sent.at) };
        Duration::from_millis((now - stamp + 1).max(0) as u64)
    }

    /// Returns whether the deletion of its topic, or compaction, may have removed a record.
    fn may_be_removed(&self, record: &Record) -> bool {
        let may_be_trimmed = || {
            let evicts = self.environment.plan.store_full_policy == "drop-oldest";
            // A crash can end a trim before it is counted, and the next open completes it.
            let may_be_interrupted = record.sent.at < self.last_crash && self.shortened.contains(&record.sent.place);
            evicts
                && !self.is_committed(record, Moment::NEVER)
                && (may_be_interrupted || has_reached_since("a segment is trimmed", record.sent.at))
        };
        record.sent.place.0 == CHANGING
            && (record.sent.at < self.maybe_deleted_before
                || self.may_be_compacted(record)
                || Allowance::AbortedRecordOfTrimmedSegment.applies(may_be_trimmed()))
    }

    fn may_be_compacted(&self, record: &Record) -> bool {
        let supersedes = |other: &Record| {
            (other.sent.place, &other.sent.key) == (record.sent.place, &record.sent.key)
                && other.sent.at != record.sent.at
                // A tombstone that was never seen can have been stored, and have expired since.
                && other.offset.map_or(other.absence.is_none() || other.sent.padding.is_none(), |at| record.offset < Some(at))
                && other.sent.transaction.is_none_or(|number| self.transactions[number] != Transaction::Uncommitted)
        };
        if !self.environment.plan.has(Feature::Compaction) {
            return false;
        }
        let (age, settings) = (self.age_of(&record.sent), || self.topics.settings_since(CHANGING, record.sent.at));
        let has_expired =
            record.sent.padding.is_none() && settings().filter_map(|it| it.expiry_step).any(|it| it <= age);
        settings().any(|it| it.min_compaction_lag <= age)
            && (has_expired || !self.is_committed(record, Moment::NEVER) || self.records.iter().any(supersedes))
    }

    fn is_committed(&self, record: &Record, before: Moment) -> bool {
        let state = record.sent.transaction.map(|number| self.transactions[number]);
        state.is_none_or(|state| matches!(state, Transaction::Committed(at) if at < before))
    }

    fn records_in(&self, place: Place) -> impl Iterator<Item = (usize, &Record)> {
        self.records.iter().enumerate().filter(move |(_, record)| record.sent.place == place)
    }

    /// Returns the last record below `offset`, unless something other than retention may have removed it.
    pub(super) fn last_record_below(&self, place: Place, offset: Offset) -> Option<usize> {
        let is_below = |record: &Record| record.stored.is_some() && record.offset.is_some_and(|at| at < offset);
        let below = self.records_in(place).filter(|(_, it)| is_below(it) && self.maybe_deleted_before < it.sent.at);
        below.max_by_key(|(_, it)| it.offset).filter(|(_, it)| !self.may_be_removed(it)).map(|(number, _)| number)
    }

    /// Returns the bounds of a count of the records at `offsets`. It must include each committed one that the log has had, and may
    /// include any offset up to the last record.
    pub(super) fn count_records(&self, place: Place, offsets: Range<Offset>) -> RangeInclusive<u64> {
        let mut least = 0;
        let mut end = offsets.start;
        for (_, record) in self.records_in(place) {
            match record.offset {
                Some(offset) if offsets.contains(&offset) => {
                    let is_certain = record.stored.is_some() && self.is_committed(record, Moment::NEVER);
                    least += u64::from(is_certain && !self.may_be_removed(record));
                    end = end.max(offset + 1);
                }
                Some(_) => {}
                None => end = end.max(offsets.end),
            }
        }
        least..=end.abs_diff(offsets.start)
    }

    pub(super) fn may_have_tombstone_from(&self, place: Place, from: Offset) -> bool {
        self.records_in(place).any(|(_, it)| it.sent.padding.is_none() && it.offset.is_none_or(|offset| from <= offset))
    }

    /// Returns an upper bound on the bytes that a log has ever had from `offset` on.
    pub(super) fn bytes_from(&self, place: Place, offset: Offset) -> u64 {
        let later = self.records_in(place).filter(|(_, record)| record.offset.is_none_or(|at| offset <= at));
        let markers = self.records_in(place).filter(|(_, record)| record.sent.transaction.is_some()).count();
        (later.map(|(_, record)| record.sent.bytes_max()).sum::<usize>() + markers * BATCH_OVERHEAD) as u64
    }

    /// Returns when this process knew a record to be written.
    pub(crate) fn written(&self, number: usize) -> Option<Moment> {
        self.records[number].written
    }

    pub(crate) fn check_read(&mut self, read: &Read, now: Moment) {
        for number in self.check_read_since(read, now, now) {
            self.records[number].compacted.get_or_insert(now);
        }
    }

    /// Checks a read that shows its records to be only as durable as their topic has required ever since `since`.
    /// Returns the records that a compaction has removed. A read-only broker can see that before the writer's own readers do.
    pub(crate) fn check_read_since(&mut self, read: &Read, since: Moment, now: Moment) -> Vec<usize> {
        self.check_content(read);
        let shows_durability = self.topics.durability_since(read.place.0, since) == Durability::Fsync;
        for seen in &read.records {
            let transaction = self.records[seen.number].sent.transaction.filter(|_| read.is_committed_only);
            transaction.into_iter().for_each(|number| self.confirm_commit(number, now));
            let is_durable = shows_durability && self.durability_of(self.sent(seen.number)) == Durability::Fsync;
            self.confirm_stored(seen.number, seen.offset, is_durable, now);
        }
        self.check_has_all(read, |offset| offset.is_some_and(|offset| read.offsets.contains(&offset)));
        let shows_compaction =
            read.place.0 == CHANGING && !read.is_committed_only && !self.topics.may_lack(CHANGING, read.start);
        if shows_compaction { self.check_compaction(read) } else { Vec::new() }
    }

    /// Checks that the log may have each record of `read`.
    pub(crate) fn check_content(&self, read: &Read) {
        assert!(read.records.is_sorted_by(|a, b| a.offset < b.offset), "D6: offsets are out of order: {read:?}");
        let batch_bytes_max =
            self.topics.settings_since(read.place.0, Moment::default()).map(|it| it.batch_bytes_max());
        assert!(
            read.batches.iter().map(|batch| batch.len).max() <= batch_bytes_max.max(),
            "a batch exceeds max.message.bytes or segment.bytes: {read:?}"
        );
        let mut last_of_sender = BTreeMap::new();
        for seen in &read.records {
            let (number, Record { sent, stored, compacted, absence, .. }) = (seen.number, &self.records[seen.number]);
            let is_equal = sent.key.as_bytes() == seen.key && sent.value(number).map(Vec::from) == seen.value;
            assert!(sent.place == read.place && is_equal, "D6: record#{number} has changed");
            assert!(read.offsets.contains(&seen.offset), "record#{number} was not asked for: {read:?}");
            assert!(absence.is_none(), "record#{number} is in its log, but {}", absence.unwrap());
            assert!(last_of_sender.insert(sent.sender, number) < Some(number), "D6: record#{number} was overtaken");
            assert!(compacted.is_none_or(|at| read.start < at), "D19: record#{number} is back after its compaction");
            let has_deleted = |(start, end): &(Moment, Option<Moment>)| {
                stored.is_some_and(|stored| stored < *start) && end.is_some_and(|end| end < read.start)
            };
            assert!(
                read.place.0 == STABLE || !self.deletions.iter().any(has_deleted),
                "D8: record#{number} has outlived its topic"
            );
            if let Some(transaction) = sent.transaction.filter(|_| read.is_committed_only) {
                let is_committed = self.transactions[transaction] != Transaction::Uncommitted;
                assert!(is_committed, "D25: record#{number} of txn#{transaction} is not committed");
            }
        }
    }

    fn check_has_all(&self, read: &Read, must_cover: impl Fn(Option<Offset>) -> bool) {
        let numbers: BTreeSet<_> = read.numbers().collect();
        for (number, record) in self.records_in(read.place) {
            let is_due = record.stored.is_some_and(|stored| stored < read.start)
                && must_cover(record.offset)
                && (!read.is_committed_only || self.is_committed(record, read.start));
            let is_lost = is_due && !numbers.contains(&number) && !self.may_be_removed(record);
            assert!(!is_lost, "D1, D3, D19, D25: record#{number} is missing at offset {:?}: {read:?}", record.offset);
        }
    }

    /// Returns the records that compaction has removed, and checks that no older value of their keys is left.
    fn check_compaction(&self, read: &Read) -> Vec<usize> {
        let numbers: BTreeSet<_> = read.numbers().collect();
        let is_removed = |(number, record): &(usize, &Record)| {
            record.stored.is_some_and(|stored| stored < read.start)
                && self.maybe_deleted_before < record.sent.at
                && record.offset.is_some_and(|offset| read.offsets.contains(&offset))
                && !numbers.contains(number)
        };
        let removed: Vec<_> = self.records_in(read.place).filter(is_removed).map(|(number, _)| number).collect();
        for &number in &removed {
            let record = &self.records[number];
            record.sent.padding.is_none().then(|| reach("compaction removes a tombstone"));
            let older =
                read.records.iter().find(|it| it.key == record.sent.key.as_bytes() && Some(it.offset) < record.offset);
            assert!(
                older.is_none() || 1 < read.fetches || !self.is_committed(record, read.start),
                "D19: record#{} has outlived the newer record#{number}",
                older.unwrap().number
            );
        }
        removed
    }

    /// Checks the whole content of a log while nothing is sent. Afterwards, no record of that log is in doubt.
    pub(crate) fn check_whole_log(&mut self, read: &Read, now: Moment) {
        let (place, start) = (read.place, read.offsets.start);
        self.shortened.extend((0 < start).then_some(place));
        self.check_read(read, now);
        self.check_has_all(read, |offset| offset.map_or(start == 0, |offset| start <= offset));
        if read.is_committed_only {
            return;
        }
        if place.0 == STABLE {
            let possible: Vec<_> = self.log_start(place).possible_values(|at| at < read.start).collect();
            assert!(possible.contains(&start), "D9: log#{} starts at {start}, not at one of {possible:?}", place.1);
        }
        let (end, mut absent) = (read.records.last().map_or(start, |last| last.offset + 1), Vec::new());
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
        let may_have_exposed_unsynced = self.topics.durability_since(place.0, Moment::default()) != Durability::Fsync;
        if self.unaudited_losses.remove(&place) && may_have_exposed_unsynced {
            self.truncated_to.insert(place, end.min(self.truncated_to(place)));
        }
    }

    /// Records that the last process has closed its broker (D13).
    pub(crate) fn confirm_close(&mut self) {
        self.records.iter_mut().for_each(|record| record.is_durable |= record.stored.is_some());
    }

    /// Checks that no record of this process is overdue for its sync (D2). At `now`, the log was durable below `durable_end` at least.
    pub(crate) fn check_is_synced(&self, place: Place, durable_end: Offset, now: Moment) {
        let written =
            self.records_in(place).filter(|(_, it)| self.process_start < it.sent.at && it.offset >= Some(durable_end));
        let written = written.filter(|(_, it)| !self.topics.may_lack(place.0, it.sent.at));
        let written: Vec<_> = written.filter_map(|(number, it)| Some((number, it, it.written?))).collect();
        for &(number, record, at) in &written {
            let is_later = |(_, other, at): &&(usize, &Record, Moment)| {
                record.offset < other.offset && LATENESS_MAX < now.free_since(*at)
            };
            let delay =
                self.topics.sync_delay_since(place.0, record.sent.at, written.iter().filter(is_later).count() as u64);
            let is_judged = !self.environment.faults.disturbs(Need::Append(place), record.sent.at);
            assert!(!is_judged || now.free_since(at) <= delay, "D2: record#{number} is not synced after {delay:?}");
        }
    }

    /// Checks what a power cut would leave of a log.
    pub(crate) fn check_has_durable_records(&self, read: &Read) {
        let numbers: BTreeSet<_> = read.numbers().collect();
        for (number, record) in self.records_in(read.place).filter(|(_, it)| it.is_durable && it.stored.is_some()) {
            let is_lost = Some(read.offsets.start) <= record.offset && !numbers.contains(&number);
            assert!(!is_lost || self.may_be_removed(record), "D1, D13, D15: a power cut would lose record#{number}");
        }
    }

    /// Checks all logs of a backup or a restored point. Returns the moment before which it must have every change: that at which the
    /// last of its records was sent, or `taken.start` if that is later (D17, D37).
    pub(crate) fn check_copy(&mut self, reads: &[Read], taken: Span) -> Moment {
        let last = reads.iter().flat_map(Read::numbers).max();
        let complete = last.map_or(taken.start, |number| self.sent(number).at.max(taken.start));
        assert!(complete < taken.end, "D17: record#{} was sent after its backup", last.unwrap());
        for read in reads {
            if read.place.0 == STABLE {
                let (start, place) = (read.offsets.start, read.place);
                let least = self.log_start(place).possible_values(|at| at < complete).min().unwrap();
                assert!(least <= start, "D9, D17, D37: a copy of log#{} starts at {start}, below {least}", place.1);
            }
            let numbers: BTreeSet<_> = read.numbers().collect();
            for (number, record) in self.records_in(read.place).filter(|(_, record)| record.absence.is_none()) {
                let written = record.stored.into_iter().chain(record.written).min();
                let is_due = written.is_some_and(|at| at < complete) && Some(read.offsets.start) <= record.offset;
                assert!(
                    !is_due || numbers.contains(&number) || self.may_be_removed(record),
                    "D17, D37: a copy lacks record#{number}, although it has record#{}",
                    last.map_or("none".to_owned(), |last| last.to_string())
                );
            }
        }
        complete
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        if !restart.is_after_close {
            self.last_crash = restart.at;
        }
        let faults = &self.environment.faults;
        for record in &mut self.records {
            let (place, need) = (record.sent.place, Need::Append(record.sent.place));
            // Nothing is synced between a kill and the next open.
            let is_flushed = record.stored.map(|stored| stored.max(restart.started)).is_some_and(|since| {
                self.topics.sync_delay_since(place.0, record.sent.at, 0) < restart.stopped.free_since(since)
                    && !faults.disturbs(need, since)
            });
            let may_lose_unsynced = restart.may_lose_unsynced(need, faults);
            record.stored = record.stored.or(record.written.take().filter(|_| !restart.is_restore()));
            record.is_durable |= record.stored.is_some() && (restart.is_after_close || is_flushed); // D2, D13
            record.stored = restart.keep(record.stored).filter(|_| record.is_durable || !may_lose_unsynced);
            (record.written, record.compacted) = (None, record.compacted.filter(|_| !restart.is_restore()));
            self.unaudited_losses.extend(may_lose_unsynced.then_some(place));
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
        self.process_start = restart.at;
        self.log_starts.values_mut().for_each(|start| start.restart(restart));
        self.topics.restart(restart);
    }
}
