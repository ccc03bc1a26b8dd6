//! The limits on how many topics, partitions, groups, transactional ids, producers and offsets clients may create.
//!
//! The broker keeps the counts, so they survive a restart and include what the embedding application creates. Only the
//! requests of clients are rejected. A handler takes a permit before it may create something, and keeps the permit until the
//! broker has counted the result, so that concurrent requests cannot exceed a limit together.

use std::collections::HashMap;

use super::client::Client;
use super::protocol::{ApiError, ErrorCode};
use super::store_limit::StoreLimit;
use crate::broker::Engine;
use crate::client_types::OffsetAndMetadata;
use crate::sync::{Mutex, MutexGuard};
use crate::topic::{Partition, TopicTotals};
use crate::types::TopicPartition;

/// An id that is `n` times this long can only be created while fewer than `1/n` of the allowed ids exist. All ids together
/// are then less than six times as long as the allowed number of short ids, and their lengths need not be summed.
const SHORT_ID_BYTES: usize = 256;

/// The creations that are in progress.
#[derive(Debug, Default)]
pub(super) struct ResourceLimits {
    topic_growth: Mutex<()>,
    groups: PendingIds,
    transactional_ids: PendingIds,
    /// The number of producer states that requests in progress may add.
    producer_states: Mutex<usize>,
    /// The bytes of committed offsets that requests in progress may add. The lock is taken before the coordinator's.
    offset_bytes: Mutex<usize>,
}

impl ResourceLimits {
    /// Creates the limits of a new server. Logs load their producers on first use, so this counts them from snapshots.
    pub(super) fn new(engine: &Engine) -> Self {
        let (topics, now) = (engine.topics.all(), engine.clock.now());
        for log in topics.iter().flat_map(|topic| topic.partitions()).filter_map(|partition| partition.log().ok()) {
            log.count_producers_in_snapshot(now);
        }
        ResourceLimits::default()
    }
}

/// The ids that requests in progress may create, each with the number of those requests. The lock is taken before the
/// broker's locks.
#[derive(Debug, Default)]
struct PendingIds(Mutex<HashMap<String, usize>>);

/// The largest allowed number of ids or bytes, and the setting that determines it.
struct Limit {
    count: usize,
    key: &'static str,
    value: u64,
}

/// Permission to create a group or a transactional id. It is empty if the id exists.
#[must_use]
pub(super) struct IdPermit<'a>(Option<(&'a PendingIds, String)>);

impl PendingIds {
    /// Returns `None` if `id` is new, and would be one too many. `has_fewer_than` compares the number of existing ids.
    fn admit(
        &self,
        id: &str,
        limit: usize,
        exists: impl Fn(&str) -> bool,
        has_fewer_than: impl Fn(usize) -> bool,
    ) -> Option<IdPermit<'_>> {
        if exists(id) {
            return Some(IdPermit(None));
        }
        let mut pending = self.0.lock();
        // A pending id may exist by now. Only near the limit is it worth the time to avoid counting it twice.
        let is_admitted = pending.contains_key(id)
            || has_fewer_than(limit.saturating_sub(pending.len()))
            || has_fewer_than(limit.saturating_sub(pending.keys().filter(|id| !exists(id)).count()))
            || exists(id);
        is_admitted.then(|| {
            *pending.entry(id.to_owned()).or_default() += 1;
            IdPermit(Some((self, id.to_owned())))
        })
    }
}

impl Drop for IdPermit<'_> {
    fn drop(&mut self) {
        let Some((ids, id)) = &self.0 else { return };
        let mut pending = ids.0.lock();
        match pending.get_mut(id) {
            Some(requests @ 2..) => *requests -= 1,
            _ => _ = pending.remove(id),
        }
    }
}

/// Permission to add `count` producer states, or `count` bytes of committed offsets.
#[must_use]
pub(super) struct GrowthPermit<'a> {
    pending: &'a Mutex<usize>,
    count: usize,
}

impl Drop for GrowthPermit<'_> {
    fn drop(&mut self) {
        if 0 < self.count {
            *self.pending.lock() -= self.count;
        }
    }
}

