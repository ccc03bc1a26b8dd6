//! Fetch scripts as plain data, and their decoding from arbitrary bytes.

use super::super::input::Input;
use super::super::op::ScriptOffset;

/// Number of partitions of the topic that scripts work with.
pub const PARTITIONS: usize = 3;

/// The settings of a script, and the initial content of its log.
#[derive(Clone, Debug)]
pub struct Setup {
    /// `internal.segment.bytes`.
    pub segment_bytes: usize,
    /// `index.interval.bytes`.
    pub index_interval: u64,
    /// Whether records become visible only when they are synced.
    pub fsync: bool,
    /// `fetch.cross.segments`.
    pub cross_segments: bool,
    /// `fetch.max.bytes` of the broker.
    pub broker_max: usize,
    /// The initial batches of the first partition.
    pub initial: Vec<InitialBatch>,
}

/// A batch that exists before the script starts. It can have offset gaps, as compaction leaves them.
#[derive(Clone, Copy, Debug)]
pub struct InitialBatch {
    /// Number of offsets missing before the batch.
    pub gap: i64,
    /// Whether a new segment starts before the gap.
    pub new_segment: bool,
    pub count: usize,
    pub value: usize,
    /// Number of offsets missing at the end of the batch.
    pub tail: i64,
}

/// One step of a fetch script.
#[derive(Clone, Debug)]
pub enum Op {
    /// Appends records, either as one batch each or `together` as a single batch that is synced.
    Append { partition: usize, count: usize, value: usize, together: bool },
    /// Syncs what was appended.
    Sync,
    /// Fetches from one partition, once.
    Fetch { position: FetchPosition, limits: Limits },
    /// Fetches from several partitions three times. Partitions that returned data move to the end of the order.
    FetchMany { fetch_positions: Vec<FetchPosition>, limits: Limits },
    /// Fetches from the log start to the end.
    Drain { partition: usize, limits: Limits },
    /// Deletes the records below an offset.
    Delete { position: FetchPosition },
    /// Starts a waiting fetch on one or several partitions.
    Wait { fetch_positions: Vec<FetchPosition>, limits: Limits, time: Option<u64> },
    /// Polls all pending fetches.
    Poll,
    /// Drops one pending fetch.
    Drop { index: usize },
    /// Advances the clock.
    AdvanceClock { ms: u64 },
    /// Closes the broker and opens it again.
    Reopen,
}

/// A partition, and an offset in it.
#[derive(Clone, Copy, Debug)]
pub struct FetchPosition {
    pub partition: usize,
    pub at: ScriptOffset,
}

/// The size limits and isolation level of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub min: usize,
    pub max: usize,
    pub partition_max: usize,
    pub committed: bool,
}

/// A bug that is injected into the model, to show that the runner detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    Nothing,
    /// Every partition returns at least one batch, however large.
    GuaranteeForAll,
    /// No partition returns a batch that exceeds the limit.
    GuaranteeForNone,
    /// The fetch's byte limit is ignored.
    NoMax,
    /// The per-partition byte limit is ignored.
    NoPartitionMax,
    /// The broker's byte limit is ignored.
    NoBrokerMax,
    /// A batch that exceeds the limit is returned in part.
    CutBatches,
    /// The `fetch.cross.segments` setting is inverted.
    InvertCrossSegments,
    /// Unsynced records are visible.
    UnsyncedVisible,
    /// One byte less than the minimum ends a wait.
    MinBytesOneLess,
    /// One byte more than the minimum is needed to end a wait.
    MinBytesOneMore,
    /// A fetch keeps waiting although it has reached its byte limit.
    WaitForMax,
    /// The minimum must be reached within a single partition.
    MinPerPartition,
    /// An error does not end the wait.
    ErrorsWait,
    /// A deletion does not move the log start.
    KeepStart,
    /// A timeout does not end a wait.
    NoTime,
    /// Partitions that returned data do not move to the end of the order.
    NoRotation,
    /// Batches have the leader epoch -1.
    NoEpoch,
    /// Offset gaps between batches are ignored.
    NoGaps,
    /// The next offset follows the last record instead of the end of its batch.
    NoTail,
}

/// The values from which a setup is chosen.
pub mod choices {
    pub const SEGMENT_BYTES: [usize; 4] = [1000, 300, 4096, 100_000];
    pub const INDEX_INTERVAL: [u64; 3] = [128, 0, 4096];
    pub const BROKER_MAX: [usize; 2] = [57_671_680, 1024];
    /// Byte limits at and around the sizes of small single-record batches, and some extreme values.
    pub const LIMITS: [usize; 12] = [1, 0, 70, 100, 200, 201, 300, 500, 1000, 1500, 100_000, usize::MAX];
}

