//! A session that replicates local records to the cluster, and its periodic tasks.

use std::collections::HashSet;

use super::{MAINTENANCE_INTERVAL, Mirror, RunMode};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::failure::{ClusterFailure, ClusterResult};
use crate::kafka::mirror::config::MirrorConfig;
use crate::kafka::mirror::queues_to_cluster::move_queues_to_cluster;
use crate::kafka::mirror::rejected::RejectionTracker;
use crate::kafka::mirror::session::OutboundSession;
use crate::kafka::mirror::source::{MAX_FETCH_WAIT, MirrorSource};
use crate::kafka::mirror::{groups, retention};

impl Mirror {
    /// Runs one session that replicates local records to the cluster.
    pub(super) fn run_outbound_session(&self, mode: RunMode, rejections: &mut RejectionTracker) -> ClusterResult<()> {
        let config = self.config_for(mode);
        self.refresh_topics(&config)?;
        self.measure_backlog();
        let should_continue = |_| self.should_continue();
        let targets = self.target_topics(&config).map_err(ClusterFailure::Permanent)?;
        if targets.is_empty() && mode == RunMode::Continuous {
            // Wait for a topic, because that of the checkpoints takes its replication from the targets.
            self.update_stats(|stats| stats.failure = self.config.check_topics_readable(&self.engine).err());
            self.sleep(MAX_FETCH_WAIT);
            return Err(ClusterFailure::Rejected(Vec::new()));
        }
        let (mut session, checkpoints) =
            OutboundSession::open(&self.config, &self.id, &targets, rejections.max_batch_bytes, should_continue)?;
        self.warn_once(session.replication_warning.take());
        self.resolve_unconfirmed_commit(&checkpoints);
        let mut source = MirrorSource::new(checkpoints);
        *self.waker.lock() = Some(source.waker());
        let mut next_maintenance = self.now();
        while self.should_continue() {
            if next_maintenance <= self.now() {
                self.run_maintenance(&config, &session, &mut source, rejections)?;
                next_maintenance = self.now() + MAINTENANCE_INTERVAL;
            }
            if mode == RunMode::Once && source.are_all_partitions_blocked_or_finished() {
                break;
            }
            if source.are_all_partitions_blocked() {
                self.sleep(MAX_FETCH_WAIT);
            } else {
                self.replicate_transaction(mode, &mut session, &mut source, rejections)?;
                self.update_stats_from_source(&mut source);
            }
        }
        if mode == RunMode::Continuous || !self.should_continue() {
            return Ok(());
        }
        self.check_targets(&session, &mut source);
        self.delete_replicated_records(&mut source).map_err(ClusterFailure::Permanent)?;
        if let Some(error) = self.blocking_error(&source) {
            let is_transient = error.is_retriable() || matches!(error.kind(), ErrorKind::Io { .. });
            return Err(if is_transient { ClusterFailure::Transient(error) } else { ClusterFailure::Permanent(error) });
        }
        drop(session);
        if config.moves_queues {
            let on_moved = |jobs, letters| self.on_jobs_moved(jobs, letters);
            let queues = move_queues_to_cluster(&self.engine, &config, &self.id, &on_moved)?;
            self.update_stats(|stats| stats.topics += queues);
        }
        if self.config.groups && !source.partitions.is_empty() {
            // Translating group offsets reads the replicated records from the cluster, but a committed transaction
            // becomes visible only after a short delay. Open a new session, because opening waits until earlier
            // transactions are visible.
            let (mut fresh_session, _) =
                OutboundSession::open(&self.config, &self.id, &targets, rejections.max_batch_bytes, should_continue)?;
            let groups =
                groups::translate_group_offsets_to_cluster(&self.engine, &self.config, &mut fresh_session, &source)?;
            self.update_stats(|stats| (stats.groups, stats.groups_ahead) = (groups.translated, groups.already_ahead));
        }
        Ok(())
    }

    /// Returns the names on the cluster of the topics and queues that the mirror copies.
    fn target_topics(&self, config: &MirrorConfig) -> Result<HashSet<String>> {
        let is_copied = config.outbound_filter()?;
        let topics = self.engine.topics.all().into_iter().filter(|topic| is_copied(topic.name()));
        Ok(topics.map(|topic| config.target_topic(topic.name())).collect())
    }

    /// Picks up new local topics and protects their records from retention and from other mirrors. This needs no
    /// connection to the cluster.
    fn refresh_topics(&self, config: &MirrorConfig) -> ClusterResult<()> {
        if self.manages_retention() {
            // Only log a failure to disable retention. The topic may just have been deleted, or the disk may be full,
            // in which case the mirror must keep running to free space.
            let disabled = retention::disable_retention(&self.engine, &self.config);
            disabled
                .unwrap_or_else(|error| tracing::warn!("the mirror could not suspend a topic's retention: {error}"));
        }
        let mut backlog = self.backlog.lock();
        backlog.refresh_topics(&self.engine, config).map_err(ClusterFailure::Permanent)?;
        backlog.commit(&self.engine, &self.config);
        Ok(())
    }

    /// Runs the periodic tasks between two transactions: picks up new topics, deletes replicated records, and retries
    /// blocked partitions.
    fn run_maintenance(
        &self,
        config: &MirrorConfig,
        session: &OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
    ) -> ClusterResult<()> {
        self.refresh_topics(config)?;
        source.refresh_topics(&self.engine, config, session.cluster(), &self.backlog.lock())?;
        if source.max_batch_bytes < rejections.max_batch_bytes {
            rejections.max_batch_bytes = source.max_batch_bytes;
            return Err(ClusterFailure::Rejected(Vec::new())); // restart the session with smaller batches
        }
        self.check_targets(session, source);
        self.delete_replicated_records(source)
            .unwrap_or_else(|error| tracing::warn!("the mirror could not delete replicated records: {error}"));
        self.update_stats_from_source(source);
        if let Some(error) = source.blocking_error() {
            tracing::warn!("the mirror is retrying a blocked partition: {error}");
        }
        source.retry_blocked_partitions();
        Ok(())
    }

    /// Returns an error that keeps a partition or topic from being replicated, or its replicated records from being deleted.
    fn blocking_error(&self, source: &MirrorSource) -> Option<Error> {
        let error = source.blocking_error().or_else(|| source.copy_error.clone());
        error.or_else(|| self.config.check_topics_readable(&self.engine).err())
    }

    pub(super) fn update_stats_from_source(&self, source: &mut MirrorSource) {
        let topics: HashSet<_> = source.partitions.keys().map(|name| name.topic()).collect();
        let (topics, failure) =
            (topics.len() as u64, self.blocking_error(source).or_else(|| self.limits_error(source)));
        let lost = std::mem::take(&mut source.offsets_deleted_before_replication);
        let expiring = self.expiring.lock().take_count();
        self.expiring.lock().warn_if_due(self.now());
        self.update_stats(|stats| {
            (stats.topics, stats.failure) = (topics, failure);
            stats.lost += lost;
            stats.expiring_on_target += expiring;
        });
        self.backlog.lock().update_positions(source);
        self.measure_backlog();
    }

    pub(super) fn measure_backlog(&self) {
        let (count, oldest) = self.backlog.lock().unreplicated_count_and_oldest_timestamp();
        self.update_backlog_stats(count, oldest);
    }
}
