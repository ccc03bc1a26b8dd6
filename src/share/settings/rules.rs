//! The settings of a share group, in the form that its share-partitions use.

use std::time::Duration;

use crate::config::{AutoOffsetReset, IsolationLevel, ShareConsumerConfig, ShareOrder};
use crate::error::{Error, Result};
use crate::share::attempts::{AttemptLimit, retry_backoff};
use crate::share::in_flight::StateAfterDelivery;
use crate::share::queue::RateLimit;
use crate::types::whole_millis;

/// The settings on which all members of a group must agree.
#[derive(Clone, Debug)]
pub(crate) struct GroupRules {
    pub(in crate::share) delivery_limit: AttemptLimit,
    pub(in crate::share) max_record_locks: usize,
    pub(in crate::share) max_waiting_records: usize,
    pub(in crate::share) is_ordered_by_key: bool,
    pub(in crate::share) key_concurrency: usize,
    pub(in crate::share) rate_limit: Option<RateLimit>,
    pub(in crate::share) job_limits: JobLimits,
    /// Whether the group belongs to a queue, which records each dead job even without a dead-letter topic.
    pub(in crate::share) is_for_queue: bool,
    pub(in crate::share) isolation_level: IsolationLevel,
    pub(in crate::share) auto_offset_reset: AutoOffsetReset,
    pub(in crate::share) allows_renewal: bool,
    /// The dead-letter topic, or `None` if dead letters are disabled.
    pub(in crate::share) dead_letter_topic: Option<String>,
    pub(in crate::share) copies_record_into_dead_letter: bool,
    /// The acquisition lock duration for remote members.
    #[cfg(feature = "server")]
    pub(in crate::share) lock_duration: Duration,
    backoff: Duration,
    backoff_max: Duration,
    /// All group settings as key and value, for comparing the settings of two members.
    pub(in crate::share) settings_as_key_values: Vec<(&'static str, String)>,
}

/// The settings of a queue that the jobs layer and the async workers apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobLimits {
    /// Whether the jobs of aborted transactions finish without running.
    pub(crate) skips_aborted_jobs: bool,
    pub(crate) outcome_retention_ms: i64,
    pub(crate) max_result_bytes: usize,
    pub(crate) max_unique_keys: usize,
    pub(crate) cancel_grace: Duration,
}

impl JobLimits {
    pub(crate) fn new(config: &ShareConsumerConfig) -> Self {
        JobLimits {
            skips_aborted_jobs: config.get_share_isolation_level() == IsolationLevel::ReadCommitted,
            outcome_retention_ms: whole_millis(config.get_queue_outcome_retention()),
            max_result_bytes: config.get_queue_result_max_bytes(),
            max_unique_keys: config.get_queue_unique_max_keys(),
            cancel_grace: config.get_queue_cancel_grace(),
        }
    }
}

impl GroupRules {
    /// Returns how many records may be acquired. A queue takes the setting's default for its maximum, so that its workers set the limit.
    pub(in crate::share) fn record_lock_limit(&self) -> usize {
        match self.max_record_locks {
            2000 if self.is_for_queue => 100_000,
            limit => limit,
        }
    }

    /// Returns how many records may wait for a retry. A queue takes the setting's default for its maximum.
    pub(in crate::share) fn waiting_record_limit(&self) -> usize {
        match self.max_waiting_records {
            100_000 if self.is_for_queue => 10_000_000,
            limit => limit,
        }
    }

    pub(in crate::share) fn new(config: &ShareConsumerConfig) -> Self {
        GroupRules {
            delivery_limit: AttemptLimit::new(config.get_share_delivery_count_limit()),
            max_record_locks: config.get_share_partition_max_record_locks(),
            max_waiting_records: config.get_share_partition_max_waiting_records(),
            is_ordered_by_key: config.get_share_order() == ShareOrder::Key,
            key_concurrency: config.get_share_key_concurrency(),
            rate_limit: RateLimit::of(config),
            job_limits: JobLimits::new(config),
            is_for_queue: false,
            isolation_level: config.get_share_isolation_level(),
            auto_offset_reset: config.get_share_auto_offset_reset(),
            allows_renewal: config.get_share_renew_acknowledge_enable(),
            dead_letter_topic: config.get_dead_letter_topic(),
            copies_record_into_dead_letter: config.get_errors_deadletterqueue_copy_record_enable(),
            #[cfg(feature = "server")]
            lock_duration: config.get_share_record_lock_duration(),
            backoff: config.get_share_retry_backoff(),
            backoff_max: config.get_share_retry_backoff_max(),
            settings_as_key_values: config.group_properties(),
        }
    }

