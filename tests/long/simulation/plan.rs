//! The choices that hold for a whole run: its features, its faults and its settings.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::Durability;

use crate::known_faults::KNOWN_FAULTS;
use crate::random::{below, millis, one_in, pick};

macro_rules! features {
    ($($group:ident: $($name:ident)*;)*) => {
        /// Something that only some runs use. Leaving out most features lets a run try the others more deeply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Feature { $($($name,)*)* }

        $(const $group: &[Feature] = &[$(Feature::$name),*];)*
    };
}

features! {
    OF_LOGS: Transactions Fetches Groups ScheduledRecords Suspends Compaction Retention DeletedRecords DeletedTopics Contention;
    WORKERS: ThreadedWorkers AsyncWorkers;
    OF_JOBS: UnsyncedQueue Delays UniqueKeys KeyWindows Replacement Priorities KeyLimit RateLimit Results Cancellation Failures Outage
        Redrive Pause Recurring Triggers NewPayloads NewTimeouts Overruns StopSignal ForwardedTraces ShortRetention Purge Rewind
        CompactedQueue DeletedQueue;
    FAULTS: Closes Kills PowerCuts Restores IoErrors TransientErrors FullDisk SlowSyncs UnevenSyncs ClockJumps UnavailablePartitions
        Replica LostMachines StoreFaults;
}

/// The ways in which a process can end.
pub(crate) const ENDINGS: &[Feature] =
    &[Feature::Closes, Feature::Kills, Feature::PowerCuts, Feature::Restores, Feature::LostMachines];

pub(crate) type Properties = Vec<(&'static str, &'static str)>;

#[derive(Debug)]
pub(crate) struct Plan {
    features: BTreeSet<Feature>,
    pub(crate) has_logs: bool,
    pub(crate) has_jobs: bool,
    /// Whether the scheduler keeps threads off their processor.
    pub(crate) has_stalls: bool,
    pub(crate) sync_time: Duration,
    pub(crate) broker: Properties,
    pub(crate) segment_bytes: u64,
    pub(crate) partitions: i32,
    pub(crate) topic_durability: [Durability; 2],
    pub(crate) group_protocol: &'static str,
    /// The assignor of the classic protocol.
    pub(crate) assignor: Option<&'static str>,
    pub(crate) queue_durability: Durability,
    pub(crate) max_attempts: usize,
    pub(crate) jobs_per_key: usize,
    /// Whether small logs already get checkpoints and paced I/O.
    pub(crate) has_small_background_sizes: bool,
    /// Whether the points of the replica expire after a minute.
    pub(crate) has_short_replica_retention: bool,
}

impl Plan {
    /// Chooses a plan that avoids all known faults, except those that `is_allowed` accepts.
    pub(crate) fn choose(has_stalls: bool, is_allowed: impl Fn(&str) -> bool) -> Self {
        let (has_logs, has_jobs) = pick(&[(true, false), (true, false), (false, true), (false, true), (true, true)]);
        let mut features = BTreeSet::from_iter((0..2).filter(|_| has_jobs).map(|_| pick(WORKERS)));
        for (group, is_used) in [(OF_LOGS, has_logs), (OF_JOBS, has_jobs), (FAULTS, true)] {
            let eighths = pick(&[2, 3, 5]);
            features.extend(group.iter().filter(|_| is_used && below(8) < eighths));
        }
        for (_, needs) in KNOWN_FAULTS.iter().filter(|(name, _)| !is_allowed(name)) {
            if needs.iter().all(|any| any.iter().any(|feature| features.contains(feature))) {
                let optional: Vec<_> = needs.iter().filter(|any| !WORKERS.contains(&any[0])).collect();
                let omitted = pick(&optional);
                features.retain(|feature| !omitted.contains(feature));
            }
        }
        if features.contains(&Feature::CompactedQueue) && features.contains(&Feature::Recurring) {
            features.remove(&pick(&[Feature::CompactedQueue, Feature::Recurring])); // a recurring job has no record key
        }
        if features.contains(&Feature::LostMachines) {
            features.insert(Feature::Replica);
        }
        if has_jobs {
            features.remove(&Feature::Suspends); // the model of jobs assumes that no window of a key ends
            features.remove(&Feature::Contention); // the load would end before the first handler
        }
        if !ENDINGS.iter().any(|ending| features.contains(ending)) {
            features.remove(&Feature::IoErrors); // a failed partition needs a restart
        }
        let assignor = pick(&[None, None, Some("range"), Some("cooperative-sticky")]);
        let queue_durability = if features.contains(&Feature::UnsyncedQueue) {
            pick(&[Durability::Interval, Durability::Os])
        } else {
            Durability::Fsync
        };
        let durability = || pick(&[Durability::Fsync, Durability::Fsync, Durability::Interval, Durability::Os]);
        Plan {
            features,
            has_logs,
            has_jobs,
            has_stalls,
            sync_time: millis(&[0, 1, 5]) / 5,
            broker: vec![
                ("journal.max.bytes", pick(&["0", "32768", "131072"])),
                ("read.mode", pick(&["mmap", "pread"])),
                ("max.open.files", pick(&["4", "200", "200"])),
                ("max.mapped.segments", pick(&["2", "1024", "1024"])),
                ("store.reserve.bytes", pick(&["0", "0", "65536"])),
                ("log.flush.offset.checkpoint.interval.ms", pick(&["2000", "60000"])),
                ("log.retention.check.interval.ms", pick(&["1000", "30000"])),
                ("log.cleaner.backoff.ms", pick(&["1000", "15000"])),
                ("log.cleaner.dedupe.buffer.size", "1048576"),
                ("offsets.topic.num.partitions", pick(&["1", "3"])),
                ("share.coordinator.state.topic.num.partitions", pick(&["1", "2"])),
                ("replica.interval.ms", pick(&["50", "1000", "200000"])),
            ],
            segment_bytes: pick(&[1024, 4096, 32_768]),
            partitions: pick(&[1, 2, 3]),
            topic_durability: [durability(), durability()],
            group_protocol: if assignor.is_some() { "classic" } else { "consumer" },
            assignor,
            queue_durability,
            max_attempts: pick(&[1, 2, 3]),
            jobs_per_key: pick(&[1, 1, 2]),
            has_small_background_sizes: one_in(2),
            has_short_replica_retention: one_in(2),
        }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|feature| self.has(*feature))
    }

    /// Returns whether to use `feature` now, which is the case in one of `count` calls if the plan has it.
    pub(crate) fn sometimes(&self, feature: Feature, count: usize) -> bool {
        self.has(feature) && one_in(count)
    }

    /// Returns one of those `features` that the plan has.
    pub(crate) fn pick(&self, features: &[Feature]) -> Option<Feature> {
        let enabled: Vec<_> = features.iter().copied().filter(|feature| self.has(*feature)).collect();
        (!enabled.is_empty()).then(|| pick(&enabled))
    }

    /// Returns whether nothing delays the broker, so that a late answer shows a lost wake-up.
    pub(crate) fn is_punctual(&self) -> bool {
        !self.has_stalls
            && !self.has_any(&[
                Feature::SlowSyncs,
                Feature::UnevenSyncs,
                Feature::IoErrors,
                Feature::TransientErrors,
                Feature::FullDisk,
            ])
    }
}
