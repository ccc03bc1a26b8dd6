//! The chain of consumer interceptors.

use std::borrow::Cow;

use super::records::{ConsumerRecords, PartitionRecordsMetadata};
use crate::client_types::{ConsumerInterceptor, OffsetAndMetadata, call_interceptor};
use crate::collections::SortedMap;
use crate::config::ConsumerConfig;
use crate::log::Records;
use crate::record::{Malformed, Record};
use crate::sync::Arc;
use crate::types::{ConsumedRecord, TopicPartition};

/// A consumer's interceptors, in the order of registration. A panic in one is caught, and the chain continues.
///
/// Follows Kafka's `ConsumerInterceptors`.
#[derive(Debug)]
pub(super) struct Interceptors(Vec<Arc<dyn ConsumerInterceptor>>);

impl Interceptors {
    /// Creates the chain from the interceptors in `config`.
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        Interceptors(config.get_interceptors().to_vec())
    }

    /// Passes a poll's records through every interceptor and returns the result. If an interceptor panics, its changes
    /// are discarded and the chain continues.
    pub(super) fn on_consume(&self, polled: ConsumerRecords) -> ConsumerRecords {
        if self.0.is_empty() || polled.is_empty() {
            return polled;
        }
        let first: Vec<_> = polled.iter().map(ConsumedRecord::from).collect();
        let intercepted = self.0.iter().enumerate().fold(first, |records, (number, interceptor)| {
            let given = records.clone();
            call_interceptor(number, "on_consume", || interceptor.on_consume(given)).unwrap_or(records)
        });
        records_from_interceptor_output(&polled, intercepted).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot encode the records that the interceptors returned; the poll returns the original records");
            polled
        })
    }

    /// Reports committed offsets to every interceptor.
    pub(super) fn on_commit(&self, offsets: &[(TopicPartition, OffsetAndMetadata)]) {
        for (number, interceptor) in self.0.iter().enumerate() {
            call_interceptor(number, "on_commit", || interceptor.on_commit(offsets));
        }
    }

    /// Leaks the interceptors, so that neither their `close` nor their destructors run.
    pub(super) fn leak_without_closing(&mut self) {
        std::mem::forget(std::mem::take(&mut self.0));
    }

    /// Calls `close` on every interceptor, and empties the chain. Dropping the chain does the same.
    pub(super) fn close(&mut self) {
        for (number, interceptor) in std::mem::take(&mut self.0).iter().enumerate() {
            call_interceptor(number, "close", || interceptor.close());
        }
    }
}

impl Drop for Interceptors {
    fn drop(&mut self) {
        self.close();
    }
}

/// Groups the interceptors' output by partition. A partition whose records are unchanged keeps the original, zero-copy
/// records.
fn records_from_interceptor_output(
    polled: &ConsumerRecords,
    intercepted: Vec<ConsumedRecord>,
) -> Result<ConsumerRecords, Malformed> {
    let mut by_partition: SortedMap<TopicPartition, Vec<ConsumedRecord>> = SortedMap::new();
    for record in intercepted {
        by_partition.entry(record.partition.clone()).or_default().push(record);
    }
    let mut replaced = ConsumerRecords::default();
    for (records, origin) in &polled.by_partition {
        let Some(intercepted) = by_partition.remove(records.partition()) else { continue };
        let records = match is_unchanged(records, &intercepted) {
            true => records.clone(),
            false => Records::from_consumed(records.partition(), &intercepted, records.next_offset())?,
        };
        replaced.push(records, *origin);
    }
    for (partition, intercepted) in by_partition {
        let next_offset = intercepted.last().map_or(0, |record| record.offset.saturating_add(1));
        replaced
            .push(Records::from_consumed(&partition, &intercepted, next_offset)?, PartitionRecordsMetadata::default());
    }
    Ok(replaced)
}