    /// Checks that a joining member's settings, `joining`, equal these settings.
    pub(in crate::share) fn check_joining_member_matches(&self, group: &str, joining: &GroupRules) -> Result<()> {
        let keys_of = |rules: &GroupRules| rules.settings_as_key_values.iter().map(|(key, _)| *key).collect::<Vec<_>>();
        let (own, other) = (keys_of(self), keys_of(joining));
        if own != other {
            let key = own.iter().find(|key| !other.contains(key)).or(other.iter().find(|key| !own.contains(key)));
            let key = key.copied().unwrap_or_default();
            return Err(Error::illegal_state(format!(
                "cannot join group {group}: {key} differs from that of its current members; all members must \
                 use the same value"
            )));
        }
        match self.settings_as_key_values.iter().zip(&joining.settings_as_key_values).find(|(own, other)| own != other)
        {
            None => Ok(()),
            Some(((key, own), (_, other))) => Err(Error::illegal_state(format!(
                "cannot join group {group}: its members have {key} {own}, and this one has {other}; all members \
                 must use the same value"
            ))),
        }
    }

    /// Returns whether a record with this delivery count must be delivered without other records. After repeated
    /// failures, this keeps one bad record from failing the records that were delivered with it.
    pub(in crate::share) fn requires_unbatched_delivery(&self, delivery_count: i16) -> bool {
        self.delivery_limit.is_half_reached(delivery_count)
    }

    /// Returns the state that a rejected or exhausted record enters.
    pub(in crate::share) fn state_after_rejection(&self) -> StateAfterDelivery {
        if self.dead_letter_topic.is_some() || self.is_for_queue {
            StateAfterDelivery::Archiving
        } else {
            StateAfterDelivery::Archived
        }
    }

    pub(in crate::share) fn retry_backoff(&self, delivery_count: i16, seed: u64) -> Duration {
        retry_backoff(self.backoff, self.backoff_max, delivery_count, seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_backoff_grows_with_jitter_up_to_the_maximum() {
        let rules = GroupRules::new(&ShareConsumerConfig::new().group_id("g"));
        let seconds = |delivery_count| {
            let waits: Vec<_> = (0..1000).map(|seed| rules.retry_backoff(delivery_count, seed).as_secs_f64()).collect();
            let [least, most] = [f64::min, f64::max].map(|choose| waits.iter().copied().reduce(choose).unwrap());
            assert!(least < most || delivery_count == i16::MAX, "the backoff has no jitter");
            (least, most)
        };
        for (delivery_count, expected) in
            [(1, 1.0), (2, 16.0), (3, 81.0), (4, 256.0), (19, 86_400.0), (i16::MAX, 86_400.0)]
        {
            let (least, most) = seconds(delivery_count);
            assert!(0.9 * expected <= least && most <= 1.1 * expected, "{delivery_count}: {least} to {most}");
        }
        let no_backoff = GroupRules::new(&ShareConsumerConfig::new().share_retry_backoff(Duration::ZERO));
        assert_eq!(no_backoff.retry_backoff(4, 1), Duration::ZERO);
    }

    #[test]
    fn record_is_delivered_alone_after_half_of_its_attempts() {
        let is_unbatched = |limit, delivery_count| {
            GroupRules::new(&ShareConsumerConfig::new().share_delivery_count_limit(limit))
                .requires_unbatched_delivery(delivery_count)
        };
        assert_eq!(
            [0, 1, 2, 3, 4].map(|delivery_count| is_unbatched(5, delivery_count)),
            [false, false, false, true, true]
        );
        assert_eq!([0, 1].map(|delivery_count| is_unbatched(2, delivery_count)), [false, true]);
    }

    #[test]
    fn settings_mismatch_error_names_the_setting() {
        let rules = |config: ShareConsumerConfig| GroupRules::new(&config.group_id("g"));
        let own = rules(ShareConsumerConfig::new());
        own.check_joining_member_matches("g", &rules(ShareConsumerConfig::new().max_poll_records(7))).unwrap();
        let error = own
            .check_joining_member_matches("g", &rules(ShareConsumerConfig::new().share_delivery_count_limit(7)))
            .unwrap_err();
        assert!(error.to_string().contains("share.delivery.count.limit 5, and this one has 7"), "{error}");
        let named = rules(ShareConsumerConfig::new().errors_deadletterqueue_topic_name("dead"));
        let error = named.check_joining_member_matches("g", &own).unwrap_err();
        assert!(error.to_string().contains("errors.deadletterqueue.topic.name"), "{error}");
    }
}