/// The time unit of scripts in milliseconds. It is larger than the total drift of the simulated clock, which advances
/// on every read.
const TIME_UNIT_MS: u64 = 100_000;

/// Decodes a script. The first bytes select the setup, and the remaining bytes up to `ops_max` operations.
pub fn decode(bytes: &[u8], ops_max: usize) -> (Setup, Vec<Op>) {
    let mut input = Input::new(bytes);
    let setup = setup(&mut input);
    let mut ops = Vec::new();
    while !input.is_empty() && ops.len() < ops_max {
        ops.push(op(&mut input));
    }
    (setup, ops)
}

fn one_of<T: Copy>(input: &mut Input<'_>, choices: &[T]) -> T {
    choices[input.below(choices.len())]
}

fn setup(input: &mut Input<'_>) -> Setup {
    let flags = input.byte();
    Setup {
        segment_bytes: one_of(input, &choices::SEGMENT_BYTES),
        index_interval: one_of(input, &choices::INDEX_INTERVAL),
        fsync: flags & 1 != 0,
        cross_segments: flags & 2 == 0,
        broker_max: choices::BROKER_MAX[usize::from(flags >> 2) & 1],
        initial: (0..input.below(8)).map(|_| initial(input)).collect(),
    }
}

fn initial(input: &mut Input<'_>) -> InitialBatch {
    let (small, value) = (input.byte(), input.byte());
    InitialBatch {
        gap: i64::from(small & 3) * i64::from(small >> 2 & 1) * 2,
        new_segment: small >> 3 & 3 == 3,
        count: 1 + usize::from(small >> 5 & 3),
        value: usize::from(value),
        tail: i64::from(small >> 7) * i64::from(value % 4),
    }
}

fn op(input: &mut Input<'_>) -> Op {
    match input.below(20) {
        0..=4 => append(input),
        5 => Op::Sync,
        6 | 7 => Op::Fetch { position: position(input), limits: limits(input) },
        8 | 9 => Op::FetchMany { fetch_positions: fetch_positions(input), limits: limits(input) },
        10 => Op::Drain { partition: input.below(PARTITIONS), limits: limits(input) },
        11 => Op::Delete { position: position(input) },
        12..=15 => {
            let (fetch_positions, limits, time) = (fetch_positions(input), limits(input), input.byte());
            Op::Wait { fetch_positions, limits, time: (time % 3 == 2).then_some(u64::from(time) * TIME_UNIT_MS) }
        }
        16 => Op::Poll,
        17 => Op::Drop { index: input.byte().into() },
        18 => Op::AdvanceClock { ms: u64::from(input.byte()) * 2 * TIME_UNIT_MS },
        _ => Op::Reopen,
    }
}

fn append(input: &mut Input<'_>) -> Op {
    let (small, value) = (input.byte(), usize::from(input.byte()));
    Op::Append {
        partition: usize::from(small) % PARTITIONS,
        count: 1 + usize::from(small >> 2) % 6,
        value: if value < 240 { value % 120 } else { (value - 240) * 60 },
        together: small >= 0xc0,
    }
}

fn position(input: &mut Input<'_>) -> FetchPosition {
    let partition = input.below(PARTITIONS);
    let at = match input.byte() {
        0xff => 0xff00 | u16::from(input.byte()),
        at => at.into(),
    };
    FetchPosition { partition, at: ScriptOffset(at) }
}

/// Decodes positions in one or more distinct partitions, in any order.
fn fetch_positions(input: &mut Input<'_>) -> Vec<FetchPosition> {
    let mut fetch_positions: Vec<FetchPosition> = Vec::new();
    for _ in 0..=input.below(PARTITIONS) {
        let position = position(input);
        if !fetch_positions.iter().any(|known| known.partition == position.partition) {
            fetch_positions.push(position);
        }
    }
    fetch_positions
}

fn limits(input: &mut Input<'_>) -> Limits {
    let mut bytes = |small: usize| match input.byte() {
        byte if usize::from(byte) < 2 * choices::LIMITS.len() => {
            choices::LIMITS[usize::from(byte) % choices::LIMITS.len()]
        }
        byte => usize::from(byte) * small,
    };
    let (min, max, partition_max) = (bytes(3), bytes(9), bytes(5));
    Limits { min, max, partition_max, committed: min % 2 == 1 }
}
