//! Tests of `read_committed` fetches against a model that records the outcome of every record as it is written.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::config::{CleanupPolicy, IsolationLevel, TopicConfig};
use crate::error::ErrorKind;
use crate::log::{CleanerMemoryLimit, FetchBudget, Fetched, LastShutdown, Log, LogContext, Records};
use crate::record::{BatchBuilder, BatchFields, Compression, ControlType};
use crate::search_size::search_size;
use crate::sync::Arc;
use crate::sys::{FileExt, OpenFiles, RealDisk};
use crate::types::{Durability, Offset, TopicPartition};

/// The transaction outcome of a record in the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedOutcome {
    /// The record's transaction is still open.
    Open,
    /// The record is not transactional, or its transaction was committed.
    Committed,
    Aborted,
}

/// A log that is written with transactions, together with the expected outcome of each record.
struct TransactionScript {
    dir: tempfile::TempDir,
    log: Log,
    outcomes: Vec<(Offset, ExpectedOutcome)>,
    /// For each producer, the indexes in `outcomes` of the records in its open transaction.
    open: HashMap<i64, Vec<usize>>,
    /// The next sequence number of each producer.
    next: RefCell<HashMap<i64, i32>>,
}

impl TransactionScript {
    fn new(segment_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        TransactionScript {
            log: open(dir.path(), segment_bytes),
            dir,
            outcomes: Vec::new(),
            open: HashMap::new(),
            next: RefCell::default(),
        }
    }

    fn append(&self, mut fields: BatchFields, compression: Compression, records: &[(&[u8], &[u8])]) -> Offset {
        if 0 <= fields.producer_id && !fields.control {
            let (mut next, count) = (self.next.borrow_mut(), records.len() as i32);
            let next = next.entry(fields.producer_id).or_default();
            fields.base_sequence = *next;
            *next += fields.last_offset_delta.map_or(count, |delta| delta + 1);
        }
        let mut builder = BatchBuilder::new();
        builder.begin(fields);
        records.iter().for_each(|(key, value)| {
            builder.push(1000, Some(key), Some(value), std::iter::empty());
        });
        self.log.append(builder.finish(compression, None).unwrap(), 1000).unwrap().base_offset
    }

    /// Appends non-transactional records. A `producer_id` of -1 means no producer id.
    fn append_plain(&mut self, producer_id: i64, count: usize) {
        let producer_id = if self.open.contains_key(&producer_id) { -1 } else { producer_id }; // the log would reject it
        let fields = BatchFields { producer_id, producer_epoch: 0, base_sequence: 0, ..BatchFields::default() };
        let first = self.append(fields, Compression::None, &vec![(&b"k"[..], &b"plain"[..]); count]);
        self.outcomes.extend((first..).take(count).map(|offset| (offset, ExpectedOutcome::Committed)));
    }

    fn send(&mut self, producer_id: i64, compression: Compression, count: usize) {
        let first = self.append(transactional(producer_id), compression, &vec![(&b"k"[..], &[7; 40][..]); count]);
        let at = self.outcomes.len();
        self.outcomes.extend((first..).take(count).map(|offset| (offset, ExpectedOutcome::Open)));
        self.open.entry(producer_id).or_default().extend(at..at + count);
    }

    /// Appends a marker. The producer need not have records here, as when its transaction wrote only to other
    /// partitions.
    fn end_transaction(&mut self, producer_id: i64, how: ControlType) {
        let fields = BatchFields { control: true, base_sequence: -1, ..transactional(producer_id) };
        self.append(fields, Compression::None, &[(&how.to_key(), &[0; 6])]);
        let outcome = if how == ControlType::Commit { ExpectedOutcome::Committed } else { ExpectedOutcome::Aborted };
        for at in self.open.remove(&producer_id).unwrap_or_default() {
            self.outcomes[at].1 = outcome;
        }
    }

    /// Reopens the log without its checkpoint, as if it had been imported.
    fn import(&mut self) {
        self.reopen(|dir| std::fs::remove_file(dir.join("thalweg-checkpoint")).unwrap());
    }

    fn reopen(&mut self, change: impl Fn(&Path)) {
        self.log.close().unwrap();
        change(self.dir.path());
        self.log = open(self.dir.path(), self.log.config().get_segment_bytes());
    }

