//! What a mirror checks and stores before it deletes replicated records.

use super::Mirror;
use crate::error::{Error, Result};
use crate::kafka::mirror::expiry::WARNING_INTERVAL;
use crate::kafka::mirror::retention;
use crate::kafka::mirror::session::OutboundSession;
use crate::kafka::mirror::source::{MirrorSource, SourcePartition};
use crate::kafka::topic_fit::{Conflict, SHORTFALL_REMEDY, TopicLimits, describe_shortfall};

impl Mirror {
    pub(super) fn manages_retention(&self) -> bool {
        self.config.retain_until_mirrored && !self.config.groups
    }

    pub(super) fn deletes_records_of(&self, part: &SourcePartition) -> bool {
        self.manages_retention() && part.partition.log().is_ok_and(|log| log.config().get_cleanup_policy().deletes())
    }

    /// Reads the current settings of the targets, and commits the positions. Call this before deleting any record.
    pub(super) fn check_targets(&self, session: &OutboundSession, source: &mut MirrorSource) {
        if self.manages_retention() && source.partitions.values().any(SourcePartition::has_replicated_records) {
            self.refresh_target_limits(session, source);
        }
        self.warn_of_targets_that_keep_less(source);
        self.commit_positions(source);
    }

    fn commit_positions(&self, source: &MirrorSource) {
        let mut backlog = self.backlog.lock();
        backlog.update_positions(source);
        backlog.commit(&self.engine, &self.config);
    }

    pub(super) fn refresh_target_limits(&self, session: &OutboundSession, source: &mut MirrorSource) {
        source.limits_error = source.refresh_target_limits(session.cluster()).err();
        if let Some(error) = &source.limits_error {
            self.warn_of_unassessed_records(error);
        }
        source.limits_requested_at = Some(self.now());
    }

    /// Returns why the settings of a target are unknown, if that keeps replicated records from being deleted.
    pub(super) fn limits_error(&self, source: &MirrorSource) -> Option<Error> {
        let waits = |part: &SourcePartition| {
            !part.are_limits_current && self.deletes_records_of(part) && part.has_replicated_records()
        };
        source.limits_error.clone().filter(|_| source.partitions.values().any(waits))
    }

    fn warn_of_targets_that_keep_less(&self, source: &MirrorSource) {
        for (name, part) in source.partitions.iter().filter(|(name, _)| name.partition() == 0) {
            let Ok(log) = part.partition.log() else { continue };
            // A running mirror is meant to have a retention on its target, and reports the records that are too old for it.
            let is_reported = |conflict: &Conflict| self.config.groups || !matches!(conflict, Conflict::Retention(_));
            let warning = |conflict| {
                let target = format!("topic {} on the cluster", part.target.topic());
                let problem = describe_shortfall(&target, &format!("the local topic {}", name.topic()), conflict);
                format!("{problem}; {SHORTFALL_REMEDY}")
            };
            self.warn_once(
                part.limits.shortfalls(&TopicLimits::in_effect(&log.config())).filter(is_reported).map(warning),
            );
        }
    }

    fn warn_of_unassessed_records(&self, error: &Error) {
        let now = self.now();
        let mut warned_at = self.unassessed_warned_at.lock();
        if self.should_continue() && warned_at.is_none_or(|then| then + WARNING_INTERVAL <= now) {
            *warned_at = Some(now);
            drop(warned_at);
            tracing::warn!(
                "the mirror cannot tell whether the cluster keeps some replicated records, and does not delete them locally \
                 until it can: {error}"
            );
        }
    }

    /// Copies the [withheld](crate::kafka::mirror::withheld) records that are too old for their targets. Returns the first error.
    fn copy_withheld_records(&self, source: &mut MirrorSource) -> Result<()> {
        let (mut expiring, mut outcome) = (self.expiring.lock(), Ok(()));
        for part in
            source.partitions.values_mut().filter(|part| part.are_limits_current && self.deletes_records_of(part))
        {
            let Some(withheld) = &mut part.withheld else { continue };
            withheld.offsets.end = withheld.offsets.end.min(part.replicated_end_offset); // the rest will be sent again
            outcome = outcome.and(withheld.copy(&self.engine, &part.partition, part.limits, &mut expiring));
            expiring.forget_below(&part.partition, withheld.offsets.start);
            part.withheld.take_if(|withheld| withheld.offsets.is_empty());
        }
        outcome
    }

    pub(super) fn delete_replicated_records(&self, source: &mut MirrorSource) -> Result<()> {
        if !self.manages_retention() {
            return Ok(());
        }
        source.copy_error = None;
        if source.partitions.values().any(|part| part.withheld.is_some()) {
            source.copy_error = self.copy_withheld_records(source).err();
            self.update_stats_from_source(source);
            self.commit_positions(source);
        }
        let blocking_groups = retention::delete_replicated_records(&self.engine, source, self.backlog.lock().group())?;
        self.update_stats(|stats| stats.held_by = blocking_groups);
        source.copy_error.clone().map_or(Ok(()), Err)
    }
}
