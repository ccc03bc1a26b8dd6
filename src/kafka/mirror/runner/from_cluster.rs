//! A session that copies topics from the cluster.

use std::collections::HashSet;
use std::time::Duration;

use super::{MAINTENANCE_INTERVAL, Mirror, POLL_TIMEOUT, RunMode};
use crate::kafka::failure::{ClusterFailure, ClusterResult};
use crate::kafka::mirror::groups;
use crate::kafka::mirror::inbound::InboundSession;
use crate::kafka::mirror::queues_from_cluster::move_queues_from_cluster;

/// Interval at which unchanged inbound checkpoints are committed again, because idle commits expire after a week.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

impl Mirror {
    /// Runs one session that copies topics from the cluster.
    pub(super) fn run_inbound_session(&self, mode: RunMode) -> ClusterResult<()> {
        let config = self.config_for(mode);
        let mut inbound = InboundSession::open(&self.engine, &config, &self.id)?;
        let stored = |count| {
            if 0 < count {
                self.mark_progress();
                self.update_stats(|stats| {
                    (stats.handed_over, stats.failure) = (stats.handed_over + count, None);
                    stats.backlog = stats.backlog.saturating_sub(count);
                });
            }
            self.should_continue()
        };
        let [mut next_maintenance, mut next_refresh] = [self.now(); 2];
        while self.should_continue() {
            if next_maintenance <= self.now() {
                let has_new = inbound.refresh_topics()?;
                self.warn_once(std::mem::take(&mut inbound.warnings));
                let topics: HashSet<_> = inbound.partitions().map(|(name, ..)| name.topic().to_owned()).collect();
                let lost = std::mem::take(&mut inbound.offsets_deleted_before_copy);
                self.update_stats(|stats| (stats.topics, stats.lost) = (topics.len() as u64, stats.lost + lost));
                let was_blocked = inbound.retry_blocked_partitions()?;
                if (has_new || was_blocked) && mode == RunMode::Continuous {
                    inbound.assign_all()?;
                }
                let is_refresh = next_refresh <= self.now();
                inbound.commit_checkpoints(is_refresh).map_err(ClusterFailure::Transient)?;
                let (backlog, oldest) = inbound.uncopied_count_and_oldest_timestamp()?;
                self.update_backlog_stats(backlog, oldest);
                if backlog == 0 || was_blocked {
                    self.update_stats(|stats| stats.failure = inbound.blocking_error());
                }
                next_refresh = if is_refresh { self.now() + RECOMMIT_INTERVAL } else { next_refresh };
                next_maintenance = self.now() + MAINTENANCE_INTERVAL;
            }
            if mode == RunMode::Once {
                if inbound.copy_to_end(stored)? && inbound.blocking_error().is_none() {
                    self.update_backlog_stats(0, None);
                }
                break;
            }
            stored(inbound.copy_until_linger_or_idle(POLL_TIMEOUT)?);
            if let Some(error) = inbound.blocking_error() {
                self.update_stats(|stats| stats.failure = Some(error));
            }
        }
        inbound.commit_checkpoints(false).map_err(ClusterFailure::Transient)?;
        if let Some(error) = inbound.blocking_error().filter(|_| mode == RunMode::Once) {
            return Err(ClusterFailure::Permanent(error));
        }
        if mode == RunMode::Once && self.config.groups && self.should_continue() {
            let on_moved = |jobs, letters| self.on_jobs_moved(jobs, letters);
            move_queues_from_cluster(&self.engine, &config, &self.id, &inbound, &on_moved)?;
            let requested = inbound.letter_sources.iter().filter(|source| source.is_requested);
            let topics: HashSet<_> = requested.map(|source| &source.topic).chain(&inbound.queues).collect();
            self.update_stats(|stats| stats.topics += topics.len() as u64);
            let groups = groups::translate_group_offsets_from_cluster(&self.engine, &self.config, &inbound)?;
            self.update_stats(|stats| (stats.groups, stats.groups_ahead) = (groups.translated, groups.already_ahead));
        }
        Ok(())
    }
}
