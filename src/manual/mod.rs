//! The manual: one page for each question. Documentation only.

/// When to use thalweg, and when SQLite, LMDB, Redis or Kafka.
///
#[doc = include_str!("alternatives.md")]
pub mod alternatives {}

/// What happens when the schema of records changes.
///
#[doc = include_str!("avro.md")]
pub mod avro {}

/// How to hand records over to a Kafka cluster.
///
#[doc = include_str!("cluster.md")]
pub mod cluster {}

/// How to look into a directory without a program.
///
#[doc = include_str!("command.md")]
pub mod command {}

/// How a topic keeps the last value of every key.
///
#[doc = include_str!("compaction.md")]
pub mod compaction {}

/// Topics, partitions, segments, offsets and groups, with a picture.
///
#[doc = include_str!("concepts.md")]
pub mod concepts {}

/// What survives which failure, and what an application sees.
///
#[doc = include_str!("durability.md")]
pub mod durability {}

/// How to read by offset, without a group and without blocking.
///
#[doc = include_str!("fetch.md")]
pub mod fetch {}

/// How consumers share partitions, and how to commit.
///
#[doc = include_str!("groups.md")]
pub mod groups {}

/// How to take over a directory of Apache Kafka.
///
#[doc = include_str!("kafka.md")]
pub mod kafka {}

/// What to watch, and how to get the numbers into Prometheus.
///
#[doc = include_str!("metrics.md")]
pub mod metrics {}

/// How to back up, limit, inspect and repair a directory.
///
#[doc = include_str!("operations.md")]
pub mod operations {}

/// What happens between `send` and the acknowledgement.
///
#[doc = include_str!("producer.md")]
pub mod producer {}

/// What is promised, with the tests that defend it, and every sync.
///
#[doc = include_str!("promises.md")]
pub mod promises {}

/// How jobs get done, tried again and put aside.
///
#[doc = include_str!("queue.md")]
pub mod queue {}

/// How to send a record now that comes later.
///
#[doc = include_str!("schedule.md")]
pub mod schedule {}

/// How to write to several partitions, and commit offsets, all or nothing.
///
#[doc = include_str!("transactions.md")]
pub mod transactions {}

/// All keys with their defaults and values.
///
#[doc = include_str!("settings.md")]
pub mod settings {}

/// How fast it is, and where others are faster.
///
#[doc = include_str!("speed.md")]
pub mod speed {}

/// Letting Kafka's clients connect.
///
#[doc = include_str!("server.md")]
pub mod server {}

/// What is different on macOS and Windows.
///
#[doc = include_str!("systems.md")]
pub mod systems {}

/// What stays the same in newer versions.
///
#[doc = include_str!("upgrades.md")]
pub mod upgrades {}
