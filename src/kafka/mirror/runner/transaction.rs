//! One transaction of a mirror that replicates to the cluster.

use std::collections::HashMap;
use std::time::Duration;

use super::{MAINTENANCE_INTERVAL, Mirror, POLL_TIMEOUT, RunMode};
use crate::error::Result;
use crate::kafka::failure::{ClusterFailure, ClusterResult, RejectedRecord, RejectionCause, cluster_error};
use crate::kafka::mirror::backlog::timestamp_at;
use crate::kafka::mirror::rejected::{RejectionTracker, append_dead_letter};
use crate::kafka::mirror::session::OutboundSession;
use crate::kafka::mirror::source::{MirrorSource, SourcePartition};
use crate::kafka::mirror::withheld::WithheldRecords;
use crate::log::Fetched;
use crate::record::{Record, RecordFingerprint};
use crate::topic::WriteKind;
use crate::types::{Offset, Timestamp, TopicPartition};

/// The size in bytes at which the mirror commits its current transaction. Transactions are large because each commit
/// costs the cluster several writes.
const MAX_TRANSACTION_BYTES: usize = 32 << 20;
/// The age at which the mirror commits its current transaction, even if it is below the size limit.
const MAX_TRANSACTION_DURATION: Duration = Duration::from_millis(500);

/// A commit that has failed, but that the cluster may have carried out.
#[derive(Debug)]
pub(super) struct UnconfirmedCommit {
    checkpoints: Vec<(String, String)>,
    records: u64,
}

impl Mirror {
    /// Counts the records of an unconfirmed commit if its checkpoints are among those that a new session has found `stored`.
    pub(super) fn resolve_unconfirmed_commit(&self, stored: &HashMap<String, String>) {
        let Some(UnconfirmedCommit { checkpoints, records }) = self.unconfirmed_commit.lock().take() else { return };
        if checkpoints.iter().all(|(key, checkpoint)| stored.get(key) == Some(checkpoint)) {
            self.update_stats(|stats| stats.handed_over += records);
        }
    }

    /// Replicates the available records in one transaction. Does nothing if there are none.
    pub(super) fn replicate_transaction(
        &self,
        mode: RunMode,
        session: &mut OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
    ) -> ClusterResult<()> {
        let mut fetched = source.fetch(true);
        if fetched.is_empty() {
            return Ok(());
        }
        // An idle mirror sends no requests, so the settings that it knows can be old.
        if source.limits_requested_at.is_none_or(|then| then + MAINTENANCE_INTERVAL <= self.now()) {
            self.refresh_target_limits(session, source);
        }
        session.begin_transaction()?;
        let (began, mut transaction) = (self.now(), MirrorTransaction::default());
        let outcome = (|| {
            while !fetched.is_empty() {
                for records in &fetched {
                    self.send_fetched_records(session, source, rejections, &mut transaction, records)?;
                }
                let is_old = MAX_TRANSACTION_DURATION <= self.now().duration_since(began);
                if MAX_TRANSACTION_BYTES <= transaction.bytes || is_old || !self.should_continue() {
                    break;
                }
                fetched = source.fetch(false);
                fetched.retain(|records| 0 < transaction.remaining_record_allowance(rejections, records.partition()));
            }
            let mut next_maintenance = began + MAINTENANCE_INTERVAL;
            self.expiring.lock().sync_copies().map_err(ClusterFailure::Transient)?;
            let checkpoints = source.sync_and_collect_checkpoints().map_err(ClusterFailure::Transient)?;
            let committed = session.commit(&checkpoints, |connection_error| {
                if next_maintenance <= self.now() {
                    self.measure_backlog();
                    next_maintenance = self.now() + MAINTENANCE_INTERVAL;
                }
                if let Some(connection_error) = connection_error {
                    self.update_stats(|stats| stats.failure = Some(cluster_error(connection_error, true)));
                }
                self.should_continue() && !self.has_retry_timed_out(mode)
            });
            if let Err(ClusterFailure::Transient(_)) = committed {
                let records = transaction.sent.len() as u64;
                *self.unconfirmed_commit.lock() = Some(UnconfirmedCommit { checkpoints, records });
            }
            committed
        })();
        if let Err(ClusterFailure::Rejected(records)) = &outcome {
            source.rewind_to_replicated_offsets();
            transaction.on_rejected(source, rejections, records, self.engine.clock.now());
            session.abort()?;
            if records.is_empty() {
                self.sleep(POLL_TIMEOUT); // the previous abort purged this transaction's records too
            }
            return Ok(());
        }
        outcome?;
        source.mark_committed(|partition, offset| {
            rejections.on_commit(partition, offset);
            self.expiring.lock().forget_below(partition, offset);
            self.mark_progress();
        });
        self.update_stats(|stats| stats.handed_over += transaction.sent.len() as u64);
        Ok(())
    }

