//! The settings of a producer.

use std::time::Duration;

use super::acks::Acks;
use super::client_keys::{OtherProperties, is_name};
use super::keys::{I32_MAX, Key, Value, accepts, holds, is_count, is_int_millis, settings};
use super::topic::in_whole_millis;
use crate::client::{Partitioner, ProducerInterceptor};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::sync::Arc;
use crate::types::Compression;

settings! {
    /// Settings of a producer, with Kafka's names and defaults. Checked by [`Broker::producer`].
    ///
    /// Setters are named after their keys with `_` for `.`; where the argument is a [`Duration`], the key's unit is left out.
    /// Times have a resolution of one millisecond: parts of one are rounded up. Setters accept everything; a value out of range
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
        /// Less: acknowledgements come earlier, and say less. With anything but `All`, idempotence is off.
        "acks" in "all, -1, 0 or 1";
        acks: Acks = Acks::All;
        fn acks(acks: Acks) = acks, get_acks;

        /// `enable.idempotence`: whether the log recognises a batch that it has already, so that trying again stores nothing
        /// twice. Default true, or false where `retries` is 0 or `acks` is not `all`; set to true with either of these it is an
        /// error.
        ///
        /// Off saves the log some bookkeeping for each batch; a batch whose answer was lost can then be stored twice.
        "enable.idempotence" in "true or false";
        enable_idempotence: Option<bool> = None;
        fn enable_idempotence(enable: bool) = Some(enable);

        /// `retries`: how often a batch is tried again that was refused for a passing reason. Default 2147483647, range 0 to
        /// 2147483647.
        ///
        /// Fewer: records fail earlier than [`delivery_timeout`](Self::delivery_timeout) has them fail, and with 0 idempotence
        /// is off. More than the time allows makes no difference.
        "retries" in "0 to 2147483647" if |count| u64::from(*count) <= I32_MAX;
        retries: u32 = i32::MAX.cast_unsigned();
        fn retries(count: u32) = count, get_retries;

        /// `delivery.timeout.ms`: time from a batch's first `send` to its success or failure. Default 120000 (2 minutes), or
        /// what [`linger`](Self::linger) and [`request_timeout`](Self::request_timeout) are together, if that is more; range
        /// from there to 2147483647.
        ///
        /// Shorter: records fail that would have made it. Longer: trouble shows later, and what waits takes memory.
        "delivery.timeout.ms" in "0 to 2147483647 milliseconds" if |time| time.as_ref().is_none_or(is_int_millis);
        delivery_timeout: Option<Duration> = None;
        fn delivery_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `request.timeout.ms`: Kafka's time for one round trip. Default 30000 (30 s), range 0 to 2147483647.
        ///
        /// There are no round trips here: it only is a part of the shortest [`delivery_timeout`](Self::delivery_timeout).
        "request.timeout.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        request_timeout: Duration = Duration::from_secs(30);
        fn request_timeout(time: Duration) = in_whole_millis(time);

        /// `max.block.ms`: the longest that `send` waits: for [`buffer_memory`](Self::buffer_memory), and for room in a store
        /// that is full and whose `store.full.policy` is [`block`](crate::StoreFullPolicy::Block). Default 60000 (1 minute),
        /// range 0 to 9223372036854775807.
        ///
        /// Shorter: `send` gives up on a disk that is slow for a moment. Longer: the thread that sends stands still.
        "max.block.ms" in "0 to 9223372036854775807 milliseconds";
        max_block: Duration = Duration::from_secs(60);
        fn max_block(time: Duration) = in_whole_millis(time), get_max_block;

        /// `batch.size`: a partition's batch is written when it has this many bytes. Default 16384, range 0 (a batch for
        /// each record) to 2147483647.
        ///
        /// Larger batches cost fewer writes and checksums a record and compress better; smaller ones are on their way earlier.
        "batch.size" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        batch_size: usize = 16_384;
        fn batch_size(bytes: usize) = bytes, get_batch_size;

        /// `linger.ms`: a batch that is not full is written this long after its first record. Default 5; zero writes
        /// every record at once. Range 0 to 9223372036854775807, of which Kafka and this engine use at most 2147483647. Whoever
        /// waits for an acknowledgement has the batch written without further lingering.
        ///
        /// Longer: fuller batches, and consumers see records later.
        "linger.ms" in "0 to 9223372036854775807 milliseconds";
        linger: Duration = Duration::from_millis(5);
        fn linger(time: Duration) = in_whole_millis(time);

        /// `buffer.memory`: most bytes of batches that are not written yet. Default 33554432 (32 MiB), range 0 to
        /// 9223372036854775807. A record larger than that is refused.
        ///
        /// Smaller: `send` waits earlier when the disk is slow. Larger: more is lost by a crash of the process that nobody had
        /// waited for, and more memory is taken.
        "buffer.memory" in "0 to 9223372036854775807 bytes" if |bytes| *bytes <= i64::MAX as u64;
        buffer_memory: u64 = 33_554_432;
        fn buffer_memory(bytes: u64) = bytes, get_buffer_memory;

        /// `max.request.size`: the largest record that is taken, in bytes, as a batch of its own and before compression.
        /// Default 1048576, range 0, which takes none, to 2147483647. The topic's `max.message.bytes` limits it, too.
        ///
        /// Smaller: refuses records that the topic would take. Larger: single records take more of the memory.
        "max.request.size" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        max_request_size: usize = 1_048_576;
        fn max_request_size(bytes: usize) = bytes, get_max_request_size;

        /// `compression.type`: how the records of a batch are compressed, each batch on its own. Default none.
        ///
        /// Batches of similar records become several times smaller, on the disk as well as in the cache; larger batches
        /// compress better. Costs the time of compressing when a batch is written, and of inflating, with a copy, when it
        /// is read.
        "compression.type" in "none, gzip, snappy, lz4 or zstd, if this build has it" if |codec| codec.is_supported();
        compression_type: Compression = Compression::None;
        fn compression_type(compression: Compression) = compression, get_compression_type;

        /// `compression.gzip.level`: default -1, which is the codec's own, range 1 to 9. Higher: smaller and slower.
        "compression.gzip.level" in "1 to 9, or -1 for the codec's own" if |level| *level == -1 || (1..=9).contains(level);
        compression_gzip_level: i32 = -1;
        fn compression_gzip_level(level: i32) = level;

        /// `compression.lz4.level`: default 9, range 1 to 17. Higher: smaller and slower.
        "compression.lz4.level" in "1 to 17" if |level| (1..=17).contains(level);
        compression_lz4_level: i32 = 9;
        fn compression_lz4_level(level: i32) = level;

        /// `compression.zstd.level`: default 3, range -131072 to 22. Higher: smaller and slower.
        "compression.zstd.level" in "-131072 to 22" if |level| (-131_072..=22).contains(level);
        compression_zstd_level: i32 = 3;
        fn compression_zstd_level(level: i32) = level;

        /// `max.in.flight.requests.per.connection`: default 5, range 1 to 2147483647, with idempotence to 5.
        ///
        /// It has an effect on a cluster only: a broker writes the batches of a partition one after the other.
        "max.in.flight.requests.per.connection" in "1 to 2147483647" if is_count;
        max_in_flight: usize = 5;
        fn max_in_flight_requests_per_connection(count: usize) = count;

        /// `partitioner.ignore.keys`: whether keys have no part in the choice of partitions. Default false.
        ///
        /// On: batches fill as if no record had a key, and records of one key are in no order.
        "partitioner.ignore.keys" in "true or false";
        partitioner_ignore_keys: bool = false;
        fn partitioner_ignore_keys(ignore: bool) = ignore, get_partitioner_ignore_keys;

        /// `partitioner.adaptive.partitioning.enable`: whether partitions that are behind with writing get fewer records
        /// without a key. Default true.
        ///
        /// Off: all partitions get the same, and a slow one holds up the producer.
        "partitioner.adaptive.partitioning.enable" in "true or false";
        partitioner_adaptive: bool = true;
        fn partitioner_adaptive(enable: bool) = enable, get_partitioner_adaptive;

        /// `partitioner.availability.timeout.ms`: default 0, range 0 to 9223372036854775807. No effect: the partitions of an
        /// open broker are available.
        "partitioner.availability.timeout.ms" in "0 to 9223372036854775807 milliseconds";
        partitioner_availability_timeout: Duration = Duration::ZERO;
        fn partitioner_availability_timeout(time: Duration) = in_whole_millis(time);

        /// `partitioner.rack.aware`: default false. No effect: there are no racks.
        "partitioner.rack.aware" in "true or false";
        partitioner_rack_aware: bool = false;
        fn partitioner_rack_aware(aware: bool) = aware;

        /// `transactional.id`: the name that makes a producer transactional. No default. Such a producer sends in
        /// [transactions](crate::manual::transactions) only, and fences earlier ones of the same name.
        "transactional.id" in "a name that is not empty" if |id| id.as_deref() != Some("");
        transactional_id: Option<String> = None;
        fn transactional_id(id: impl Into<String>) = Some(id.into());

        /// `transaction.timeout.ms`: the longest that a transaction stays open. Default 60000 (1 minute), range 0 to 2147483647.
        /// No effect without transactions.
        "transaction.timeout.ms" in "0 to 2147483647 milliseconds" if |time| time.as_ref().is_none_or(is_int_millis);
        transaction_timeout: Option<Duration> = None;
        fn transaction_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `transaction.two.phase.commit.enable`: default false; true excludes a
        /// [`transaction_timeout`](Self::transaction_timeout). Together with a `transactional.id` it is refused with
        /// [`UnsupportedVersion`](ErrorKind::UnsupportedVersion).
        "transaction.two.phase.commit.enable" in "true or false";
        two_phase_commit: bool = false;
        fn transaction_two_phase_commit_enable(enable: bool) = enable;

        /// `metadata.max.age.ms`: default 300000, range 0 to 9223372036854775807. No effect: changes of topics are seen at once.
        "metadata.max.age.ms" in "0 to 9223372036854775807 milliseconds";
        metadata_max_age: Duration = Duration::from_secs(5 * 60);
        fn metadata_max_age(time: Duration) = in_whole_millis(time);

        /// `metadata.max.idle.ms`: default 300000, range 5000 to 9223372036854775807. No effect, as
        /// [`metadata_max_age`](Self::metadata_max_age).
        "metadata.max.idle.ms" in "5000 to 9223372036854775807 milliseconds" if |time| Duration::from_secs(5) <= *time;
        metadata_max_idle: Duration = Duration::from_secs(5 * 60);
        fn metadata_max_idle(time: Duration) = in_whole_millis(time);

        /// `retry.backoff.ms`: time before a batch is tried again, which doubles from one time to the next. Default 100, range 0
        /// to 9223372036854775807.
        ///
        /// Shorter: a disk that is in trouble is asked more often. Longer: records come later once it is well again.
        "retry.backoff.ms" in "0 to 9223372036854775807 milliseconds";
        retry_backoff: Duration = Duration::from_millis(100);
        fn retry_backoff(time: Duration) = in_whole_millis(time);

        /// `retry.backoff.max.ms`: longest time before a batch is tried again. Default 1000 (1 s), range 0 to
        /// 9223372036854775807. Where it is less than [`retry_backoff`](Self::retry_backoff) it is what counts from the beginning.
        "retry.backoff.max.ms" in "0 to 9223372036854775807 milliseconds";
        retry_backoff_max: Duration = Duration::from_secs(1);
        fn retry_backoff_max(time: Duration) = in_whole_millis(time);

        /// `client.id`: the name of the producer in logs. Default `producer-<n>`.
        "client.id" in "at most 32700 bytes" if |id| is_name(id);
        client_id: String = String::new();
        fn client_id(id: impl Into<String>) = id.into();

        /// `client.rack`: default empty. No effect: there are no racks.
        "client.rack" in "at most 32700 bytes" if |rack| is_name(rack);
        client_rack: String = String::new();
        fn client_rack(rack: impl Into<String>) = rack.into();
    } without keys {
        partitioner: Option<Arc<dyn Partitioner>> = None;
        /// Whether `partitioner` was named by a property.
        round_robin_by_name: bool = false;
        interceptors: Vec<Arc<dyn ProducerInterceptor>> = Vec::new();
        others: OtherProperties = OtherProperties::default();
    }
}
