//! The order of precedence of the partitioning rules.

use super::StickyPartitioner;
use crate::client_types::{ProducerRecord, partition_for_key};
use crate::config::ProducerConfig;
use crate::error::{Error, Result};
use crate::topic::unknown_partition_error;

/// The partition chosen for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionChoice {
    /// The partition number, which is less than the topic's partition count.
    pub(crate) partition: i32,
    /// Whether the sticky partitioner chose it. If so, the caller must report the appended bytes to it.
    pub(crate) is_sticky: bool,
}

/// Chooses one of `partitions` (1 or more) for `record`. In order of precedence, it uses the record's explicit
/// partition, the custom partitioner, the hash of the key (unless keys are ignored), and `sticky`. The custom
/// partitioner is called once, on this thread, with no lock held.
///
/// Follows Kafka's `KafkaProducer.partition`.
///
/// # Errors
///
/// `IllegalArgument` for a negative partition, which `send` returns directly. `UnknownTopicOrPartition` for a partition
/// that does not exist, which is reported through the acknowledgement, because the topic may still grow.
pub(crate) fn choose_partition(
    record: &ProducerRecord<'_>,
    config: &ProducerConfig,
    sticky: &StickyPartitioner,
    partitions: i32,
) -> Result<PartitionChoice> {
    if let Some(partition) = record.partition {
        if partition < 0 {
            return Err(Error::illegal_argument(format!("invalid partition {partition}: it must not be negative")));
        }
        return check_partition_exists(record, partition, partitions);
    }
    if let Some(custom) = config.get_partitioner() {
        let partition = custom.partition(record, partitions);
        if partition < 0 {
            let reason = format!("the partitioner returned {partition}, but a partition must not be negative");
            return Err(Error::illegal_argument(reason));
        }
        return check_partition_exists(record, partition, partitions);
    }
    Ok(choose_by_key_or_sticky(record, config, sticky, partitions))
}

/// Like [`choose_partition`], for a record without a partition and a producer without a custom partitioner.
pub(crate) fn choose_by_key_or_sticky(
    record: &ProducerRecord<'_>,
    config: &ProducerConfig,
    sticky: &StickyPartitioner,
    partitions: i32,
) -> PartitionChoice {
    match record.key {
        Some(key) if !config.get_partitioner_ignore_keys() => {
            PartitionChoice { partition: partition_for_key(key, partitions), is_sticky: false }
        }
        _ => PartitionChoice { partition: sticky.current(partitions), is_sticky: true },
    }
}

fn check_partition_exists(record: &ProducerRecord<'_>, partition: i32, partitions: i32) -> Result<PartitionChoice> {
    if partition < partitions {
        return Ok(PartitionChoice { partition, is_sticky: false });
    }
    Err(unknown_partition_error(record.topic, partition, partitions))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_types::Partitioner;
    use crate::error::ErrorKind;

    #[derive(Debug)]
    struct FixedPartitioner(i32);

    impl Partitioner for FixedPartitioner {
        fn partition(&self, _: &ProducerRecord<'_>, _: i32) -> i32 {
            self.0
        }
    }

    fn choice(config: ProducerConfig, record: &ProducerRecord<'_>) -> Result<PartitionChoice> {
        choose_partition(record, &config, &StickyPartitioner::new(100), 12)
    }

    fn chosen(config: ProducerConfig, record: &ProducerRecord<'_>) -> (i32, bool) {
        let choice = choice(config, record).unwrap();
        (choice.partition, choice.is_sticky)
    }

    #[test]
    fn partitioning_rules_apply_in_order_of_precedence() {
        let (keyless, keyed) = (ProducerRecord::new("t", "v"), ProducerRecord::new("t", "v").key("user-1"));
        let explicit = keyed.clone().partition(11);
        let config = ProducerConfig::new;
        let custom = || config().partitioner(FixedPartitioner(5));
        assert_eq!(chosen(custom(), &explicit), (11, false));
        assert_eq!(chosen(config().partitioner_ignore_keys(true), &explicit), (11, false));
        assert_eq!(chosen(custom(), &keyed), (5, false));
        assert_eq!(chosen(custom(), &keyless), (5, false));
        assert_eq!(chosen(config(), &keyed), (8, false), "the hash of the key decides");
        assert_eq!(chosen(config(), &ProducerRecord::new("t", "v").key("")), (9, false), "an empty key is a key");
        assert!(chosen(config().partitioner_ignore_keys(true), &keyed).1);
        assert!(chosen(config(), &keyless).1);
    }

    #[test]
    fn negative_and_out_of_range_partitions_are_rejected() {
        let record = ProducerRecord::new("t", "v");
        let negative = [
            choice(ProducerConfig::new(), &record.clone().partition(-1)),
            choice(ProducerConfig::new().partitioner(FixedPartitioner(-7)), &record),
            choice(ProducerConfig::new().partitioner(FixedPartitioner(i32::MIN)), &record),
        ];
        for result in negative {
            let error = result.unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
        }
        let missing = [
            (choice(ProducerConfig::new(), &record.clone().partition(12)), 12),
            (choice(ProducerConfig::new().partitioner(FixedPartitioner(12)), &record), 12),
            (choice(ProducerConfig::new().partitioner(FixedPartitioner(i32::MAX)), &record), i32::MAX),
        ];
        for (result, number) in missing {
            let kind = ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: Some(number) };
            assert_eq!(result.unwrap_err().kind(), &kind);
        }
    }

    #[test]
    fn custom_partitioner_is_called_once_with_the_record() {
        use crate::sync::{Arc, AtomicU32, Ordering};

        #[derive(Debug)]
        struct CountingPartitioner(Arc<AtomicU32>);
        impl Partitioner for CountingPartitioner {
            fn partition(&self, record: &ProducerRecord<'_>, partitions: i32) -> i32 {
                assert_eq!((record.get_topic(), record.get_key()), ("t", Some(&b"k"[..])));
                assert_eq!((record.get_value(), record.get_headers().len()), (None, 1));
                self.0.fetch_add(1, Ordering::Relaxed);
                partitions - 1
            }
        }
        let count = Arc::new(AtomicU32::new(0));
        let config = ProducerConfig::new().partitioner(CountingPartitioner(Arc::clone(&count)));
        let record = ProducerRecord::tombstone("t", "k").header("h", Some("x"));
        assert_eq!(chosen(config, &record), (11, false));
        assert_eq!(count.load(Ordering::Relaxed), 1);
    }
}