    /// Sends the fetched records of one partition, up to the transaction's limits.
    fn send_fetched_records(
        &self,
        session: &mut OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
        transaction: &mut MirrorTransaction,
        fetched: &Fetched,
    ) -> ClusterResult<()> {
        let name = fetched.partition();
        let Some(part) = source.partitions.get(name) else { return Ok(()) };
        if let Some(error) = part.replication_loop_error(session.cluster())? {
            source.block_partition(name, error);
            return Ok(());
        }
        let (mut next, mut last, mut blocked) = (fetched.offset(), None, None);
        let (mut batches, mut remaining_records) =
            (fetched.batches(true), transaction.remaining_record_allowance(rejections, name));
        let (mut is_full, mut withheld, now) = (false, part.withheld.clone(), self.engine.clock.now());
        while !is_full && blocked.is_none() {
            let records = match batches.next_batch() {
                Ok(Some(records)) => records,
                Ok(None) => {
                    next = fetched.next_offset();
                    break;
                }
                Err(error) => {
                    blocked = Some(error.in_partition(name)); // records before the corruption are still sent
                    break;
                }
            };
            let mut sent = None;
            for record in records {
                is_full = MAX_TRANSACTION_BYTES <= transaction.bytes || remaining_records == 0;
                if is_full {
                    break;
                }
                match self
                    .keep_if_expiring(part, &record, now, &mut withheld)
                    .and_then(|()| self.dead_letter_if_exhausted(rejections, part, &record))
                {
                    Ok(true) => {}
                    Ok(false) => {
                        transaction.on_sent(name, &record);
                        session.send(&part.target, &record)?;
                        (sent, remaining_records) = (Some(record), remaining_records - 1);
                    }
                    Err(error) => {
                        blocked = Some(error);
                        break;
                    }
                }
                next = record.offset() + 1;
            }
            last = sent.as_ref().map(RecordFingerprint::of).or(last);
        }
        if let Some(part) = source.partitions.get_mut(name) {
            part.withheld = withheld;
        }
        source.mark_sent(name, next, last);
        if let Some(error) = blocked {
            source.block_partition(name, error);
        }
        Ok(())
    }

    /// Reports a record that is too old for its target, and copies it if this run is going to delete it. A record that a later run
    /// must check joins `withheld`. A migration reports the settings of the topics instead of its records.
    fn keep_if_expiring(
        &self,
        part: &SourcePartition,
        record: &Record<'_>,
        now: Timestamp,
        withheld: &mut Option<WithheldRecords>,
    ) -> Result<()> {
        let retention = part.limits.retention_that_endangers(record.timestamp(), now);
        if retention.is_none() && part.are_limits_current {
            return Ok(());
        }
        let must_copy = part.are_limits_current && self.deletes_records_of(part);
        if !must_copy {
            WithheldRecords::add(withheld, record.offset(), retention);
        }
        match retention.filter(|_| part.are_limits_current && !self.config.groups) {
            Some(retention) => self.expiring.lock().add(&self.engine, &part.partition, record, retention, must_copy),
            None => Ok(()),
        }
    }

