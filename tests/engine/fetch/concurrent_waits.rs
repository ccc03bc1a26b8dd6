//! Waiting fetches that race with appends and rolls, under many schedules.
//!
//! A round starts only when every reader has all records of the previous one, so no later append can mask a lost wake-up.

use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::{FetchOptions, Fetched, Fetcher, Offset, Partition, ProducerConfig, ProducerRecord};

use crate::search_size::search_size;
use crate::support::{TestDir, block_on, no_fsync, tp, value_for_batch_size, with_schedules};

/// The number of single-record batches per round and partition.
const BATCHES: usize = 3;
const BATCH_BYTES: usize = 200;
const MAX_WAIT: Duration = Duration::from_secs(1);

#[test]
fn concurrent_fetches_lose_no_wake_up() {
    with_schedules(search_size(15, 90), || {
        let store = TestDir::new();
        let broker = store.open_with_topic(2, no_fsync().internal_segment_bytes(4 * BATCH_BYTES as u64));
        let producer = &broker.producer(ProducerConfig::new().linger(Duration::ZERO)).unwrap();
        let both = [0, 1].map(|number| broker.partition(&tp(number)).unwrap());
        let value = &value_for_batch_size(BATCH_BYTES);
        for round in 0..4 {
            let start = elapsed();
            thread::scope(|scope| {
                for number in 0..2 {
                    scope.spawn(move || {
                        for _ in 0..BATCHES {
                            producer.send(ProducerRecord::new("t", value).partition(number)).unwrap().wait().unwrap();
                        }
                    });
                }
                for partitions in [&both[..1], &both[1..], &both[..]] {
                    for is_async in [false, true] {
                        scope.spawn(move || read_round(partitions, round, is_async));
                    }
                }
            });
            assert!(elapsed() - start < MAX_WAIT, "a fetch of round {round} was woken only by its deadline");
        }
    });
}

/// Fetches the records of `round`. Each fetch waits for a random part of those that remain.
fn read_round(partitions: &[Arc<Partition>], round: usize, is_async: bool) {
    let mut offsets = [(round * BATCHES) as Offset; 2];
    let index = |name: &thalweg::TopicPartition| usize::from(*name == tp(1));
    let mut missing = partitions.len() * BATCHES;
    while 0 < missing {
        let min_bytes = BATCH_BYTES * (1 + thalweg::scheduler::random() as usize % missing);
        let options = FetchOptions::new().min_bytes(min_bytes).max_wait(MAX_WAIT);
        let fetched: Vec<Fetched> = if let [partition] = partitions {
            let offset = offsets[index(partition.name())];
            let result = if is_async {
                block_on(partition.fetch_async(offset, &options))
            } else {
                partition.fetch(offset, &options)
            };
            vec![result.unwrap()]
        } else {
            let mut fetcher = Fetcher::new(options);
            for (partition, offset) in partitions.iter().zip(offsets) {
                fetcher.add(Arc::clone(partition), offset).unwrap();
            }
            let results = if is_async { block_on(fetcher.fetch_async()) } else { fetcher.fetch() };
            results.into_iter().map(Result::unwrap).collect()
        };
        let bytes: usize = fetched.iter().map(Fetched::len).sum();
        assert!(min_bytes <= bytes, "{bytes} of {min_bytes} bytes");
        missing -= bytes / BATCH_BYTES;
        for fetched in fetched {
            offsets[index(fetched.partition())] = fetched.next_offset();
        }
    }
}
