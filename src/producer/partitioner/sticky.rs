//! The sticky partitioner for records without a key.

use crate::random::random_u64;
use crate::sync::{AtomicU64, Ordering};

/// Tracks the partition that records without a key are currently sent to. There is one per producer and topic.
///
/// It switches to a random partition (possibly the same one) when the current one has received `batch.size` bytes and
/// its last batch is full, which avoids leaving a partial batch. At twice `batch.size`, it switches regardless. A
/// partition's weight in the draw is `largest backlog + 1 - own backlog`, in unwritten bytes, so slow partitions get
/// fewer records.
///
/// Follows Kafka's `BuiltInPartitioner.updatePartitionInfo` and `nextPartition`.
#[derive(Debug)]
pub(crate) struct StickyPartitioner {
    /// `batch.size` in bytes, 1 ..= `i32::MAX`.
    batch_size: u32,
    /// High half: the current partition, or [`NO_PARTITION_CHOSEN`]. Low half: the bytes sent to it so far.
    ///
    /// Written by [`on_append`](Self::on_append), and by [`current`](Self::current) if the partition is invalid. All
    /// accesses are relaxed, because it guards no other data. A thread that reads a stale value sends one more record
    /// to the previous partition, and those bytes count toward the new one. That is harmless, because any partition is
    /// correct.
    packed_partition_and_bytes: AtomicU64,
    /// The state of the random number generator: a counter that advances by [`RNG_INCREMENT`]. Relaxed, because values only need
    /// to be unique.
    rng_state: AtomicU64,
}

/// Stands for "no partition yet". It is larger than any partition number.
const NO_PARTITION_CHOSEN: u32 = u32::MAX;

impl StickyPartitioner {
    /// Starts at a random partition. A `batch_size` of 0 bytes, which means one record per batch, counts as 1.
    pub(crate) fn new(batch_size: usize) -> Self {
        // `RandomState` is the standard library's only source of randomness. These numbers need not be unpredictable.
        StickyPartitioner::with_seed(batch_size, random_u64())
    }

    fn with_seed(batch_size: usize, seed: u64) -> Self {
        // Limit `batch_size` to half the `u32` range, so that twice that many bytes still fit into the low 32 bits of
        // `packed_partition_and_bytes`.
        let batch_size = u32::try_from(batch_size).unwrap_or(u32::MAX).clamp(1, i32::MAX.cast_unsigned());
        StickyPartitioner {
            batch_size,
            packed_partition_and_bytes: AtomicU64::new(pack(NO_PARTITION_CHOSEN, 0)),
            rng_state: AtomicU64::new(seed),
        }
    }

    /// Returns the partition for the next record without a key, out of `partitions` (1 or more). It changes only when
    /// [`on_append`](Self::on_append) switches, or when the partition no longer exists.
    pub(crate) fn current(&self, partitions: i32) -> i32 {
        let state = self.packed_partition_and_bytes.load(Ordering::Relaxed);
        let (partition, _) = unpack(state);
        if partition < partition_count_at_least_one(partitions) {
            partition.cast_signed()
        } else {
            self.choose_uniformly(state, partitions)
        }
    }

    /// Replaces an invalid current partition with a uniformly random one. Backlogs are not known here.
    #[cold]
    fn choose_uniformly(&self, observed_state: u64, partitions: i32) -> i32 {
        let chosen = pack(self.random_below(u64::from(partition_count_at_least_one(partitions))) as u32, 0);
        let winner = match self.packed_partition_and_bytes.compare_exchange(
            observed_state,
            chosen,
            Ordering::Relaxed,
            Ordering::Relaxed,
        ) {
            Ok(_) => chosen,
            Err(other) => other, // another thread chose first
        };
        unpack(winner).0.min(partition_count_at_least_one(partitions) - 1).cast_signed()
    }

