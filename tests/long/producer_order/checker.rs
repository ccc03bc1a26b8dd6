//! Checks that the logs agree with the records that were sent and with their acknowledgements.

use std::collections::HashMap;
use std::fmt;

use thalweg::{Acks, Error, ErrorKind, FetchOptions, Partition};

/// Identifies a record by its sending thread, its partition, and its sequence number among that thread's records for
/// that partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RecordId {
    pub(crate) thread: usize,
    pub(crate) partition: i32,
    pub(crate) number: usize,
}

/// What a record's acknowledgement reported.
#[derive(Clone, Debug)]
pub(crate) enum Reported {
    /// The record is at this offset.
    At(i64),
    /// No offset was reported, because `acks=0`.
    NoOffset,
    /// The record failed with this error, and must not be in the log.
    Absent(String),
    /// The record may or may not be in the log: its error is ambiguous, or it had no result before the kill.
    Ambiguous,
}

/// A record that was sent.
#[derive(Clone, Debug)]
pub(crate) struct SentRecord {
    pub(crate) id: RecordId,
    pub(crate) reported: Reported,
}

impl RecordId {
    /// Returns a record value that encodes this id, followed by `padding` bytes.
    pub(crate) fn value(&self, padding: usize) -> Vec<u8> {
        let mut value = format!("{self} ").into_bytes();
        value.resize(value.len() + padding, b'.');
        value
    }

    fn parse(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let mut numbers = text.split(' ').next()?.split('/').map(|number| number.parse::<usize>().ok());
        let (thread, partition, number) = (numbers.next()??, numbers.next()??, numbers.next()??);
        Some(RecordId { thread, partition: i32::try_from(partition).ok()?, number })
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.thread, self.partition, self.number)
    }
}

impl Reported {
    pub(crate) fn of(outcome: &Result<i64, Error>, acks: Acks) -> Self {
        match outcome {
            Ok(-1) if acks == Acks::None => Reported::NoOffset,
            Ok(offset) => Reported::At(*offset),
            Err(error) if is_ambiguous(error) => Reported::Ambiguous,
            Err(error) => Reported::Absent(error.to_string()),
        }
    }
}

/// Returns whether the record may be in the log despite this error. See [`thalweg::Ack::wait`].
fn is_ambiguous(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Storage { .. } | ErrorKind::Io { .. } => true,
        ErrorKind::Timeout { what } => what.contains("may be in the log"),
        _ => false,
    }
}

/// Reads the ids of all visible records of a partition, in offset order.
pub(crate) fn read(partition: &Partition) -> Result<Vec<RecordId>, String> {
    let mut ids = Vec::new();
    let end = partition.high_watermark().map_err(|error| error.to_string())?;
    while (ids.len() as i64) < end {
        let next = ids.len() as i64;
        let fetched = partition.fetch(next, &FetchOptions::new()).map_err(|error| format!("at {next}: {error}"))?;
        let records = fetched.decode(true).map_err(|error| format!("at {next}: {error}"))?;
        if records.is_empty() {
            return Err(format!("nothing can be read at {next}, and the end is {end}"));
        }
        for record in records.iter() {
            if record.offset() != ids.len() as i64 {
                return Err(format!("found offset {}, expected {}", record.offset(), ids.len()));
            }
            let value = record.value().unwrap_or_default();
            let id = RecordId::parse(value).ok_or_else(|| format!("{:?} was never sent", value.escape_ascii()))?;
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Checks `logs`, one per partition, against the sent records. Each thread's records must be in order, without
/// duplicates. Acknowledged records must be at their reported offsets, and failed ones must be absent. With
/// `may_be_shorter`, acknowledged records past the end of a log may be missing.
pub(crate) fn check(sent: &[SentRecord], logs: &[Vec<RecordId>], may_be_shorter: bool) -> Result<(), String> {
    let mut offsets = HashMap::new();
    let mut last = HashMap::new();
    for (partition, log) in (0..).zip(logs) {
        for (offset, id) in (0_i64..).zip(log) {
            if id.partition != partition {
                return Err(format!("{id} is in partition {partition}"));
            }
            if let Some(first) = offsets.insert(*id, offset) {
                return Err(format!("{id} is stored twice, at {first} and {offset}"));
            }
            if let Some(before) = last.insert((id.thread, partition), *id).filter(|last| id.number <= last.number) {
                return Err(format!("{id} at {offset} comes after {before}"));
            }
        }
    }
    for SentRecord { id, reported } in sent {
        let found = offsets.remove(id);
        match (reported, found) {
            (Reported::At(offset), Some(found)) if *offset == found => {}
            (Reported::At(offset), None) if may_be_shorter && logs[id.partition as usize].len() as i64 <= *offset => {}
            (Reported::At(offset), found) => {
                return Err(format!("{id} was acknowledged at {offset} and is at {found:?}"));
            }
            (Reported::Absent(error), Some(found)) => return Err(format!("{id} is at {found}, and failed: {error}")),
            (Reported::Absent(_), None) | (Reported::NoOffset | Reported::Ambiguous, _) => {}
        }
    }
    offsets.keys().next().map_or(Ok(()), |id| Err(format!("{id} was never sent")))
}

/// Checks that the callbacks of each thread and partition ran exactly once, in send order.
pub(crate) fn check_callbacks(called: &[RecordId], expected: usize) -> Result<(), String> {
    let mut next = HashMap::new();
    for id in called {
        let next = next.entry((id.thread, id.partition)).or_insert(0);
        if id.number != *next {
            return Err(format!("the callback of {id} ran when that of record {next} was expected"));
        }
        *next += 1;
    }
    if called.len() == expected { Ok(()) } else { Err(format!("{} of {expected} callbacks ran", called.len())) }
}
