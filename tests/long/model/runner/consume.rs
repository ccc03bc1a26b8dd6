//! The consumer operations of a script, performed as the only member of a group.

use std::time::Duration;

use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, Offset, OffsetAndMetadata};

use super::op::{PARTITIONS, ScriptOffset};
use super::run::{GROUP, ScriptRun, TOPIC, name};

const POLL_RECORDS_MAX: usize = 5;

impl ScriptRun {
    fn consumer(&mut self) -> &mut Consumer {
        self.consumer.get_or_insert_with(|| {
            let config = ConsumerConfig::new()
                .group_id(GROUP)
                .auto_offset_reset(AutoOffsetReset::Earliest)
                .enable_auto_commit(false)
                .max_poll_records(POLL_RECORDS_MAX);
            let mut consumer = self.broker.as_ref().unwrap().consumer(config).unwrap();
            consumer.subscribe(&[TOPIC]).unwrap();
            consumer
        })
    }

    /// Returns the offset at which the next poll of the partition continues.
    fn next(&self, number: usize) -> Offset {
        self.positions[number].or(self.committed[number]).unwrap_or(self.logs[number].start)
    }

    /// Polls once and checks the result. A position below the log start is reset, unless the records were fetched
    /// before their deletion, and so is a position beyond the end. The reset may be delayed to a later poll while other
    /// records are available.
    pub(super) fn poll(&mut self) {
        let polled = self.consumer().poll(Duration::ZERO).unwrap();
        assert!(polled.len() <= POLL_RECORDS_MAX);
        let before: Vec<_> = (0..PARTITIONS).map(|number| self.next(number)).collect();
        let bounds: Vec<_> = self.logs.iter().map(|log| log.start..log.end()).collect();
        let is_in_range =
            |number: usize| bounds[number].start <= before[number] && before[number] <= bounds[number].end;
        let has_lag = |number: usize| bounds[number].contains(&before[number]);
        if polled.is_empty() {
            assert!(
                !(0..PARTITIONS).any(has_lag),
                "the poll is empty although records are available at positions {before:?}"
            );
        } else {
            assert!((0..PARTITIONS).any(|number| has_lag(number) || before[number] < bounds[number].start));
        }
        let mut after: Vec<_> = (0..PARTITIONS).map(|number| self.position(number)).collect();
        for (partition, records) in polled.partitions() {
            let number = partition.partition() as usize;
            let first = records.iter().next().unwrap().offset();
            assert!(
                first == before[number] || (!is_in_range(number) && first == bounds[number].start),
                "{first} {before:?}"
            );
            self.compare_records(number, first, records);
            assert_eq!(after[number], records.next_offset());
            after[number] = before[number];
            self.positions[number] = Some(records.next_offset());
        }
        for (number, after) in after.into_iter().enumerate() {
            let has_records = polled.partitions().any(|(partition, _)| partition == &name(number));
            if !has_records {
                let is_reset = !is_in_range(number) && after == bounds[number].start;
                assert!(after == before[number] || is_reset, "{number}: {after} {before:?}");
                self.positions[number] = Some(after);
            }
        }
    }

    fn position(&mut self, number: usize) -> Offset {
        self.consumer().position(&name(number)).unwrap()
    }

    pub(super) fn commit(&mut self) {
        if self.consumer.is_some() {
            self.consumer().commit_sync().unwrap();
            for (committed, position) in self.committed.iter_mut().zip(self.positions) {
                *committed = position.or(*committed);
            }
            self.compare_committed();
        }
    }

    pub(super) fn commit_offset(&mut self, number: usize, at: ScriptOffset, metadata_len: usize) {
        let log = &self.logs[number];
        let offset = at.offset(log.start, log.end());
        let committed = OffsetAndMetadata::new(offset).with_metadata("m".repeat(metadata_len));
        let outcome = self.consumer().commit_sync_offsets(&[(name(number), committed)]);
        // Before its first poll, the consumer has subscribed but not joined the group.
        let is_member = self.positions.iter().any(Option::is_some);
        assert_eq!(outcome.is_ok(), 0 <= offset && is_member, "{offset}");
        if outcome.is_ok() {
            self.committed[number] = Some(offset);
        }
        self.compare_committed();
    }

    pub(super) fn compare_committed(&mut self) {
        let names: Vec<_> = (0..PARTITIONS).map(name).collect();
        let committed = self.consumer().committed(&names).unwrap();
        let offsets: Vec<_> =
            committed.into_iter().map(|(_, committed)| committed.map(|committed| committed.offset())).collect();
        assert_eq!(offsets, self.committed);
    }

    pub(super) fn seek(&mut self, number: usize, at: ScriptOffset) {
        let log = &self.logs[number];
        let offset = at.offset(log.start, log.end());
        let sought = self.consumer().seek(&name(number), offset);
        // Before the first poll nothing is assigned.
        assert_eq!(sought.is_ok(), 0 <= offset && self.positions[number].is_some());
        if sought.is_ok() {
            self.positions[number] = Some(offset);
        }
        for number in 0..PARTITIONS {
            if let Some(position) = self.positions[number] {
                assert_eq!(self.position(number), position, "{number}");
            }
        }
    }

    pub(super) fn end_consumer(&mut self, close: bool) {
        let Some(consumer) = self.consumer.take() else { return };
        if close {
            consumer.close().unwrap();
        } else {
            drop(consumer);
        }
        self.positions = Default::default();
    }
}