    /// Dead-letters a record that has used up its attempts, unless that was done before. Returns `true` if the record
    /// must be skipped.
    fn dead_letter_if_exhausted(
        &self,
        rejections: &mut RejectionTracker,
        part: &SourcePartition,
        record: &Record<'_>,
    ) -> Result<bool> {
        let (partition, offset) = (&part.partition, record.offset());
        let Some((attempts, reason)) = rejections.attempts_and_reason_if_exhausted(&self.config, partition, offset)
        else {
            return Ok(false);
        };
        if !rejections.is_dead_lettered(partition, offset) {
            // The letter is a move, because a full directory gets no space back until the mirror has moved past this record.
            append_dead_letter(&self.engine, WriteKind::Move, partition.name(), record, attempts, reason)?.wait()?;
            rejections.mark_dead_lettered(partition, offset);
            self.update_stats(|stats| stats.put_aside += 1);
        }
        Ok(true)
    }
}

/// The records sent in the current transaction.
#[derive(Default)]
struct MirrorTransaction {
    /// The source partition and offset of each record, in the order of sending.
    sent: Vec<(TopicPartition, Offset)>,
    bytes: usize,
}

impl MirrorTransaction {
    fn on_sent(&mut self, partition: &TopicPartition, record: &Record<'_>) {
        self.sent.push((partition.clone(), record.offset()));
        self.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
    }

    /// Returns how many more records of `partition` the transaction may take.
    fn remaining_record_allowance(&self, rejections: &RejectionTracker, partition: &TopicPartition) -> usize {
        match rejections.records_per_transaction_limit(partition) {
            usize::MAX => usize::MAX,
            limit => limit.saturating_sub(self.sent.iter().filter(|(of, _)| of == partition).count()),
        }
    }

    /// Handles records that the cluster rejected. If the invalid record of a partition can be identified, its rejection
    /// is counted. Otherwise the partition may send fewer records per transaction, to narrow down the invalid one.
    /// `source` must already be rewound to its replicated offsets.
    fn on_rejected(
        &self,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
        records: &[RejectedRecord],
        now: Timestamp,
    ) {
        let mut by_partition: HashMap<&TopicPartition, Vec<(Offset, &RejectedRecord)>> = HashMap::new();
        for rejected in records {
            let Some((partition, offset)) = self.sent.get(rejected.index) else { continue };
            let Some(part) = source.partitions.get(partition) else { continue };
            match rejected.cause == RejectionCause::MissingKey && part.constraints.needs_keys {
                true => rejections.on_record_rejected(&part.partition, *offset, &rejected.reason),
                false => by_partition.entry(partition).or_default().push((*offset, rejected)),
            }
        }
        // Trust the error code only if exactly one record of the partition was rejected. If several records have
        // invalid timestamps, librdkafka reports only the generic error "invalid record".
        for (partition, records) in by_partition {
            let [(offset, rejected)] = records[..] else {
                rejections.on_batch_rejected(partition, records.len());
                continue;
            };
            let Some(part) = source.partitions.get(partition) else { continue };
            let time = timestamp_at(&part.partition, offset).unwrap_or(now);
            if rejected.cause != RejectionCause::InvalidTimestamp
                || !part.constraints.may_accept_timestamp_later(time, now)
            {
                rejections.on_record_rejected(&part.partition, offset, &rejected.reason);
                continue;
            }
            match self.sent.iter().filter(|(of, at)| of == partition && *at < offset).count() {
                0 => {
                    let text = format!(
                        "the record at offset {offset} was rejected for its timestamp ({time} ms since 1970): \
                         check the clocks. A topic accepts timestamps up to message.timestamp.after.max.ms \
                         ahead of the cluster's clock"
                    );
                    source.block_partition(partition, cluster_error(text, true).in_partition(partition));
                }
                before => rejections.on_batch_rejected(partition, 2 * before), // send the earlier records first
            }
        }
    }
}