/// The exclusive right among clients to create topics and partitions.
pub(super) struct TopicGrowthGuard<'a> {
    client: &'a Client,
    _lock: MutexGuard<'a, ()>,
}

impl TopicGrowthGuard<'_> {
    /// Fails unless the limits allow adding `growth` to the existing topics.
    pub(super) fn check(&self, growth: TopicTotals) -> Result<(), ApiError> {
        let (client, config) = (self.client, &self.client.server_context.config);
        let totals = client.engine().topics.totals().plus(growth);
        if 0 < growth.topics && config.get_max_topics() < totals.topics {
            return Err(client.limit_error("max.topics", config.get_max_topics(), "delete unused topics"));
        }
        if 0 < growth.partitions && config.get_max_partitions() < totals.partitions {
            return Err(client.limit_error("max.partitions", config.get_max_partitions(), "delete unused topics"));
        }
        if let Some(store) = &client.server_context.store_limit {
            if !store.allows_topic_growth(client.engine(), growth) {
                let remedy = "delete records or unused topics";
                return Err(client.limit_error("store.max.bytes", store.limit_bytes(), remedy));
            }
            store.record_topic_growth(growth);
        }
        Ok(())
    }
}

impl Client {
    /// Blocks until no other client is creating topics or partitions.
    pub(super) fn lock_topic_growth(&self) -> TopicGrowthGuard<'_> {
        TopicGrowthGuard { client: self, _lock: self.server_context.resource_limits.topic_growth.lock() }
    }

    /// Fails if `group` does not exist and `max.groups` is reached.
    pub(super) fn admit_group(&self, group: &str) -> Result<IdPermit<'_>, ApiError> {
        self.admit_group_besides(group, 0)
    }

    /// Like [`admit_group`](Self::admit_group), with `uncounted` further groups that the coordinator does not know.
    pub(super) fn admit_group_besides(&self, group: &str, uncounted: usize) -> Result<IdPermit<'_>, ApiError> {
        let coordinator = &self.engine().coordinator;
        let limit = self.id_limit(group, "max.groups", self.server_context.config.get_max_groups());
        let permit = self.server_context.resource_limits.groups.admit(
            group,
            limit.count.saturating_sub(uncounted),
            |group| coordinator.has_group(group),
            |count| coordinator.has_fewer_groups_than(count),
        );
        permit.ok_or_else(|| self.id_limit_error(group, &limit, "delete unused groups"))
    }

    /// Fails if `id` is unknown and `max.transactional.ids` is reached.
    pub(super) fn admit_transactional_id(&self, id: &str) -> Result<IdPermit<'_>, ApiError> {
        let coordinator = &self.engine().transactions;
        let limit = self.id_limit(id, "max.transactional.ids", self.server_context.config.get_max_transactional_ids());
        let permit = self.server_context.resource_limits.transactional_ids.admit(
            id,
            limit.count,
            |id| coordinator.has_id(id),
            |count| coordinator.id_count() < count,
        );
        permit.ok_or_else(|| self.id_limit_error(id, &limit, "lower transactional.id.expiration.ms"))
    }

    /// Returns the limit for creating `id`. It follows from the setting `key` or from `store.max.bytes`, whichever allows less.
    fn id_limit(&self, id: &str, key: &'static str, configured: usize) -> Limit {
        let limit = self.lower_limit(key, configured, StoreLimit::max_ids);
        Limit { count: limit.count / id.len().div_ceil(SHORT_ID_BYTES).max(1), ..limit }
    }

    /// Returns the limit that is `configured` under `key`, or the one that follows from `store.max.bytes` if it is
    /// lower.
    fn lower_limit(&self, key: &'static str, configured: usize, of_store: fn(&StoreLimit) -> usize) -> Limit {
        match self.server_context.store_limit.as_ref().filter(|store| of_store(store) < configured) {
            Some(store) => Limit { count: of_store(store), key: "store.max.bytes", value: store.limit_bytes() },
            None => Limit { count: configured, key, value: configured as u64 },
        }
    }

    fn id_limit_error(&self, id: &str, limit: &Limit, remedy: &str) -> ApiError {
        self.limit_error(limit.key, limit.value, if SHORT_ID_BYTES < id.len() { "use a shorter id" } else { remedy })
    }

    /// Fails if adding the producer to those of `partitions` that do not know it would exceed `max.producer.ids`.
    pub(super) fn admit_producer<'p>(
        &self,
        producer_id: i64,
        partitions: impl IntoIterator<Item = &'p Partition>,
    ) -> Result<GrowthPermit<'_>, ApiError> {
        // A log that cannot be read accepts no batch either, and the append reports why.
        let is_new = |partition: &&Partition| {
            matches!(partition.log().and_then(|log| log.has_producer(producer_id, partition.clock().now())), Ok(false))
        };
        let (pending, count) =
            (&self.server_context.resource_limits.producer_states, partitions.into_iter().filter(is_new).count());
        if 0 < count {
            let (mut pending, limit) = (pending.lock(), self.server_context.config.get_max_producer_ids());
            let total = self.engine().topics.disk_usage().producer_states() + *pending + count;
            if limit < total {
                return Err(self.limit_error("max.producer.ids", limit, "lower producer.id.expiration.ms"));
            }
            if let Some(store) = &self.server_context.store_limit {
                if !store.allows_producer_states(total) {
                    let remedy = "lower producer.id.expiration.ms";
                    return Err(self.limit_error("store.max.bytes", store.limit_bytes(), remedy));
                }
                store.record_producer_states(count);
            }
            *pending += count;
        }
        Ok(GrowthPermit { pending, count })
    }

    /// Removes those of `offsets` that would exceed `max.committed.offset.bytes`. `error_codes` are those of the request's
    /// partitions, with a 0 for each of `offsets`. The codes of the removed offsets are set.
    pub(super) fn admit_offsets<'e>(
        &self,
        group: &str,
        offsets: &mut Vec<(TopicPartition, OffsetAndMetadata)>,
        error_codes: impl Iterator<Item = &'e mut i16>,
    ) -> GrowthPermit<'_> {
        let (coordinator, pending) = (&self.engine().coordinator, &self.server_context.resource_limits.offset_bytes);
        let growth = coordinator.offset_growth(group, offsets);
        if growth.iter().all(|bytes| *bytes == 0) {
            return GrowthPermit { pending, count: 0 };
        }
        let configured = self.server_context.config.get_max_committed_offset_bytes();
        let limit = self.lower_limit("max.committed.offset.bytes", configured, StoreLimit::max_offset_bytes);
        let mut pending_bytes = pending.lock();
        let available = limit.count.saturating_sub(coordinator.offset_bytes() + *pending_bytes);
        let (mut count, mut rejected_codes) = (0, Vec::new());
        let mut candidates = growth.into_iter().zip(error_codes.filter(|code| **code == 0));
        offsets.retain(|_| {
            let Some((bytes, code)) = candidates.next() else { return false };
            let fits = count + bytes <= available;
            if fits {
                count += bytes;
            } else {
                rejected_codes.push(code);
            }
            fits
        });
        *pending_bytes += count;
        drop(pending_bytes);
        if !rejected_codes.is_empty() {
            let error_code = self.limit_error(limit.key, limit.value, "delete unused groups").error_code;
            for code in rejected_codes {
                *code = error_code;
            }
        }
        GrowthPermit { pending, count }
    }

    /// Logs and returns the error for a request that would exceed a setting. Clients do not retry `POLICY_VIOLATION`, but
    /// report it to the application.
    fn limit_error(&self, key: &str, value: impl std::fmt::Display, remedy: &str) -> ApiError {
        let reason = format!("the request would exceed the server's {key}={value}: {remedy}, or raise that setting");
        self.log_limit_exceeded(&reason);
        ApiError::new(ErrorCode::PolicyViolation, reason)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};

    #[test]
    fn producers_of_an_idle_partition_count_after_a_restart_until_they_expire() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new().enable_idempotence(true)).unwrap();
        producer.send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
        drop(producer);
        broker.close().unwrap();

        let broker = Broker::open(dir.path()).unwrap();
        let (topics, _limits) = (&broker.engine().topics, ResourceLimits::new(broker.engine()));
        assert_eq!(topics.disk_usage().producer_states(), 1);
        topics.expire_producers(Duration::ZERO);
        assert_eq!(topics.disk_usage().producer_states(), 0);
    }
}
