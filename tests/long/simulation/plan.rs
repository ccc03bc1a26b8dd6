//! The choices that hold for a whole run: its features, its faults and its settings.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::Durability;
use thalweg::queue::MissedRuns;

use crate::models::topics::{CHANGING, Place, STABLE};
use crate::random::{below, millis, one_in, pick};
use crate::settings::Times;
use crate::world::Scenario;

macro_rules! features {
    ($($group:ident: $($name:ident)*;)*) => {
        /// Something that only some runs use. Leaving out most features lets a run try the others more deeply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Feature { $($($name,)*)* }

        impl Feature {
            pub(crate) const ALL: &[Feature] = &[$($(Feature::$name,)*)*];
        }

        $(const $group: &[Feature] = &[$(Feature::$name),*];)*
    };
}

features! {
    OF_LOGS: Transactions Fetches Polls Groups ScheduledRecords Suspends Compaction Retention Expiry DeletedRecords DeletedTopics
        Contention Followers RepeatedBatches ExpelledMembers FencedProducers Tombstones LargeRecords AlteredTopics AddedPartitions
        StoreLimit Auditor Spool MappedAppends Journal AutoCommits StaticMembers ShortOffsetRetention Pipeline Releases
        RetentionGroups Floods ShareConsumers;
    WORKERS: ThreadedWorkers AsyncWorkers;
    OF_JOBS: UnsyncedQueue Delays UniqueKeys KeyWindows Replacement Priorities KeyLimit RateLimit Results Cancellation Failures Outage
        Redrive Pause Recurring Triggers NewPayloads NewTimeouts NewBackoffs Overruns StopSignal ForwardedTraces ShortRetention Purge Rewind
        CompactedQueue DeletedQueue OwnAttempts RunNow FollowUps PollingJobs;
    FAULTS: Closes Kills PowerCuts Restores IoErrors TransientErrors FullDisk SlowSyncs UnevenSyncs ClockJumps UnavailablePartitions
        Replica LostMachines StoreFaults SlowLink StalledRequests Takeovers Repairs LinkedCopies;
    WITH_RETENTION_GROUPS: UnsyncedOffsets;
    WITH_DELETED_TOPICS: PatternConsumers;
}

/// The ways in which a process can end.
const ENDINGS: &[Feature] =
    &[Feature::Closes, Feature::Kills, Feature::PowerCuts, Feature::Restores, Feature::LostMachines];

/// The connection to the replica's store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) latency: Duration,
    pub(crate) time_per_byte: Duration,
}