    fn committed(&self) -> Vec<Offset> {
        self.outcomes
            .iter()
            .filter(|(_, outcome)| *outcome == ExpectedOutcome::Committed)
            .map(|(offset, _)| *offset)
            .collect()
    }

    fn fetch(&self, offset: Offset, bytes_max: usize) -> Fetched {
        self.log.fetch_with_isolation_level(IsolationLevel::ReadCommitted, offset, FetchBudget::new(bytes_max)).unwrap()
    }

    /// Asserts that a fetch from any offset returns exactly the committed records in its range, however the result is
    /// split.
    fn check(&self, bytes_max: usize) {
        let committed = self.committed();
        for offset in self.log.log_start()..self.log.log_end() {
            let fetched = self.fetch(offset, bytes_max);
            let records = fetched.decode(true).unwrap();
            assert_eq!(records.next_offset(), fetched.next_offset());
            let expected: Vec<_> =
                committed.iter().copied().filter(|at| (offset..fetched.next_offset()).contains(at)).collect();
            assert_eq!(offsets(&records), expected, "from {offset} in {bytes_max} bytes");
            for count in [1, expected.len() / 2, expected.len()] {
                let count = count.clamp(1, expected.len().max(1));
                let mut rest = records.clone();
                let first = rest.split_to(count);
                assert_eq!(
                    (offsets(&first), offsets(&rest)),
                    (
                        expected[..count.min(expected.len())].to_vec(),
                        expected.get(count..).unwrap_or_default().to_vec()
                    )
                );
                assert_eq!(rest.next_offset(), fetched.next_offset());
                let expected_next =
                    if count < expected.len() { expected[count - 1] + 1 } else { fetched.next_offset() };
                assert_eq!(first.next_offset(), expected_next);
            }
        }
    }
}

fn log_context(dir: &Path, segment_bytes: u64) -> LogContext {
    LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(RealDisk::default()),
        open_files: OpenFiles::new(4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config: TopicConfig::new().durability(Durability::Os).internal_segment_bytes(segment_bytes),
        offset_gaps_allowed_below: Offset::MAX,
    }
}

fn open(dir: &Path, segment_bytes: u64) -> Log {
    Log::open(log_context(dir, segment_bytes), LastShutdown::Crash).unwrap().0
}

fn transactional(producer_id: i64) -> BatchFields {
    BatchFields { transactional: true, producer_id, producer_epoch: 0, base_sequence: 0, ..BatchFields::default() }
}

fn offsets(records: &Records) -> Vec<Offset> {
    assert_eq!(records.iter().count(), records.len());
    records.iter().map(|record| record.offset()).collect()
}

