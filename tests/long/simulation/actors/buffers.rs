//! The writers, syncers and readers of two buffers: one that is released by hand, and one that waits for its groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::reach;
use thalweg::{Consumer, ConsumerConfig, FetchOptions, Offset, Partition, ProducerRecord, TopicPartition};

use super::Actors;
use crate::executor::block_on;
use crate::models::Span;
use crate::models::buffers::{AWAITED, BUFFERS, LATE_GROUP, NAMED_GROUPS, RELEASED};
use crate::models::faults::Need;
use crate::plan::Feature;
use crate::random::{below, one_in, pick};

const FEATURES: [Feature; 2] = [Feature::Releases, Feature::RetentionGroups];

fn name_of(buffer: usize) -> TopicPartition {
    TopicPartition::new(BUFFERS[buffer], 0)
}

fn number_in(value: &str) -> u64 {
    value.trim_end().parse().unwrap()
}

impl Actors<'_> {
    fn buffers(&self) -> Vec<usize> {
        [RELEASED, AWAITED].into_iter().filter(|buffer| self.process.plan.has(FEATURES[*buffer])).collect()
    }

    fn open_buffer(&self, buffer: usize) -> Option<Arc<Partition>> {
        let config = self.process.plan.buffer_config(buffer);
        self.process.open(Need::Buffers, "open a buffer", || {
            self.broker.create_topic_if_missing(BUFFERS[buffer], 1, config)?;
            self.broker.partition(&name_of(buffer))
        })
    }

    fn consumer_of_buffer(&self, group: &str) -> Option<(Consumer, Offset)> {
        self.process.open(Need::Buffers, &format!("start {group}"), || {
            let config =
                ConsumerConfig::new().group_id(group).enable_auto_commit(false).max_poll_records(pick(&[1, 5, 500]));
            let mut consumer = self.broker.consumer(config)?;
            consumer.assign(&[name_of(AWAITED)])?;
            let position = consumer.position(&name_of(AWAITED))?;
            Ok((consumer, position))
        })
    }

    /// Checks that earlier processes have deleted only what was released, and have kept what was synced.
    pub(super) fn audit_buffers(&self) {
        self.buffers().into_iter().for_each(|buffer| _ = self.audit_buffer(buffer));
    }

    fn audit_buffer(&self, buffer: usize) -> Option<()> {
        let (process, log) = (self.process, self.open_buffer(buffer)?);
        let start = self.check_start(buffer, &log)?;
        let mut next = start;
        while let Some(end) = Some(self.read_buffer(buffer, &log, next)?).filter(|end| next < *end) {
            next = end;
        }
        let end = process.models().buffers[buffer].end();
        assert!(end <= next, "D43: {} ends at {next}, and not at {end}", BUFFERS[buffer]);
        if buffer == RELEASED {
            process.models().buffers[buffer].resume(0, start);
            return Some(());
        }
        for (reader, group) in NAMED_GROUPS.into_iter().enumerate() {
            let position = self.consumer_of_buffer(group)?.1;
            assert!(start <= position, "D42: {group} resumes at {position}, below the log start {start}");
            process.models().buffers[buffer].resume(reader, position);
        }
        let begun = process.now();
        let position = self.consumer_of_buffer(LATE_GROUP)?.1;
        let start = self.check_start(buffer, &log)?;
        process.models().buffers[buffer].check_late_start(position, start, Span { start: begun, end: process.now() });
        Some(())
    }

    fn check_start(&self, buffer: usize, log: &Partition) -> Option<Offset> {
        let start =
            self.process.call(Need::Buffers, format!("find the start of {}", BUFFERS[buffer]), || log.log_start())?;
        if self.process.models().buffers[buffer].check_start(start) {
            self.process.world().branches().on_rare_event(BUFFERS[buffer], Feature::PowerCuts);
        }
        Some(start)
    }

    /// Reads some records from `from` on, or from the log start if that has passed it. Returns the offset after them.
    fn read_buffer(&self, buffer: usize, log: &Partition, from: Offset) -> Option<Offset> {
        let options = FetchOptions::new().max_bytes(pick(&[0, 1000, 1 << 20]));
        let read = || {
            let records = log.fetch(from, &options)?.decode(true)?;
            let found = BTreeMap::from_iter(records.iter().map(|record| (record.offset(), number_in(&record.text()))));
            Ok((records.next_offset(), found))
        };
        let is_deleted = |_: &_| log.log_start().is_ok_and(|start| from < start);
        let what = format!("read {} from {from}", BUFFERS[buffer]);
        match self.process.try_call(Need::Buffers, what, is_deleted, read)? {
            Ok((next, found)) => {
                self.process.models().buffers[buffer].check_read(from..next, &found);
                Some(next)
            }
            Err(_) => self.check_start(buffer, log).filter(|start| from < *start),
        }
    }

    /// One thread appends to both buffers, so that each has its records in order.
    pub(super) fn append_to_buffers(&self, _: usize) {
        let process = self.process;
        self.repeat(|| {
            let buffer = pick(&self.buffers());
            self.open_buffer(buffer)?;
            let open = || self.broker.partition_writer(&name_of(buffer));
            let mut writer = process.open(Need::Buffers, "open a writer", open)?;
            for _ in 0..=below(8) {
                let number = process.models().buffers[buffer].new_record();
                let value = format!("{number:<width$}", width = pick(&[1, 100, 400]));
                let what = format!("append entry#{number} to {}", BUFFERS[buffer]);
                let offset = process
                    .call(Need::Buffers, what, || writer.append(ProducerRecord::new(BUFFERS[buffer], &value)))?;
                process.models().buffers[buffer].confirm_append(offset, number);
            }
            Some(())
        });
    }

    pub(super) fn sync_buffers(&self, _: usize) {
        let process = self.process;
        self.repeat(|| {
            let buffer = pick(&self.buffers());
            let log = self.open_buffer(buffer)?;
            let end = process.models().buffers[buffer].end();
            let sync = || if one_in(2) { log.sync() } else { block_on(log.sync_async()) };
            let durable = process.call(Need::Buffers, format!("sync {}", BUFFERS[buffer]), sync)?;
            process.models().buffers[buffer].confirm_sync(end, durable, process.now());
            Some(())
        });
    }

    pub(super) fn release_buffer(&self, _: usize) {
        let mut next = 0;
        self.repeat(|| {
            let log = self.open_buffer(RELEASED)?;
            let start = self.check_start(RELEASED, &log)?;
            next = self.read_buffer(RELEASED, &log, next.max(start))?;
            self.release(&log, (next - below(3) as Offset).max(0))
        });
    }

    fn release(&self, log: &Partition, before: Offset) -> Option<()> {
        self.process.models().buffers[RELEASED].begin_release(0, before);
        self.process
            .call(Need::Buffers, format!("release {} below {before}", BUFFERS[RELEASED]), || log.release(before))
    }

    /// The second group may never run, and then holds everything.
    pub(super) fn consume_buffer(&self, reader: usize) {
        let (process, group) = (self.process, NAMED_GROUPS[reader]);
        self.repeat(|| {
            let log = self.open_buffer(AWAITED)?;
            let (mut consumer, mut next) = self.consumer_of_buffer(group)?;
            for _ in 0..=below(4) {
                let poll = || {
                    let records = consumer.poll(Duration::from_millis(20))?;
                    Ok(BTreeMap::from_iter(records.iter().map(|record| (record.offset(), number_in(&record.text())))))
                };
                let found = process.call(Need::Buffers, format!("poll {} as {group}", BUFFERS[AWAITED]), poll)?;
                let end = found.last_key_value().map_or(next, |(offset, _)| offset + 1);
                process.models().buffers[AWAITED].check_read(next..end, &found);
                next = end;
            }
            process.models().buffers[AWAITED].begin_release(reader, next);
            process.call(Need::Buffers, format!("commit {next} of {} as {group}", BUFFERS[AWAITED]), || {
                consumer.commit_sync()
            })?;
            self.check_start(AWAITED, &log).map(drop)
        });
    }

    /// Checks that each buffer is emptied once its readers have finished.
    pub(super) fn settle_buffers(&self) {
        for buffer in self.buffers() {
            let log = self.open_buffer(buffer).unwrap();
            let end = log.sync().unwrap();
            if buffer == RELEASED {
                self.release(&log, end).unwrap();
            }
            for (reader, group) in NAMED_GROUPS.into_iter().enumerate().filter(|_| buffer == AWAITED) {
                self.check_start(buffer, &log);
                self.process.models().buffers[buffer].begin_release(reader, end);
                self.broker.alter_group_offsets(group, &[(name_of(buffer), end.into())]).unwrap();
            }
            self.wait_until_none(|| {
                let backlog = log.bytes_from(0).unwrap();
                (0 < backlog).then(|| format!("D42: {} keeps {backlog} released bytes", BUFFERS[buffer]))
            });
            (0 < end).then(|| reach("a buffer is emptied"));
        }
    }
}
