//! The keys of `ProducerConfig`, with their ranges, defaults and setters.

use std::time::Duration;

use super::acks::Acks;
use super::linger::Linger;
use crate::client_types::{Partitioner, ProducerInterceptor};
use crate::config::keys::client::PropertiesWithoutField;
use crate::config::keys::{
    BOOLEAN, CLIENT_NAME, COUNT, I32_MAX, INT_BYTES, INT_MILLIS, LONG_MILLIS, OPTIONAL_INT_MILLIS, SettingKey,
    SettingValue, accepts, satisfies, settings,
};
use crate::config::topic::config::in_whole_millis;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::sync::Arc;
use crate::types::Compression;

settings! {
    /// Settings of a producer, with Kafka's names and defaults. Checked by [`Broker::producer`].
    ///
    /// Setters are named after their keys with `_` for `.`; where the argument is a [`Duration`], the key's unit is left out.
    /// Times are rounded up to whole milliseconds. Setters accept everything; a value out of range
    /// is reported with [`InvalidConfig`](ErrorKind::InvalidConfig) by the call that uses the configuration.
    ///
    /// [`Broker::producer`]: crate::Broker::producer
    ///
    /// ```
    /// use std::time::Duration;
    /// use thalweg::ProducerConfig;
    ///
    /// let config = ProducerConfig::new().batch_size(64 * 1024).linger(Duration::from_millis(20));
    /// let same = ProducerConfig::from_properties([("batch.size", "65536"), ("linger.ms", "20")])?;
    /// assert_eq!(config.to_properties(), same.to_properties());
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    #[derive(Clone, Debug)]
    pub struct ProducerConfig in PRODUCER_KEYS {
        /// `acks`: what an acknowledgement waits for. Default [`All`](Acks::All).
        ///
        /// With other values, acknowledgements arrive sooner and guarantee less, and idempotence is off.
        "acks" in "all, -1, 0 or 1";
        acks(acks): Acks = Acks::All, get_acks;

        /// `enable.idempotence`: whether the log recognises a retried batch and stores it only once. The default is true,
        /// unless `retries` is 0 or `acks` is not `all`. Setting it to true in those cases is an error.
        ///
        /// Turning it off saves a little work per batch. A batch whose response was lost can then be stored twice.
        "enable.idempotence" in "true or false";
        enable_idempotence: Option<bool> = None;
        fn enable_idempotence(enable: bool) = Some(enable);

        /// `retries`: how often a batch is retried after a transient error. Default 2147483647, range 0 to 2147483647.
        ///
        /// Fewer: records can fail before [`delivery_timeout`](Self::delivery_timeout) expires. With 0, idempotence is off. The
        /// timeout ends retries in any case.
        "retries" in "0 to 2147483647" if |count| u64::from(*count) <= I32_MAX;
        retries(count): u32 = i32::MAX.cast_unsigned(), get_retries;

        /// `delivery.timeout.ms`: the time limit from a batch's first `send` to its success or failure. The minimum is the sum
        /// of [`linger`](Self::linger) and [`request_timeout`](Self::request_timeout), and the maximum is 2147483647. The
        /// default is 120000 (2 minutes), or the minimum if that is higher.
        ///
        /// Shorter: records fail that might have succeeded. Longer: errors are reported later, and waiting records take memory.
        "delivery.timeout.ms" in OPTIONAL_INT_MILLIS;
        delivery_timeout: Option<Duration> = None;
        fn delivery_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `request.timeout.ms`: the time limit of one request to a Kafka cluster, and with `linger.ms` the minimum of
        /// `delivery.timeout.ms`. Default 30000 (30 s), range 0 to 2147483647. It has no other effect on a local broker.
        "request.timeout.ms" in INT_MILLIS;
        request_timeout(time): Duration = Duration::from_secs(30);

        /// `max.block.ms`: how long `send` may block. It waits for [`buffer_memory`](Self::buffer_memory), for a missing topic
        /// or partition, and for space in a full store whose `store.full.policy` is
        /// [`block`](crate::config::StoreFullPolicy::Block). Default 60000 (1 minute), range 0 to 9223372036854775807.
        ///
        /// Shorter: `send` fails when the disk is briefly slow. Longer: the sending thread can block for longer.
        "max.block.ms" in LONG_MILLIS;
        max_block(time): Duration = Duration::from_secs(60), get_max_block;

        /// `batch.size`: a partition's batch is written when it reaches this many bytes. Default 16384, range 0 (a batch for
        /// each record) to 2147483647.
        ///
        /// Larger: fewer writes and checksums per record, and better compression. Smaller: records are written sooner.
        "batch.size" in INT_BYTES;
        batch_size(bytes): usize = 16_384, get_batch_size;

        /// `linger.ms`: the longest time for which a batch that is not full waits for more records; unless it is set, a batch that needs a sync
        /// normally leaves with the next one. Default 5, range 0 to 9223372036854775807. As in Kafka, values above 2147483647 are capped.
        ///
        /// Unless you set a value above zero, a batch that needs a sync [leaves with the next one](crate::manual::producer#when-a-record-leaves),
        /// which starts as soon as the device is free. A value above zero makes it wait for the whole time, even if that value is 5.
        /// With zero, a record that needs no sync is written immediately. Waiting for an acknowledgement always ends the linger time.
        ///
        /// Longer: fuller batches and fewer syncs, but consumers see records later.
        "linger.ms" in "0 to 9223372036854775807 milliseconds";
        linger: Linger = Linger(None);
        fn linger(time: Duration) = Linger(Some(in_whole_millis(time)));

        /// `buffer.memory`: the maximum total size of unwritten batches. A record larger than this is rejected. Default
        /// 33554432 (32 MiB), range 0 to 9223372036854775807. At the default, it takes at most an eighth of the process's memory limit,
        /// or twice `max.request.size` if that is more.
        ///
        /// Smaller: `send` blocks sooner when the disk is slow. Larger: more memory use, and a crash of the process can lose
        /// more unacknowledged records.
        "buffer.memory" in "0 to 9223372036854775807 bytes" if |bytes| *bytes <= i64::MAX as u64;
        buffer_memory(bytes): u64 = 33_554_432, get_buffer_memory;

        /// `max.request.size`: the maximum size of a record, measured as an uncompressed batch of its own. The topic's
        /// `max.message.bytes` also applies. Default 1048576, range 0 (rejects every record) to 2147483647.
        ///
        /// Smaller: rejects records that the topic would accept. Larger: a single record can take more of the buffer.
        "max.request.size" in INT_BYTES;
        max_request_size(bytes): usize = 1_048_576, get_max_request_size;

        /// `compression.type`: the codec that compresses each batch. Default none.
        ///
        /// Batches of similar records become several times smaller, on disk and in the page cache. Larger batches compress
        /// better. Writing then takes time for compression, and reading takes time for decompression and a copy.
        "compression.type" in "none, gzip, snappy, lz4 or zstd, if the codec's Cargo feature is enabled" if |codec| codec.is_supported();
        compression_type(compression): Compression = Compression::None, get_compression_type;

        /// `compression.gzip.level`: higher levels give smaller batches and are slower. Default -1, which is the codec's default;
        /// range 1 to 9, or -1.
        "compression.gzip.level" in "1 to 9, or -1 for the default" if |level| *level == -1 || (1..=9).contains(level);
        compression_gzip_level(level): i32 = -1;

        /// `compression.lz4.level`: accepted, but has no effect. Every level uses lz4's fast compressor, as Kafka's default
        /// level does. Default 9, range 1 to 17.
        "compression.lz4.level" in "1 to 17" if |level| (1..=17).contains(level);
        compression_lz4_level(level): i32 = 9;

        /// `compression.zstd.level`: higher levels give smaller batches and are slower. Default 3, range -131072 to 22.
        "compression.zstd.level" in "-131072 to 22" if |level| (-131_072..=22).contains(level);
        compression_zstd_level(level): i32 = 3;

        /// `max.in.flight.requests.per.connection`: the number of unanswered requests to a Kafka broker.
        /// Default 5, range 1 to 2147483647, or 1 to 5 with idempotence.
        ///
        /// It has an effect only on a cluster. A local broker writes the batches of a partition one at a time.
        "max.in.flight.requests.per.connection" in COUNT;
        max_in_flight: usize = 5;
        fn max_in_flight_requests_per_connection(count: usize) = count;

        /// `partitioner.ignore.keys`: whether keys are ignored in the choice of partitions. Default false.
        ///
        /// With true, batches fill as if no record had a key, and records with the same key are not ordered.
        "partitioner.ignore.keys" in BOOLEAN;
        partitioner_ignore_keys(ignore): bool = false, get_partitioner_ignore_keys;

        /// `partitioner.adaptive.partitioning.enable`: whether partitions with a write backlog get fewer records without a key.
        /// Default true.
        ///
        /// With false, all partitions get the same share, and a slow one holds up the producer.
        "partitioner.adaptive.partitioning.enable" in BOOLEAN;
        partitioner_adaptive(enable): bool = true, get_partitioner_adaptive;

        /// `partitioner.availability.timeout.ms`: default 0, range 0 to 9223372036854775807. No effect: the partitions of an
        /// open broker are available.
        "partitioner.availability.timeout.ms" in LONG_MILLIS;
        partitioner_availability_timeout(time): Duration = Duration::ZERO;

        /// `partitioner.rack.aware`: default false. No effect: there are no racks.
        "partitioner.rack.aware" in BOOLEAN;
        partitioner_rack_aware(aware): bool = false;

        /// `transactional.id`: makes the producer transactional. No default. Such a producer can send only within
        /// [transactions](crate::manual::transactions), and fences earlier producers with the same id.
        "transactional.id" in "a name that is not empty" if |id| id.as_deref() != Some("");
        transactional_id: Option<String> = None, get_transactional_id.as_deref() -> Option<&str>;
        fn transactional_id(id: impl Into<String>) = Some(id.into());

        /// `transaction.timeout.ms`: how long a transaction may stay open. Default 60000 (1 minute), range 0 to 2147483647. It
        /// has no effect without transactions.
        "transaction.timeout.ms" in OPTIONAL_INT_MILLIS;
        transaction_timeout: Option<Duration> = None;
        fn transaction_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `transaction.two.phase.commit.enable`: default false. Two-phase commit is not supported: true with a
        /// `transactional.id` is rejected with [`UnsupportedVersion`](ErrorKind::UnsupportedVersion). True also excludes a
        /// [`transaction_timeout`](Self::transaction_timeout).
        "transaction.two.phase.commit.enable" in BOOLEAN;
        two_phase_commit: bool = false;
        fn transaction_two_phase_commit_enable(enable: bool) = enable;

        /// `metadata.max.age.ms`: default 300000, range 0 to 9223372036854775807. No effect: topic changes are seen
        /// immediately.
        "metadata.max.age.ms" in LONG_MILLIS;
        metadata_max_age(time): Duration = Duration::from_secs(5 * 60);

        /// `metadata.max.idle.ms`: default 300000, range 5000 to 9223372036854775807. No effect, as
        /// [`metadata_max_age`](Self::metadata_max_age).
        "metadata.max.idle.ms" in "5000 to 9223372036854775807 milliseconds" if |time| Duration::from_secs(5) <= *time;
        metadata_max_idle(time): Duration = Duration::from_secs(5 * 60);

        /// `retry.backoff.ms`: the wait before the first retry of a batch. It doubles with each retry. Default 100, range 0 to
        /// 9223372036854775807.
        ///
        /// Shorter: more load on a failing disk. Longer: records are written later after the disk has recovered.
        "retry.backoff.ms" in LONG_MILLIS;
        retry_backoff(time): Duration = Duration::from_millis(100);

        /// `retry.backoff.max.ms`: the longest wait before a retry, even if [`retry.backoff.ms`](Self::retry_backoff) is higher.
        /// Default 1000 (1 s), range 0 to 9223372036854775807.
        "retry.backoff.max.ms" in LONG_MILLIS;
        retry_backoff_max(time): Duration = Duration::from_secs(1);

        /// `client.id`: the name of the producer in logs. Default `producer-<n>`.
        "client.id" in CLIENT_NAME;
        client_id: String = String::new(), get_client_id.as_str() -> &str;
        fn client_id(id: impl Into<String>) = id.into();

        /// `client.rack`: default empty. No effect: there are no racks.
        "client.rack" in CLIENT_NAME;
        client_rack: String = String::new();
        fn client_rack(rack: impl Into<String>) = rack.into();
    } without keys {
        partitioner: Option<Arc<dyn Partitioner>> = None;
        /// Whether `partitioner` was set through the property `partitioner.class`.
        round_robin_by_name: bool = false;
        interceptors: Vec<Arc<dyn ProducerInterceptor>> = Vec::new();
        others: PropertiesWithoutField = PropertiesWithoutField::default();
    }
}