    /// Counts `bytes` sent to the current partition, and switches partitions if it has received enough.
    ///
    /// `batch_complete` says whether that partition's last batch is full. `queued_bytes_of` returns a partition's backlog in
    /// bytes. It is called only when switching, several times per partition. Pass `|_| 0` for a uniform choice.
    pub(crate) fn on_append(
        &self,
        bytes: usize,
        batch_complete: bool,
        partitions: i32,
        queued_bytes_of: impl Fn(usize) -> u64,
    ) {
        let mut state = self.packed_partition_and_bytes.load(Ordering::Relaxed);
        loop {
            let (partition, received) = unpack(state);
            let received = u32::try_from(bytes).map_or(u32::MAX, |bytes| received.saturating_add(bytes));
            let switches = (self.batch_size <= received && batch_complete) || 2 * self.batch_size <= received;
            let next = if switches {
                pack(self.draw_partition_by_backlog(partitions, &queued_bytes_of), 0)
            } else {
                pack(partition, received)
            };
            match self.packed_partition_and_bytes.compare_exchange_weak(
                state,
                next,
                Ordering::Relaxed,
                Ordering::Relaxed,
            ) {
                Ok(_) => return,
                Err(other) => state = other,
            }
        }
    }

    fn draw_partition_by_backlog(&self, partitions: i32, queued_bytes_of: impl Fn(usize) -> u64) -> u32 {
        pick_partition_by_backlog(partition_count_at_least_one(partitions), queued_bytes_of, |total| {
            self.random_below(total)
        })
    }

    /// Returns a uniformly random number below `total`.
    fn random_below(&self, total: u64) -> u64 {
        let random = mix_random_bits(self.rng_state.fetch_add(RNG_INCREMENT, Ordering::Relaxed));
        // The high half of the product is uniform in 0..total, and needs no division.
        ((u128::from(random) * u128::from(total)) >> 64) as u64
    }
}

/// Picks one of `partitions` (1 or more), weighted by backlog. `random` must return a number below the total weight.
/// The result is the first partition whose cumulative weight exceeds that number.
///
/// Follows Kafka's `BuiltInPartitioner.updatePartitionLoadStats`, without its table, because partitions are few and
/// switches are rare.
fn pick_partition_by_backlog(
    partitions: u32,
    queued_bytes_of: impl Fn(usize) -> u64,
    random: impl FnOnce(u64) -> u64,
) -> u32 {
    // The sum fits into a `u64`, because there are fewer than 2^31 weights of at most 2^32 each.
    let queue = |partition: u32| queued_bytes_of(partition as usize).min(u64::from(u32::MAX) - 1);
    let (least, most) =
        (0..partitions).map(queue).fold((u64::MAX, 0), |(least, most), own| (least.min(own), most.max(own)));
    if least == most {
        return random(u64::from(partitions)) as u32;
    }
    // A backlog may have grown past `most`, the largest backlog seen above. Such a partition gets the lowest weight.
    let weight = |partition: u32| (most + 1).saturating_sub(queue(partition)).max(1);
    let mut left = random((0..partitions).map(weight).sum());
    for partition in 0..partitions {
        match left.checked_sub(weight(partition)) {
            Some(rest) => left = rest,
            None => return partition,
        }
    }
    partitions - 1 // the backlogs grew after the weights were summed
}

/// Converts a partition count to `u32`, with a minimum of 1.
fn partition_count_at_least_one(partitions: i32) -> u32 {
    partitions.max(1).cast_unsigned()
}

fn pack(partition: u32, bytes: u32) -> u64 {
    u64::from(partition) << 32 | u64::from(bytes)
}

fn unpack(state: u64) -> (u32, u32) {
    ((state >> 32) as u32, state as u32)
}