fn is_unchanged(records: &Records, intercepted: &[ConsumedRecord]) -> bool {
    let is_same = |(record, intercepted): (Record<'_>, &ConsumedRecord)| {
        let headers = intercepted.headers.iter().map(|(name, value)| (Cow::Borrowed(name.as_str()), value.as_deref()));
        record.offset() == intercepted.offset
            && record.timestamp() == intercepted.timestamp
            && record.key() == intercepted.key.as_deref()
            && record.value() == intercepted.value.as_deref()
            && record.headers().map(|header| (header.key(), header.value())).eq(headers)
    };
    records.len() == intercepted.len() && records.iter().zip(intercepted).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::Mutex;

    type CallLog = Arc<Mutex<Vec<String>>>;

    /// An interceptor that appends its name to values, drops records with the value `drop`, and logs its other calls.
    #[derive(Debug)]
    struct TaggingInterceptor(&'static str, CallLog);

    impl ConsumerInterceptor for TaggingInterceptor {
        fn on_consume(&self, mut records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
            records.retain(|record| record.value.as_deref() != Some(b"drop"));
            for value in records.iter_mut().filter_map(|record| record.value.as_mut()) {
                value.extend_from_slice(self.0.as_bytes());
            }
            records
        }

        fn on_commit(&self, offsets: &[(TopicPartition, OffsetAndMetadata)]) {
            let offsets: Vec<_> =
                offsets.iter().map(|(partition, at)| format!("{partition}@{}", at.offset())).collect();
            self.1.lock().push(format!("{}: {}", self.0, offsets.join(",")));
        }

        fn close(&self) {
            self.1.lock().push(format!("{}: closed", self.0));
        }
    }

    #[derive(Debug)]
    struct PanickingInterceptor;

    impl ConsumerInterceptor for PanickingInterceptor {
        fn on_consume(&self, _: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
            panic!("on purpose");
        }

        fn on_commit(&self, _: &[(TopicPartition, OffsetAndMetadata)]) {
            panic!("on purpose");
        }

        fn close(&self) {
            panic!("on purpose");
        }
    }

    fn record(partition: i32, offset: i64, value: Option<&str>) -> ConsumedRecord {
        let mut record = ConsumedRecord::new(TopicPartition::new("t", partition), offset);
        record.value = value.map(|value| value.as_bytes().to_vec());
        record.headers.push(("h".to_owned(), Some(vec![1])));
        record
    }

    /// A poll with two records in `t-0` and, with `others`, two in `t-1`.
    fn polled(others: bool) -> ConsumerRecords {
        let mut polled = ConsumerRecords::default();
        for partition in if others { 0..2 } else { 0..1 } {
            let records = [record(partition, 5, Some("drop")), record(partition, 7, (partition == 0).then_some("v"))];
            polled.push(
                Records::from_consumed(&TopicPartition::new("t", partition), &records, 20).unwrap(),
                PartitionRecordsMetadata::default(),
            );
        }
        polled
    }

    fn all(records: &ConsumerRecords) -> Vec<ConsumedRecord> {
        records.iter().map(ConsumedRecord::from).collect()
    }

    /// An interceptor that panics is skipped, and the later ones still run.
    #[test]
    fn consumer_interceptors_run_in_registration_order() {
        let seen = CallLog::default();
        let config = ConsumerConfig::new()
            .interceptor(TaggingInterceptor("a", Arc::clone(&seen)))
            .interceptor(PanickingInterceptor)
            .interceptor(TaggingInterceptor("b", Arc::clone(&seen)));
        let interceptors = Interceptors::new(&config);
        let records = interceptors.on_consume(polled(true));
        assert_eq!(all(&records), [record(0, 7, Some("vab")), record(1, 7, None)]);
        assert!(records.partitions().all(|(_, records)| records.next_offset() == 20), "no position is moved");
        interceptors.on_commit(&[(TopicPartition::new("t", 0), 8.into()), (TopicPartition::new("t", 1), 3.into())]);
        assert_eq!(std::mem::take(&mut *seen.lock()), ["a: t-0@8,t-1@3", "b: t-0@8,t-1@3"]);
        drop(interceptors);
        assert_eq!(*seen.lock(), ["a: closed", "b: closed"]);
    }

    #[test]
    fn interceptors_are_closed_only_once() {
        let seen = CallLog::default();
        let mut interceptors =
            Interceptors::new(&ConsumerConfig::new().interceptor(TaggingInterceptor("a", Arc::clone(&seen))));
        interceptors.close();
        drop(interceptors);
        assert_eq!(*seen.lock(), ["a: closed"]);
    }

    #[test]
    fn records_that_interceptors_leave_unchanged_are_not_copied() {
        #[derive(Debug)]
        struct NoOpInterceptor;
        impl ConsumerInterceptor for NoOpInterceptor {}
        let interceptors = Interceptors::new(&ConsumerConfig::new().interceptor(NoOpInterceptor));
        let polled = polled(true);
        let address = |records: &ConsumerRecords| records.iter().next().unwrap().value().unwrap().as_ptr();
        let before = address(&polled);
        assert_eq!(address(&interceptors.on_consume(polled)), before);
    }

    #[test]
    fn interceptor_can_add_and_remove_records() {
        /// An interceptor that replaces every poll's records with a fixed list.
        #[derive(Debug)]
        struct ReplacingInterceptor(Vec<ConsumedRecord>);
        impl ConsumerInterceptor for ReplacingInterceptor {
            fn on_consume(&self, _: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
                self.0.clone()
            }
        }
        let replacement = vec![record(3, 9, Some("x")), record(0, 7, None), record(3, 2, None)];
        let on_consume = |replacement| {
            let config = ConsumerConfig::new().interceptor(ReplacingInterceptor(replacement));
            all(&Interceptors::new(&config).on_consume(polled(false)))
        };
        assert_eq!(
            on_consume(replacement.clone()),
            [&replacement[1..2], &replacement[..1], &replacement[2..]].concat()
        );
        assert_eq!(on_consume(Vec::new()), []);
    }
}