/// Returns the base offsets of the segments.
fn bases(log: &Log) -> Vec<Offset> {
    log.view.load().segments().iter().map(|segment| segment.base()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(8, 48)))]

    /// Checks both the log that is being written and a read-only log on the same directory.
    #[test]
    fn read_committed_returns_committed_records_below_last_stable_offset(
        steps in vec((0..3i64, 0..9u8, 1..4usize, any::<bool>()), 1..50),
        segment_bytes in 400..3000u64,
        budget in 1..1500usize,
    ) {
        let mut script = TransactionScript::new(segment_bytes);
        let follower = Log::open_read_only(log_context(script.dir.path(), segment_bytes)).unwrap();
        for (producer, action, count, reads) in steps {
            match action {
                0 | 1 => script.end_transaction(producer, ControlType::Commit),
                2 | 3 => script.end_transaction(producer, ControlType::Abort),
                4 => script.append_plain(-1, count),
                5 => _ = script.log.delete_records(script.log.last_stable_offset().unwrap() / 2, 0).unwrap(),
                _ => script.send(producer, Compression::None, count),
            }
            let open = script.outcomes.iter().find(|(_, outcome)| *outcome == ExpectedOutcome::Open);
            let stable = script.log.log_start()..open.map_or(script.log.log_end(), |(offset, _)| *offset);
            let expected: Vec<_> = script.committed().into_iter().filter(|offset| stable.contains(offset)).collect();
            for log in [&script.log, &follower].into_iter().filter(|_| reads) {
                let (mut offset, mut returned) = (stable.start, Vec::new());
                loop {
                    let fetched = log.fetch_with_isolation_level(IsolationLevel::ReadCommitted, offset, FetchBudget::new(budget)).unwrap();
                    returned.extend(offsets(&fetched.decode(true).unwrap()));
                    offset = fetched.next_offset();
                    if fetched.is_empty() {
                        break;
                    }
                }
                prop_assert_eq!((&returned, offset, log.last_stable_offset().unwrap()), (&expected, stable.end, stable.end));
            }
        }
    }

    #[test]
    fn imported_log_returns_exactly_the_committed_records(
        steps in vec((0..4i64, 0..9u8, 1..4usize), 1..70),
        later in vec((-1..3i64, 1..3usize), 0..5),
        segment_bytes in 400..3000u64,
        budget in 1..1500usize,
        delete in 0..100u64,
    ) {
        let mut script = TransactionScript::new(segment_bytes);
        let codec = if Compression::Lz4.is_supported() { Compression::Lz4 } else { Compression::None };
        for (producer, action, count) in steps {
            match (producer, action) {
                (3, _) => script.append_plain(-1 + i64::from(action) % 2 * 10, count),
                (_, 0 | 1) => script.end_transaction(producer, ControlType::Commit),
                (_, 2) => script.end_transaction(producer, ControlType::Abort),
                (_, 3) => script.send(producer, codec, count),
                _ => script.send(producer, Compression::None, count),
            }
        }
        script.import();
        let early = script.fetch(0, 1 << 20);
        let end = script.log.log_end();
        let before = Offset::try_from(delete).unwrap() * end / 100;
        script.log.delete_records(before, 0).unwrap();
        script.check(budget);
        script.check(1 << 20);
        for (producer, count) in later {
            script.append_plain(producer, count); // non-transactional, even if the producer has an open transaction
        }
        script.check(budget);
        // This was fetched before the deletion, and is decoded after it.
        let mut committed = script.committed();
        committed.retain(|offset| *offset < end);
        prop_assert_eq!(offsets(&early.decode(true).unwrap()), committed);
        script.reopen(|_| {}); // the checkpoint now records which offsets were imported
        script.check(1 << 20);
    }
}

#[test]
fn aborted_transactions_are_scanned_only_when_fetch_needs_them() {
    let mut script = TransactionScript::new(400);
    (0..20).for_each(|_| script.append_plain(5, 2));
    script.send(5, Compression::None, 1);
    script.end_transaction(5, ControlType::Abort);
    script.import();
    let is_scan_started = |script: &TransactionScript| script.log.aborted_transactions.is_scan_started();
    assert_eq!(script.fetch(0, 300).decode(true).unwrap().len(), 6);
    let all = script.log.fetch(0, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
    assert_eq!((all.len(), is_scan_started(&script)), (41, false));
    assert_eq!(script.fetch(0, 1 << 20).decode(true).unwrap().len(), 40);
    assert!(is_scan_started(&script));
}

#[test]
fn log_without_transactions_is_never_scanned_for_aborted_transactions() {
    let mut script = TransactionScript::new(400);
    script.import();
    script.append_plain(5, 1);
    assert_eq!(script.fetch(0, 1 << 20).decode(true).unwrap().len(), 1);
    assert!(!script.log.aborted_transactions.is_scan_started());
}

/// A reader uses an old segment list, while the transaction scan has already dropped its first segment.
#[test]
fn fetch_from_outdated_segment_list_is_retried() {
    let mut script = TransactionScript::new(400);
    script.send(1, Compression::None, 5);
    script.end_transaction(1, ControlType::Abort);
    script.append_plain(-1, 5);
    script.end_transaction(1, ControlType::Commit);
    script.import();
    let (before, early) = (script.log.view.load_full(), script.log.fetch(0, FetchBudget::new(1 << 20)).unwrap());
    let base = bases(&script.log)[1];
    script.log.delete_records(base, 0).unwrap();
    script.send(2, Compression::None, 1);
    script.fetch(base, 1 << 20);
    assert!(script.log.aborted_transactions.is_scan_started());
    assert!(script.log.apply_read_committed(early, &before).unwrap().is_none(), "the fetch should have to be retried");
    let again =
        script.log.fetch_with_isolation_level(IsolationLevel::ReadCommitted, 0, FetchBudget::new(1 << 20)).unwrap_err();
    assert!(matches!(again.kind(), ErrorKind::OffsetOutOfRange { .. }), "{again}");
}

#[test]
fn fetch_is_not_retried_if_only_other_segments_have_changed() {
    let mut script = TransactionScript::new(400);
    script.append_plain(-1, 20);
    let from = script.log.log_end();
    script.send(1, Compression::None, 5);
    script.end_transaction(1, ControlType::Abort);
    script.send(2, Compression::None, 1);
    script.end_transaction(2, ControlType::Commit);
    let before = script.log.view.load_full();
    let early = script.log.fetch(from, FetchBudget::new(1 << 20)).unwrap();
    let old_bases = bases(&script.log);
    assert_eq!(old_bases[1], from);

    script.log.delete_records(from, 0).unwrap();
    script.append_plain(-1, 20);
    assert!(old_bases.last() < bases(&script.log).last());
    let fetched = script.log.apply_read_committed(early, &before).unwrap().unwrap();
    assert_eq!(offsets(&fetched.decode(true).unwrap()), [from + 6]);
}

/// Compaction removes aborted records and later their marker, after which a new scan knows nothing of them.
#[test]
fn fetch_is_retried_if_compaction_has_replaced_its_segment() {
    let mut script = TransactionScript::new(400);
    script.send(1, Compression::None, 5);
    script.end_transaction(1, ControlType::Abort);
    script.append_plain(-1, 20);
    let before = script.log.view.load_full();
    let early = script.log.fetch(0, FetchBudget::new(1 << 20)).unwrap();
    script.log.alter_config(&Arc::new(TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)));
    let memory = CleanerMemoryLimit { dedupe_buffer_bytes: 1 << 10, load_factor: 0.9 };
    assert_eq!(script.log.clean(memory, 2000, &|_| true).unwrap().records_removed, 5);
    assert!(script.log.apply_read_committed(early, &before).unwrap().is_none());
}

