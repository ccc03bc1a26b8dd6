//! Compaction scripts as plain data, and their decoding from arbitrary bytes.

use thalweg::simulation::Survival;
use thalweg::{Compression, Durability};

use super::super::input::Input;

/// The settings of a script.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub durability: Durability,
    /// `internal.segment.bytes`.
    pub segment_bytes: u64,
    pub compression: Compression,
    /// Whether the policy is `compact,delete`.
    pub deletes: bool,
}

/// One step of a compaction script.
#[derive(Clone, Debug)]
pub enum Op {
    /// Sends records as one batch, unless they are too large for a segment.
    Send { records: Vec<RecordSpec> },
    /// Compacts everything that is eligible.
    Compact,
    /// Runs one pass of the background cleaner.
    CompactInBackground,
    /// Advances the clock.
    AdvanceClock { ms: u64 },
    /// Deletes the records before an offset, counted from the log start, if the policy allows it.
    Delete { before: usize },
    /// Runs a retention check.
    Retain,
    /// Syncs the records sent so far.
    Flush,
    /// Closes and reopens the broker.
    Reopen,
    /// Simulates a process kill, and reopens the broker.
    Kill,
    /// Cuts the power `back` disk operations ago, but not before the previous step, and reopens the broker.
    Cut { back: usize, survival: Survival, seed: u64 },
}

/// A record to send.
#[derive(Clone, Copy, Debug)]
pub struct RecordSpec {
    pub key: u8,
    /// Length of the value in bytes. `None` sends a tombstone.
    pub value: Option<usize>,
}

/// Decodes a script. The first byte selects the setup, and the remaining bytes up to `ops_max` operations.
pub fn decode(bytes: &[u8], ops_max: usize) -> (Setup, Vec<Op>) {
    let mut input = Input::new(bytes);
    let first = input.byte();
    let setup = Setup {
        durability: [Durability::Fsync, Durability::Interval, Durability::Os][usize::from(first) % 3],
        segment_bytes: [300, 700, 2000][usize::from(first / 3) % 3],
        compression: [Compression::None, Compression::Lz4][usize::from(first / 9) % 2],
        deletes: 128 <= first,
    };
    let mut ops = Vec::new();
    while !input.is_empty() && ops.len() < ops_max {
        ops.push(op(&mut input));
    }
    (setup, ops)
}

fn op(input: &mut Input<'_>) -> Op {
    match input.below(24) {
        0..=9 => {
            let count = 1 + input.below(8);
            Op::Send { records: (0..count).map(|_| sent(input.byte())).collect() }
        }
        10..=13 => Op::Compact,
        14 => Op::CompactInBackground,
        15 | 16 => Op::AdvanceClock { ms: 100 * u64::from(input.byte() % 16) },
        17 => Op::Delete { before: input.byte().into() },
        18 => Op::Retain,
        19 => Op::Flush,
        20 => Op::Reopen,
        21 => Op::Kill,
        _ => {
            let (back, how, seed) = (input.byte().into(), input.byte(), input.byte().into());
            let survival = Survival::ALL.get(usize::from(how) % 16).copied().unwrap_or(Survival::Some);
            Op::Cut { back, survival, seed }
        }
    }
}

/// Decodes a record's key and value length from one byte.
fn sent(byte: u8) -> RecordSpec {
    let value = [None, Some(0), Some(10), Some(20), Some(60), Some(100), Some(150), None][usize::from(byte >> 5)];
    RecordSpec { key: byte % 32 % 10, value }
}