/// An odd number near 2^64 divided by the golden ratio: adding it visits all 2^64 values before one comes back.
const RNG_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// Scrambles a counter value into a pseudo-random number. This is the finalizer of SplitMix64, which is a bijection.
fn mix_random_bits(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn even(_: usize) -> u64 {
        0
    }

    /// Returns how many random numbers `sticky` has drawn.
    fn rng_state(sticky: &StickyPartitioner, seed: u64) -> u64 {
        let distance = sticky.rng_state.load(Ordering::Relaxed).wrapping_sub(seed);
        (0..1_000_000).find(|count| RNG_INCREMENT.wrapping_mul(*count) == distance).unwrap()
    }

    /// A partition's weight is the largest backlog, plus one, minus its own backlog.
    #[test]
    fn partition_with_larger_backlog_gets_lower_weight() {
        let queues = [0, 3, 1];
        let picked = |number| {
            pick_partition_by_backlog(
                3,
                |partition| queues[partition],
                |total| {
                    assert_eq!(total, 8, "cumulative 4 5 8");
                    number
                },
            )
        };
        assert_eq!((0..8).map(picked).collect::<Vec<_>>(), [0, 0, 0, 0, 1, 2, 2, 2]);
    }

    #[test]
    fn partitions_with_equal_backlogs_are_equally_likely() {
        for length in [0, 1, 1_000_000, u64::MAX] {
            let picked = |number| {
                pick_partition_by_backlog(
                    4,
                    |_| length,
                    |total| {
                        assert_eq!(total, 4);
                        number
                    },
                )
            };
            assert_eq!((0..4).map(picked).collect::<Vec<_>>(), [0, 1, 2, 3]);
        }
    }

    #[test]
    fn valid_partition_is_chosen_while_backlogs_keep_changing() {
        use std::cell::Cell;
        let sticky = StickyPartitioner::with_seed(1, 0);
        for partitions in [1, 2, 5] {
            let calls = Cell::new(0_u64);
            for _ in 0..1000 {
                // The backlog differs on every call.
                let unsteady = |_| {
                    calls.set(calls.get() + 1);
                    mix_random_bits(calls.get()) >> (calls.get() % 64)
                };
                assert!(sticky.draw_partition_by_backlog(partitions, unsteady) < partitions.cast_unsigned());
            }
            assert_eq!(pick_partition_by_backlog(2, |partition| [0, u64::MAX][partition], |total| total - 1), 1);
            assert_eq!(pick_partition_by_backlog(2, |partition| [0, u64::MAX][partition], |total| total - 2), 0);
        }
    }

    #[test]
    fn partitions_with_larger_backlog_are_chosen_less_often() {
        let sticky = StickyPartitioner::with_seed(1, 42);
        let queues = [0, 3, 1];
        let mut received = [0; 3];
        for _ in 0..8000 {
            sticky.on_append(1, true, 3, |partition| queues[partition]);
            received[sticky.current(3) as usize] += 1;
        }
        for (received, weight) in received.into_iter().zip([4, 1, 3]) {
            let expected = 1000 * weight;
            assert!((expected - 150..=expected + 150).contains(&received), "{received} of {expected}");
        }
    }

    /// The switch also requires that the partition's last batch is full.
    #[test]
    fn sticky_partitioner_switches_partition_after_batch_size_bytes() {
        let sticky = StickyPartitioner::with_seed(100, 7);
        sticky.current(12);
        let moves = || rng_state(&sticky, 7) - 1;
        sticky.on_append(99, true, 12, even);
        assert_eq!(moves(), 0, "too few bytes");
        sticky.on_append(1, false, 12, even);
        assert_eq!(moves(), 0, "the batch is not full");
        sticky.on_append(1, true, 12, even);
        assert_eq!(moves(), 1);
        sticky.on_append(99, true, 12, even);
        assert_eq!(moves(), 1, "the byte count restarts after a switch");
    }

    /// This switch happens even if the partition's last batch is not full.
    #[test]
    fn sticky_partitioner_always_switches_after_twice_the_batch_size() {
        let sticky = StickyPartitioner::with_seed(100, 0);
        sticky.on_append(199, false, 12, even);
        assert_eq!(rng_state(&sticky, 0), 0);
        sticky.on_append(1, false, 12, even);
        assert_eq!(rng_state(&sticky, 0), 1);
    }

    #[test]
    fn extreme_batch_sizes_do_not_overflow_the_byte_counter() {
        let one_record_per_batch = StickyPartitioner::with_seed(0, 0);
        one_record_per_batch.on_append(1, true, 2, even);
        assert_eq!(rng_state(&one_record_per_batch, 0), 1);
        let huge = StickyPartitioner::with_seed(usize::MAX, 0);
        huge.on_append(i32::MAX as usize - 1, true, 2, even);
        assert_eq!(rng_state(&huge, 0), 0);
        huge.on_append(usize::MAX, false, 2, even);
        assert_eq!(rng_state(&huge, 0), 1);
    }

    #[test]
    fn backlogs_are_read_only_when_switching_partitions() {
        let sticky = StickyPartitioner::new(1000);
        let partition = sticky.current(12);
        let must_not_be_called = |_| panic!("backlogs must be read only when switching");
        (0..9).for_each(|_| sticky.on_append(100, true, 12, must_not_be_called));
        assert_eq!(sticky.current(12), partition);
        assert_eq!(sticky.current(partition + 1), partition, "the partition still exists");
        assert_eq!(sticky.current(1000), partition, "added partitions have no effect before the next switch");
    }

    #[test]
    fn sticky_partitioner_picks_new_partition_if_partition_count_shrinks() {
        let sticky = StickyPartitioner::with_seed(100, 3);
        sticky.on_append(1000, true, 100, |partition| u64::from(partition != 77) * 1_000_000_000);
        assert_eq!(sticky.current(100), 77);
        let fewer = sticky.current(77);
        assert!((0..77).contains(&fewer));
        assert_eq!(sticky.current(77), fewer, "the new choice is kept");
        for partitions in [i32::MIN, -1, 0, 1] {
            assert_eq!(sticky.current(partitions), 0);
            sticky.on_append(1000, true, partitions, even);
        }
        assert!((0..i32::MAX).contains(&StickyPartitioner::with_seed(1, u64::MAX).current(i32::MAX)));
    }

    #[test]
    fn partitions_are_chosen_uniformly_for_any_seed() {
        const ROUNDS: i32 = 12_000;
        for seed in [0, 1 << 32, 0xdead_beef << 32, u64::MAX] {
            for partitions in [1, 2, 3, 10, 12, 50] {
                let sticky = StickyPartitioner::with_seed(1, seed);
                let mut received = vec![0; partitions as usize];
                let mut stayed = 0;
                let mut previous = -1;
                for _ in 0..ROUNDS {
                    let partition = sticky.current(partitions);
                    received[partition as usize] += 1;
                    stayed += i32::from(partition == previous);
                    previous = partition;
                    sticky.on_append(1, true, partitions, even);
                }
                let even = ROUNDS / partitions;
                let spread = even / 3;
                assert!(received.iter().all(|count| (even - spread..=even + spread).contains(count)), "{received:?}");
                // A switch picks the same partition again with the same probability as any other.
                assert!((even - spread - 1..=even + spread).contains(&stayed), "{stayed} of {even}");
            }
        }
    }

    #[test]
    fn producers_start_at_different_partitions() {
        let first: Vec<_> = (0..64).map(|_| StickyPartitioner::new(1).current(1000)).collect();
        assert!(first.iter().any(|partition| *partition != first[0]), "{first:?}");
    }

    #[test]
    fn sticky_partitioner_counts_all_bytes_from_concurrent_senders() {
        let sticky = StickyPartitioner::with_seed(i32::MAX as usize, 0);
        sticky.current(3);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..1000).for_each(|_| sticky.on_append(10, true, 3, even)));
            }
        });
        assert_eq!(unpack(sticky.packed_partition_and_bytes.load(Ordering::Relaxed)).1, 40_000);
        assert_eq!(rng_state(&sticky, 0), 1);
    }
}