/// Covers a control record of an unknown type, and a marker batch that compaction has emptied.
#[test]
fn unusual_control_batches_do_not_change_transaction_outcomes() {
    let mut script = TransactionScript::new(1 << 20);
    script.send(1, Compression::None, 1); // 0
    let control = BatchFields { control: true, base_sequence: -1, ..transactional(1) };
    script.append(control, Compression::None, &[(&ControlType::Other(9).to_key(), &[])]); // 1
    script.send(1, Compression::None, 1); // 2
    script.end_transaction(1, ControlType::Abort); // 3
    // Compaction leaves a transaction as batches without records. Another transaction follows it.
    script.append(BatchFields { last_offset_delta: Some(2), ..transactional(1) }, Compression::None, &[]); // 4 to 6
    script.append(BatchFields { last_offset_delta: Some(0), ..control }, Compression::None, &[]); // 7
    script.send(1, Compression::None, 1); // 8
    script.end_transaction(1, ControlType::Commit);
    assert_eq!(script.committed(), [8]);
    script.import();
    script.check(1 << 20);
}

/// A rewritten segment has no transaction index, in which Kafka would look for its aborted transactions.
#[test]
fn compaction_removes_aborted_records_even_with_full_offset_map() {
    compact_aborted_records_with_full_offset_map(TransactionScript::import);
}

/// An imported log may have gaps anywhere, but a log that thalweg has written only where its checkpoint allows them.
#[test]
fn gap_of_aborted_records_beyond_the_key_scan_is_not_taken_for_corruption() {
    compact_aborted_records_with_full_offset_map(|_| {});
}