impl Link {
    pub(crate) fn time_for(&self, bytes: usize) -> Duration {
        self.time_per_byte * bytes as u32
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    features: BTreeSet<Feature>,
    pub(crate) has_logs: bool,
    pub(crate) has_jobs: bool,
    /// How each process but the last one ends.
    pub(crate) endings: Vec<Feature>,
    /// The factor by which the actors' pauses are longer, so that timers expire within a run.
    pub(crate) pace: u64,
    /// How many of eight of the engine's internal caps are small.
    pub(crate) lowered_caps_eighths: usize,
    /// Whether small logs already get checkpoints and paced I/O.
    pub(crate) has_small_background_sizes: bool,
    /// Whether small batches are appended through memory maps, as on ext4.
    pub(crate) has_write_maps: bool,
    pub(crate) sync_time: Duration,
    pub(crate) times: Times,
    /// The partition counts of the topics of offsets and of share groups.
    pub(crate) internal_partitions: [&'static str; 2],
    pub(crate) journal_bytes_max: u64,
    pub(crate) open_files_max: usize,
    pub(crate) fetch_bytes_max: usize,
    pub(crate) fetch_crosses_segments: bool,
    pub(crate) store_bytes_max: Option<u64>,
    /// Whether the last process has that limit too.
    keeps_store_limit: bool,
    pub(crate) store_full_policy: &'static str,
    pub(crate) segment_bytes: u64,
    pub(crate) partitions: i32,
    pub(crate) topic_durability: [Durability; 2],
    pub(crate) record_keys: usize,
    /// How many of eight transactions are aborted.
    pub(crate) abort_eighths: usize,
    pub(crate) group_size_max: usize,
    pub(crate) group_protocol: &'static str,
    /// The assignor of the classic protocol.
    pub(crate) assignor: Option<&'static str>,
    pub(crate) queue_durability: Durability,
    pub(crate) max_attempts: usize,
    pub(crate) jobs_per_key: usize,
    pub(crate) record_locks: usize,
    pub(crate) starts_per_period: usize,
    pub(crate) rate_burst: usize,
    pub(crate) unique_keys_max: usize,
    pub(crate) missed_runs: MissedRuns,
    pub(crate) allows_overlap: bool,
    pub(crate) link: Link,
}

fn choose_features(scenario: &Scenario, has_logs: bool, has_jobs: bool, has_short_lives: bool) -> BTreeSet<Feature> {
    use Feature::*;
    let mut features = BTreeSet::from_iter((0..2).filter(|_| has_jobs).map(|_| pick(WORKERS)));
    for (group, is_used) in [(OF_LOGS, has_logs), (OF_JOBS, has_jobs), (FAULTS, true)] {
        let eighths = pick(&[2, 3, 5]);
        features.extend(group.iter().filter(|_| is_used && below(8) < eighths));
    }
    features.extend(one_in(2).then_some(PowerCuts)); // nothing else shows a missing sync
    if has_logs && has_short_lives && one_in(2) {
        features.extend([Retention, Expiry]); // timers are what a short life can miss
    }
    if features.contains(&MappedAppends) && one_in(2) {
        features.insert(AlteredTopics); // maps suit only some settings
    }
    features.extend((has_jobs && one_in(4)).then_some(StoreLimit));
    if has_logs && features.contains(&StoreLimit) && one_in(2) {
        features.insert(DeletedRecords); // this is how an application makes room
    }
    if has_jobs && features.contains(&StoreLimit) {
        // An outage fills the store with letters and outcomes, and workflows and delays with jobs that need room to finish.
        features.extend(pick::<&[Feature]>(&[&[], &[Outage, Redrive], &[FollowUps], &[Delays, KeyWindows]]));
    }
    if features.contains(&PollingJobs) && one_in(2) {
        features.insert(KeyLimit); // jobs that keep returning compete for the turns of their key
    }
    features.extend(scenario.focus);
    if scenario.is_on_real_disk {
        features.retain(|feature| !FAULTS.contains(feature) || [Closes, ClockJumps, LinkedCopies].contains(feature));
        features.insert(Kills);
    }
    let conflicts = [
        (CompactedQueue, Recurring), // a recurring job has no record key
        (Repairs, LostMachines),     // the replica takes a repaired directory for a diverged copy
        (Repairs, Replica),
        (StoreLimit, Releases), // the model of the limit does not know the buffers
        (StoreLimit, RetentionGroups),
    ];
    for (first, second) in conflicts {
        if features.contains(&first) && features.contains(&second) {
            let removed = if scenario.focus.contains(&first) { second } else { pick(&[first, first, second]) };
            features.remove(if scenario.focus.contains(&removed) { &first } else { &removed });
        }
    }
    if scenario.focus.is_empty() && !has_jobs && features.contains(&RetentionGroups) && one_in(4) {
        features.extend(WITH_RETENTION_GROUPS);
        // The models of these require durable commits.
        features.retain(|it| ![Groups, Transactions, Pipeline, ScheduledRecords, Auditor].contains(it));
    }
    // The model of missed records expects that no group reads what a spool or a full store loses.
    let has_untracked_misses = features.contains(&Spool) || features.contains(&StoreLimit);
    let can_lose_subscription = features.contains(&Groups) && features.contains(&DeletedTopics);
    if scenario.focus.is_empty() && can_lose_subscription && !has_untracked_misses {
        features.extend(WITH_DELETED_TOPICS);
    }
    if features.contains(&LostMachines) {
        features.insert(Replica);
    }
    if has_jobs {
        features.remove(&Suspends); // the model of jobs assumes that no window of a key ends
        features.remove(&Contention); // the load would end before the first handler
    }
    if !ENDINGS.iter().any(|ending| features.contains(ending)) {
        features.remove(&IoErrors); // a failed partition needs a restart
    }
    features
}

/// Chooses how the processes end: a few in any way, or many short ones, most of which close.
fn choose_endings(focus: &[Feature], features: &BTreeSet<Feature>, has_short_lives: bool) -> Vec<Feature> {
    let is_possible =
        |ending: &Feature| if focus.is_empty() { features.contains(ending) } else { focus.contains(ending) };
    let mut possible: Vec<_> = ENDINGS.iter().copied().filter(is_possible).collect();
    if has_short_lives {
        possible.extend(vec![Feature::Closes; pick(&[1, 20])]);
    }
    let count = if has_short_lives { 6 + below(6) } else { 1 + below(3) + usize::from(!focus.is_empty()) };
    (0..count).filter(|_| !possible.is_empty()).map(|_| pick(&possible)).collect()
}

impl Plan {
    pub(crate) fn choose(scenario: &Scenario) -> Self {
        let (has_logs, has_jobs) = pick(&[(true, false), (true, false), (false, true), (false, true), (true, true)]);
        let needs = |group: &[Feature]| scenario.focus.iter().any(|feature| group.contains(feature));
        let (has_logs, has_jobs) = match scenario.focus {
            [] => (has_logs, has_jobs),
            _ => (needs(OF_LOGS), needs(OF_JOBS) || has_logs && has_jobs),
        };
        let has_short_lives = scenario.focus.is_empty() && one_in(12);
        let features = choose_features(scenario, has_logs, has_jobs, has_short_lives);
        let has = |feature| features.contains(&feature);
        let endings = choose_endings(scenario.focus, &features, has_short_lives);
        let needs_time = has(Feature::Expiry) || has(Feature::Replica) && has(Feature::SlowLink) || 3 < endings.len();
        let assignor = pick(&[None, None, Some("range"), Some("cooperative-sticky")]);
        let durability = || match (has(Feature::MappedAppends), has(Feature::Journal)) {
            (true, false) => Durability::Os,
            (true, true) => pick(&[Durability::Fsync, Durability::Os]),
            (false, true) => pick(&[Durability::Fsync, Durability::Fsync, Durability::Interval]),
            (false, false) => pick(&[Durability::Fsync, Durability::Fsync, Durability::Interval, Durability::Os]),
        };
        let (latency_ms, micros_per_byte) =
            if has(Feature::SlowLink) { pick(&[(1, 250), (100, 10), (20, 100)]) } else { (0, 0) };
        Plan {
            has_logs,
            has_jobs,
            pace: if needs_time { pick(&[3, 6]) } else { pick(&[1, 1, 3]) },
            endings,
            lowered_caps_eighths: if [Feature::MappedAppends, Feature::Journal, Feature::StoreLimit]
                .into_iter()
                .any(has)
            {
                pick(&[4, 8, 8])
            } else {
                pick(&[0, 4, 4, 8, 8])
            },
            has_small_background_sizes: one_in(2),
            has_write_maps: has(Feature::MappedAppends) || scenario.is_on_real_disk || one_in(2),
            sync_time: millis(&[0, 1, 5]) / 5,
            times: Times::choose(has(Feature::Expiry), has_short_lives, has(Feature::FencedProducers)),
            internal_partitions: [pick(&["1", "3"]), pick(&["1", "2"])],
            journal_bytes_max: if has(Feature::Journal) {
                pick(&[32_768, 131_072])
            } else {
                pick(&[0, 32_768, 131_072])
            },
            open_files_max: pick(&[4, 200, 200]),
            fetch_bytes_max: pick(&[1024, 1 << 20, 1 << 20]),
            fetch_crosses_segments: !one_in(6),
            store_bytes_max: has(Feature::StoreLimit).then(|| pick(&[6000, 20_000])),
            keeps_store_limit: one_in(2),
            store_full_policy: pick(&["refuse", "refuse", "block", "drop-oldest"]),
            segment_bytes: pick(&[1024, 4096, 32_768]),
            partitions: pick(&[1, 2, 3]),
            topic_durability: [durability(), durability()],
            record_keys: pick(&[4, 4, 30]),
            abort_eighths: pick(&[2, 2, 5]),
            group_size_max: pick(&[2, 100, 100, 100]),
            group_protocol: if assignor.is_some() { "classic" } else { "consumer" },
            assignor,
            queue_durability: match has(Feature::UnsyncedQueue) {
                true => pick(&[Durability::Interval, Durability::Os]),
                false => Durability::Fsync,
            },
            max_attempts: pick(&[1, 2, 3]),
            jobs_per_key: pick(&[1, 2]),
            record_locks: pick(&[2, 2000, 2000]),
            starts_per_period: pick(&[1, 2, 5]),
            rate_burst: pick(&[2, 8]),
            unique_keys_max: pick(&[3, 1000, 1000]),
            missed_runs: pick(&[MissedRuns::Once, MissedRuns::Skip, MissedRuns::UpTo(4), MissedRuns::UpTo(15)]),
            allows_overlap: one_in(2),
            link: Link {
                latency: Duration::from_millis(latency_ms),
                time_per_byte: Duration::from_micros(micros_per_byte),
            },
            features,
        }
    }

    /// Returns the `store.max.bytes` of a process.
    pub(crate) fn store_limit(&self, has_successor: bool) -> Option<u64> {
        self.store_bytes_max.filter(|_| has_successor || self.keeps_store_limit)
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

    /// Returns all partitions that the first two topics can have.
    pub(crate) fn possible_places(&self) -> impl Iterator<Item = Place> {
        let count = |topic| self.partitions + if topic == STABLE && self.has(Feature::AddedPartitions) { 2 } else { 0 };
        let topics = [STABLE, CHANGING].into_iter().filter(|_| self.has_logs);
        topics.flat_map(move |topic| (0..count(topic)).map(move |number| (topic, number)))
    }

    /// Returns whether the broker's limits usually let one fetch return a whole log.
    pub(crate) fn can_fetch_whole_logs(&self) -> bool {
        self.fetch_crosses_segments && 1 << 20 <= self.fetch_bytes_max
    }

    pub(crate) fn may_lower_caps(&self) -> bool {
        0 < self.lowered_caps_eighths
    }

    pub(crate) fn lowers_all_caps(&self) -> bool {
        self.lowered_caps_eighths == 8
    }
}
