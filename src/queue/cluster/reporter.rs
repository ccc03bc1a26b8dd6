//! The reports on running jobs whose partitions a member has given up.
//!
//! A thread of their own repeats them, because the member can wait for a failed broker for longer than a report lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::member::{ERROR_BACKOFF, sleep};
use super::state::{Report, StateChange};
use super::topics::{ClusterQueue, Position};
use super::writer::Writer;
use crate::error::Result;
use crate::sync::{Arc, Mutex};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type Reports = BTreeMap<Position, Report>;

/// Dropping it ends the thread.
pub(super) struct Reporter {
    stored: Reports,
    /// Whether the last write has failed, so that the cluster may have any part of `stored`.
    is_in_doubt: bool,
    /// The lock is held during a write, so that a repetition cannot overtake a newer report.
    repeated: Arc<Mutex<(Writer, Reports)>>,
}

fn changes_of(reports: &Reports) -> impl Iterator<Item = StateChange> {
    reports.iter().map(|(position, report)| StateChange::Job(*position, Some(*report)))
}

impl Reporter {
    pub(super) fn start(queue: &ClusterQueue, writer: Writer) -> Result<Self> {
        let repeated = Arc::new(Mutex::new((writer, Reports::new())));
        let shared = Arc::downgrade(&repeated);
        queue.transport.spawn(Box::new(move || {
            let mut pause = REPORT_INTERVAL;
            loop {
                sleep(std::mem::replace(&mut pause, REPORT_INTERVAL));
                let Some(shared) = shared.upgrade() else { break };
                let (writer, reports) = &mut *shared.lock();
                if let Err(error) = writer.write_state(&Vec::from_iter(changes_of(reports))) {
                    tracing::warn!("cannot report that jobs are still running, so they may start again: {error}");
                    if error.is_retriable() {
                        pause = ERROR_BACKOFF; // a report must be on its way when an outage ends
                    }
                }
            }
        }))?;
        Ok(Reporter { stored: Reports::new(), repeated, is_in_doubt: false })
    }

    /// Replaces the reports, and stores what has changed. It deletes the reports on the jobs that the member runs in a partition which it has regained.
    pub(super) fn set(&mut self, reports: Reports, is_regained: impl Fn(Position) -> bool) -> Result<()> {
        if reports == self.stored && !self.is_in_doubt {
            return Ok(());
        }
        let (writer, repeated) = &mut *self.repeated.lock();
        let is_new =
            |(position, report): &(Position, Report)| self.is_in_doubt || self.stored.get(position) != Some(report);
        let new: Reports = reports.clone().into_iter().filter(is_new).collect();
        let regained = self.stored.keys().filter(|position| is_regained(**position));
        let changes =
            Vec::from_iter(changes_of(&new).chain(regained.map(|position| StateChange::Job(*position, None))));
        repeated.clone_from(&reports);
        self.stored.extend(new);
        self.is_in_doubt = true;
        writer.write_state(&changes)?;
        (self.stored, self.is_in_doubt) = (reports, false);
        Ok(())
    }
}