fn compact_aborted_records_with_full_offset_map(prepare: impl FnOnce(&mut TransactionScript)) {
    let mut script = TransactionScript::new(1 << 20);
    let plain = BatchFields { producer_id: -1, ..BatchFields::default() };
    script.append(plain, Compression::None, &[(b"a", b"1")]); // 0
    script.append(plain, Compression::None, &[(b"b", b"1")]); // 1
    script.send(1, Compression::None, 3); // 2 to 4
    script.end_transaction(1, ControlType::Abort); // 5
    script.append(plain, Compression::None, &[(b"a", b"2")]); // 6
    prepare(&mut script);
    script.log.close().unwrap();
    let mut log_context = log_context(script.dir.path(), 1 << 20);
    log_context.config = log_context.config.cleanup_policy(CleanupPolicy::Compact);
    let log = Log::open(log_context, LastShutdown::Close).unwrap().0;
    let mut later = BatchBuilder::new();
    later.push(i64::MAX / 2, Some(b"b"), None, std::iter::empty()); // late enough to roll the segment
    log.append(later.finish(Compression::None, None).unwrap(), 1000).unwrap();
    let one_key = CleanerMemoryLimit { dedupe_buffer_bytes: 0, load_factor: 0.9 };
    assert_eq!(log.clean(one_key, 2000, &|_| true).unwrap().records_removed, 3);
    let left = log.fetch(0, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
    assert_eq!(offsets(&left), [0, 1, 6, 7]);
}

/// Creates four segments. The first has a committed transaction and the start of another. The second has that one's
/// marker and an aborted transaction. The third has another aborted one, and the last a non-transactional record.
fn four_segments() -> TransactionScript {
    let mut script = TransactionScript::new(420);
    script.send(1, Compression::None, 1); // 0
    script.end_transaction(1, ControlType::Commit); // 1
    script.send(2, Compression::None, 1); // 2
    script.append_plain(-1, 1); // 3
    script.end_transaction(2, ControlType::Commit); // 4
    script.append_plain(-1, 1); // 5
    script.send(4, Compression::None, 1); // 6
    script.end_transaction(4, ControlType::Abort); // 7
    script.send(3, Compression::None, 5); // 8 to 12
    script.end_transaction(3, ControlType::Abort); // 13
    script.append_plain(-1, 1); // 14
    script.import();
    script
}

fn damage(script: &TransactionScript, base: Offset, at: u64) {
    let path = script.dir.path().join(format!("{base:020}.log"));
    let file = std::fs::OpenOptions::new().write(true).read(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x40], at).unwrap();
}

#[test]
fn transaction_with_unreadable_marker_has_unknown_outcome() {
    let whole = four_segments();
    whole.check(1 << 20);
    assert_eq!((bases(&whole.log), whole.committed()), (vec![0, 4, 8, 14], vec![0, 2, 3, 5, 14]));
    // Corrupt the marker's size field, the type in its record, and the size field of the batch after it.
    for (at, unread) in [(8, 4), (69, 4), (78 + 8, 5)] {
        let script = four_segments();
        damage(&script, 4, at);
        if unread == 4 {
            assert_eq!(offsets(&script.fetch(0, 1 << 20).decode(true).unwrap()), [0]);
            assert_unknown(&script, 2);
            assert_eq!(
                script.log.fetch(2, FetchBudget::new(100)).unwrap().decode(true).unwrap().len(),
                1,
                "uncommitted"
            );
        } else {
            assert_eq!(offsets(&script.fetch(0, 1 << 20).decode(true).unwrap()), [0, 2, 3]);
        }
        if at == 69 {
            assert_eq!(
                offsets(&script.fetch(5, 1 << 20).decode(true).unwrap()),
                [5, 14],
                "only one batch is unreadable"
            );
        }
        // Outcomes are known again in the next segment, and non-transactional records are never in doubt.
        assert_eq!(offsets(&script.fetch(3, 80).decode(true).unwrap()), [3]);
        assert_eq!(offsets(&script.fetch(8, 1 << 20).decode(true).unwrap()), [14]);
    }
}

/// Here recovery finds the damage and leaves it in place. The rest of the log stays readable.
#[test]
fn unrepaired_log_damage_makes_transaction_outcomes_unknown() {
    for (at, last) in [(8, 2), (69, 2), (78 + 8, 0)] {
        let mut script = four_segments();
        script.log.close().unwrap();
        damage(&script, 4, at);
        std::fs::remove_file(script.dir.path().join("thalweg-checkpoint")).unwrap();
        script.log = open(script.dir.path(), script.log.config().get_segment_bytes());
        assert!(!script.log.view.damaged_ranges().is_empty());
        if last == 2 {
            assert_unknown(&script, 2);
        } else {
            assert_eq!(offsets(&script.fetch(2, 100).decode(true).unwrap()), [2]);
        }
        assert_eq!(offsets(&script.fetch(3, 80).decode(true).unwrap()), [3]);
        assert_eq!(offsets(&script.fetch(8, 1 << 20).decode(true).unwrap()), [14]);
    }
}

fn assert_unknown(script: &TransactionScript, at: Offset) {
    let error = script.fetch(at, 1 << 20).decode(true).unwrap_err();
    let ErrorKind::CorruptRecord { offset, reason } = error.kind() else { panic!("{error}") };
    assert!(*offset == at && reason.contains("transaction"), "{error}");
}
