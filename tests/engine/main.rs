//! The engine's behaviour, seen through its public interface: one module for each kind.

#![expect(clippy::unwrap_used, reason = "a test that fails should fail at once")]

/// How the brokers of these tests read: by maps, unless there are none or `THALWEG_READ_MODE` is `pread`.
fn read_mode() -> thalweg::ReadMode {
    let is_pread = std::env::var("THALWEG_READ_MODE").is_ok_and(|mode| mode == "pread");
    let has_maps = cfg!(all(unix, not(thalweg_portable)));
    if has_maps && !is_pread { thalweg::ReadMode::Mmap } else { thalweg::ReadMode::Pread }
}

mod support;

mod accepted;
mod admin;
mod after_shutdown;
mod append_batch;
mod at_once;
#[cfg(feature = "avro")]
mod avro;
mod both_protocols;
mod check;
mod checkpoint;
mod comes_back;
mod commit_deleted_topic;
mod commit_ends;
mod compaction;
mod consume;
mod consumer_async;
mod consumer_callbacks;
mod consumer_errors;
mod consumer_metrics;
mod consumer_protocol;
mod contract;
mod corruption;
mod damage;
mod delivery;
#[cfg(all(unix, not(thalweg_portable)))]
mod directory;
mod fetch;
mod fetch_bad_input;
mod fetch_consumer;
#[cfg(target_os = "linux")] // which tells what is mapped
mod fetch_held;
mod fetch_many;
mod fetch_table;
mod fetch_tokio;
mod group_ends;
mod groups;
mod hostile;
mod latecomers;
mod list_offset;
mod lookups;
mod made_anew;
mod metrics;
mod misuse;
mod mock_consumer;
mod nightly_sleep;
mod offsets_topic;
mod open;
mod pause;
mod preallocate;
mod produce;
mod producer_acks;
mod producer_callbacks;
mod producer_ends;
mod producer_limits;
mod producer_memory;
mod producer_partitions;
mod producer_retries;
mod queue;
mod queue_attempts;
mod queue_order;
mod queue_settings;
mod read_mode;
mod read_only;
mod read_only_groups;
mod real_clock;
mod rebalance;
mod repair;
mod retention;
mod schedule;
mod second_copies;
mod seek;
mod share_troubles;
mod shares;
#[cfg(target_os = "linux")]
mod stale_files;
mod stats;
mod store_full;
mod takeover;
mod topics;
mod transactions;
mod typed;
mod typed_consumer;
mod unfinished;
mod waiting;
mod wakers;
mod wakeup;
