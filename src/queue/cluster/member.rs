//! The thread of a handle's workers. Each turn stores the outcomes of their last jobs, and claims their next ones.

use std::error::Error as _;
use std::time::{Duration, Instant};

use super::assignment::Assignment;
use super::cleaner::Cleaner;
use super::held::{Ending, HeldJobs};
use super::outage::OutageLog;
use super::pool::{Demand, PoolCore};
use super::reporter::Reporter;
use super::session::{Session, SessionEvent};
use super::state::{Report, StateChange};
use super::topics::{ClusterQueue, partitions_of};
use super::transport::Boundary;
use super::window::{FIRST_REPORT_TIMEOUT, REPORT_TIMEOUT};
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::wait::{Completion, OneShot, Waiter};

/// The longest time between two turns. It bounds how late due times and timeouts are noticed.
pub(super) const TICK: Duration = Duration::from_millis(50);

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const ERROR_BACKOFF: Duration = Duration::from_millis(200);
const PERMANENT_ERROR_BACKOFF: Duration = Duration::from_secs(1);

/// How long the member must work without an error before the workers are spared the last one.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// How long a member without a free worker keeps due jobs from the other members.
const BUSY_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a closing member tries to store its outcomes, and then waits until it has left the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(12);

/// How long a closing member waits for the deletion of finished jobs.
const CLEANER_TIMEOUT: Duration = Duration::from_secs(5);

struct Member<'a> {
    pool: &'a PoolCore,
    writer: Writer,
    reporter: Reporter,
    /// `None` if the handle keeps finished jobs.
    cleaner: Option<Cleaner>,
    held: HeldJobs,
    /// It is empty while there is no session.
    assignment: Assignment,
    session: Option<Session>,
    /// Completes when the previous session has left the group.
    leaving: Option<Arc<OneShot<()>>>,
    outage: OutageLog,
    turn_began_at: Instant,
    last_error: Instant,
    next_checkpoint: Instant,
}

/// Runs a member until its pool is released. Fails if an outcome could not be stored by then.
pub(super) fn run(pool: &PoolCore) -> Result<()> {
    let now = SystemClock.instant();
    let writer = Writer::new(&pool.queue)?;
    let mut member = Member {
        pool,
        reporter: Reporter::start(&pool.queue, writer.clone())?,
        writer,
        cleaner: pool.settings.delete_finished_after.map(|time| Cleaner::new(&pool.queue, time)),
        held: HeldJobs::new(Arc::clone(&pool.retry_topic), pool.settings.clone(), &pool.member_waiter),
        assignment: Assignment::default(),
        session: None,
        leaving: None,
        outage: OutageLog::new(&pool.queue.topics.jobs, "the workers"),
        turn_began_at: now,
        last_error: now,
        next_checkpoint: now + CHECKPOINT_INTERVAL,
    };
    loop {
        member.turn_began_at = SystemClock.instant();
        let demand = member.collect_endings(false);
        if demand.is_released {
            return member.close();
        }
        let polled = member.poll_session(demand);
        let workers = member.collect_endings(false).workers;
        let results = [member.exchange(workers), member.write_checkpoint_if_due(), polled];
        let backoff = results.into_iter().filter_map(Result::err).map(|error| member.on_error(error)).max();
        let now = SystemClock.instant();
        if let Some(backoff) = backoff.or_else(|| member.follow_outage().err().map(|error| member.on_error(error))) {
            sleep(backoff);
            continue;
        }
        if let Some(cleaner) = &mut member.cleaner
            && member.session.as_ref().is_some_and(Session::is_upgraded)
        {
            cleaner.start_pass_if_due(&member.writer);
        }
        if member.session.is_some() && member.last_error + RECOVERY_TIME <= now {
            pool.clear_error();
        }
        pool.member_waiter.wait_until(Some(now + TICK));
    }
}

pub(super) fn sleep(time: Duration) {
    Waiter::default().wait_until(Some(SystemClock.instant() + time));
}

impl Member<'_> {
    fn collect_endings(&mut self, withdraws_offers: bool) -> Demand {
        let (endings, demand) = self.pool.collect(withdraws_offers);
        endings.into_iter().for_each(|ending| self.held.end(&mut self.assignment, ending));
        demand
    }

    /// Reports an error, and returns how long to wait.
    fn on_error(&mut self, error: Error) -> Duration {
        let now = SystemClock.instant();
        self.last_error = now;
        self.outage.on_error(&error, self.turn_began_at, now);
        if error.is_retriable() {
            return ERROR_BACKOFF;
        }
        self.pool.fail(error);
        PERMANENT_ERROR_BACKOFF
    }

    fn follow_outage(&mut self) -> Result<()> {
        self.end_outage()?;
        // After an outage, the group waits a whole session for this member's old id. Reports must age meanwhile. Otherwise a job
        // whose claim has got no response would wait for the group, and then for the report that it is still running.
        match &mut self.session {
            Some(session) if self.outage.has_recently_ended(SystemClock.instant()) => {
                session.probe_during_rebalance(&mut self.writer)
            }
            _ => Ok(()),
        }
    }

    /// Asks whether an outage is over, because a turn without work makes no request.
    fn end_outage(&mut self) -> Result<()> {
        if self.outage.may_end(SystemClock.instant()) {
            let ClusterQueue { topics, transport } = &self.pool.queue;
            transport.list_offsets(&partitions_of(&topics.state, 1), Boundary::End)?;
            self.outage.on_response(SystemClock.instant());
        }
        Ok(())
    }

    /// Joins and leaves the group as the workers need it, and follows its rebalances.
    fn poll_session(&mut self, demand: Demand) -> Result<()> {
        let is_busy = demand.is_closing || demand.last_wanted + BUSY_TIME_MAX <= SystemClock.instant();
        let Some(session) = &mut self.session else {
            if !is_busy {
                let pool = self.pool;
                let session = Session::open(&pool.retry_topic, &pool.settings, &mut self.writer, &pool.member_waiter)?;
                pool.apply_stored_settings(session.settings());
                self.held.settings = session.settings().clone();
                self.session = Some(session);
            }
            return Ok(());
        };
        // In an outage, healthy members miss their sessions too, and they reconnect one by one.
        let grace = if self.outage.is_recent(SystemClock.instant()) { REPORT_TIMEOUT } else { FIRST_REPORT_TIMEOUT };
        match session.poll(&mut self.assignment, &mut self.held, &mut self.writer, grace) {
            Err(error) if error.is_retriable() => Err(error),
            Ok(SessionEvent::Revoked) => {
                let stored = self.store_for_next_owners();
                let assignment = std::mem::take(&mut self.assignment);
                if let Some(session) = &mut self.session {
                    session.confirm_revocation(assignment);
                }
                stored
            }
            Ok(SessionEvent::None) if !(is_busy && session.has_other_members() && self.assignment.has_due_jobs()) => {
                Ok(())
            }
            // librdkafka reports some errors only once, and does not recover from others, so they need a new session.
            polled => {
                let stored = self.store_for_next_owners().and_then(|()| self.write_checkpoint());
                self.leave();
                polled.and(stored)
            }
        }
    }

    fn leave(&mut self) {
        self.assignment = Assignment::default();
        self.leaving = self.session.take().map(Session::leave).or(self.leaving.take());
    }

    /// Stores the outcomes, and offers jobs to `workers`, with one commit for both.
    fn exchange(&mut self, workers: usize) -> Result<()> {
        self.held.move_overstaying_jobs(&mut self.assignment);
        // No job starts while outcomes cannot be written, because they would pile up.
        let written = self.write_successors();
        let may_start = written.is_ok() && self.session.as_ref().is_some_and(Session::may_start_jobs);
        let mut claimed = self.held.claim(&mut self.assignment, if may_start { workers } else { 0 });
        self.held.update_stages(&mut self.assignment);
        if self.held.has_unstored_outcomes() {
            self.pool.member_waiter.wake(); // their windows get room, which the fetcher does not announce
        }
        let stored = self.held.report(&self.assignment, &mut self.reporter).and(self.store());
        if stored.is_ok() {
            self.held.on_stages_stored();
        } else {
            for attempt in claimed.drain(..) {
                self.held.end(&mut self.assignment, Ending { attempt, outcome: None, reply: None });
            }
        }
        self.pool.offer(claimed, may_start && stored.is_ok() && self.assignment.has_due_jobs());
        written.and(stored)
    }

    fn write_successors(&mut self) -> Result<()> {
        let (written, queue) = (self.held.write_successors(&mut self.writer), &self.pool.queue);
        // A producer that has never used the topic reports its absence as the cause of a timeout.
        let cause =
            written.as_ref().err().map(|error| error.source().and_then(|cause| cause.downcast_ref()).unwrap_or(error));
        if let Some(ErrorKind::UnknownTopicOrPartition { topic, .. }) = cause.map(Error::kind)
            && self.held.settings.dead_letter_topic.as_ref() == Some(topic)
        {
            queue.transport.create_dead_letter_topic(&queue.topics.jobs, topic)?;
        }
        written
    }

    /// Commits the windows, and reports the finished records of other members' partitions.
    fn store(&mut self) -> Result<()> {
        let (own, others) = self.held.finish_records(&mut self.assignment);
        let reported = self
            .write_state(others.iter().map(|position| StateChange::Job(*position, Some(Report::Finished))).collect());
        self.held.on_stored(&others, &reported);
        let committed = self.session.as_mut().map_or(Ok(()), |session| session.commit(&mut self.assignment));
        if committed.is_ok() {
            self.held.on_committed(&self.assignment);
        }
        self.held.on_stored(&own, &committed);
        committed.and(reported)
    }

    /// Stores everything that the next owners of the partitions need.
    fn store_for_next_owners(&mut self) -> Result<()> {
        self.collect_endings(true);
        let written = self.write_successors();
        let reported = self.held.hand_over(&mut self.assignment, &mut self.reporter);
        written.and(reported).and(self.store())
    }

    fn write_checkpoint_if_due(&mut self) -> Result<()> {
        if self.next_checkpoint <= SystemClock.instant() { self.write_checkpoint() } else { Ok(()) }
    }

    fn write_checkpoint(&mut self) -> Result<()> {
        let changes = self.session.as_ref().map(|session| self.assignment.checkpoint(session.state()));
        let written = self.write_state(changes.unwrap_or_default());
        self.next_checkpoint = SystemClock.instant() + CHECKPOINT_INTERVAL;
        written
    }

    fn write_state(&mut self, changes: Vec<StateChange>) -> Result<()> {
        self.writer.write_state(&changes)?;
        if let Some(session) = &mut self.session {
            session.on_state_written(changes);
        }
        Ok(())
    }

    /// Stores what matters only if the commits expire, or if a retention deletes the end of a partition.
    fn finish_progress(&mut self) -> Result<()> {
        self.write_checkpoint()?;
        if let Some(session) = &mut self.session {
            session.commit_trailing_markers(&mut self.assignment)?;
        }
        self.write_checkpoint()
    }

    fn close(mut self) -> Result<()> {
        let deadline = SystemClock.instant() + CLOSE_TIMEOUT;
        // Processes that each live for a few seconds would otherwise never get to the jobs of a crashed one.
        if let Some(session) = self.session.as_ref().filter(|_| !self.outage.is_recent(SystemClock.instant())) {
            self.assignment.end_grace(session.state());
        }
        let mut stored = self.store_for_next_owners();
        while stored.as_ref().is_err_and(Error::is_retriable) && SystemClock.instant() < deadline {
            sleep(ERROR_BACKOFF);
            // The commit may have failed because of a rebalance, after which the outcomes become reports.
            let demand = self.collect_endings(true);
            self.poll_session(demand).unwrap_or_else(|error| _ = self.on_error(error));
            stored = self.store_for_next_owners();
        }
        if stored.is_ok() {
            self.finish_progress().unwrap_or_else(|error| _ = self.on_error(error));
        }
        self.leave();
        if let Some(cleaner) = &self.cleaner {
            cleaner.wait_for_pass(CLEANER_TIMEOUT.min(deadline.saturating_duration_since(SystemClock.instant())));
        }
        self.leaving.inspect(|left| _ = left.wait_timeout(CLOSE_TIMEOUT));
        stored
    }
}
