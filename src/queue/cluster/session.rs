//! A member's connection to the queue: its membership in the group, and the reader of its partitions.

use std::time::{Duration, Instant};

use super::assignment::Assignment;
use super::delay::DELAY_CLASSES;
use super::held::HeldJobs;
use super::letter_log::LetterLog;
use super::reader::QueueReader;
use super::retry_topic::{RetryTopic, retry_partitions_for};
use super::settings::ClusterQueueSettings;
use super::state::{QueueState, StateChange, UpgradePhase};
use super::topic_check::{QueueTopicsInfo, TopicCheck};
use super::topics::ClusterQueue;
use super::transport::{GroupEvent, GroupMember, cluster_error};
use super::upgrade::{Upgrade, decide_start_offsets};
use super::writer::Writer;
use crate::clock::{Clock, SystemClock};
use crate::error::Result;
use crate::sync::Arc;
use crate::types::TopicPartition;
use crate::wait::{OneShot, Waiter};

const FETCH_WAIT: Duration = Duration::from_millis(100);

/// How long a partition must be idle before the session looks for transaction markers at its end.
const MARKER_CHECK_IDLE_TIME: Duration = Duration::from_secs(1);

/// The wait after the dead letter of a loss could not be written. Each attempt can delay the jobs by the timeout of a write.
const LOSS_REPORT_BACKOFF: Duration = Duration::from_secs(60);

pub(super) struct Session {
    group: Box<dyn GroupMember>,
    reader: QueueReader,
    retry: Arc<RetryTopic>,
    /// The settings that are in effect.
    settings: ClusterQueueSettings,
    /// The stored settings when the session began.
    stored_settings: Option<String>,
    /// The partitions that are assigned, but whose progress has not been read yet.
    unloaded: Option<Vec<TopicPartition>>,
    /// Whether the group has revoked the partitions, and has not assigned any since.
    is_rebalancing: bool,
    has_other_members: bool,
    /// Whether jobs of the latest assignment run elsewhere.
    awaits_reports: bool,
    upgrade: Option<Upgrade>,
    topic_check: TopicCheck,
    /// The latest description of the topics.
    topics: QueueTopicsInfo,
    next_loss_report: Instant,
}

/// An event of the session that its member must handle.
pub(super) enum SessionEvent {
    None,
    Revoked,
    /// A topic was created again, or a migration has stored other settings. The member needs a new session.
    Outdated,
}

impl Session {
    pub(super) fn open(
        retry: &Arc<RetryTopic>,
        settings: &ClusterQueueSettings,
        writer: &mut Writer,
        waiter: &Arc<Waiter>,
    ) -> Result<Self> {
        let queue = retry.queue();
        let mut reader = QueueReader::open(queue, settings.given_isolation(), FETCH_WAIT, waiter)?;
        decide_start_offsets(&mut reader, writer)?;
        let settings = settings.in_effect(&reader)?;
        let stored_settings = reader.stored_settings().map(str::to_owned);
        // As on a broker, the settings of a handle replace the stored ones.
        if settings.is_given && stored_settings.as_ref().is_some_and(|stored| *stored != settings.to_text()) {
            let (old, new) = (stored_settings.as_deref().unwrap_or_default(), settings.to_text());
            tracing::info!(
                queue = &*queue.topics.jobs,
                "changing the settings that are not defaults from {old:?} to {new:?}"
            );
            writer.write_state(&[StateChange::Settings(reader.jobs_tag(), new)])?;
        }
        let topics = QueueTopicsInfo::read(queue, settings.dead_letter_topic.as_deref())?;
        let topics = topics.filter(|topics| topics.tags == reader.tags());
        let topics = topics.ok_or_else(|| cluster_error("a topic of the queue was created again", true))?;
        record_dead_letter_topic(&mut reader, &settings, topics, writer)?;
        let topic_check = TopicCheck::new(queue, settings.dead_letter_topic.clone());
        let group = queue.transport.join(&queue.topics, waiter)?;
        Ok(Session {
            group,
            reader,
            retry: Arc::clone(retry),
            settings,
            stored_settings,
            unloaded: None,
            is_rebalancing: false,
            has_other_members: false,
            awaits_reports: false,
            upgrade: None,
            topic_check,
            topics,
            next_loss_report: SystemClock.instant(),
        })
    }

    pub(super) fn settings(&self) -> &ClusterQueueSettings {
        &self.settings
    }

    pub(super) fn has_other_members(&self) -> bool {
        self.has_other_members
    }

    pub(super) fn may_start_jobs(&self) -> bool {
        self.upgrade.is_none() || UpgradePhase::Moved <= self.upgrade_phase()
    }

    /// Returns whether no job is left in a share group.
    pub(super) fn is_upgraded(&self) -> bool {
        self.upgrade_phase() == UpgradePhase::Complete
    }

    fn upgrade_phase(&self) -> UpgradePhase {
        self.reader.state().upgrade_phase(self.reader.jobs_tag())
    }

    /// Follows the group and the state topic, and fills the windows. The previous owners of new partitions get `grace` to report on their jobs.
    pub(super) fn poll(
        &mut self,
        assignment: &mut Assignment,
        held: &mut HeldJobs,
        writer: &mut Writer,
        grace: Duration,
    ) -> Result<SessionEvent> {
        while let Some(event) = self.group.poll()? {
            match event {
                GroupEvent::Assigned(names) => {
                    self.unloaded = Some(names);
                    self.is_rebalancing = false;
                    self.topic_check.refresh()?;
                }
                GroupEvent::Revoked => return Ok(SessionEvent::Revoked),
            }
        }
        if let Some(described) = self.topic_check.poll() {
            let Some(topics) = described?.filter(|topics| topics.tags == self.reader.tags()) else {
                return Ok(SessionEvent::Outdated);
            };
            self.topics = topics;
            record_dead_letter_topic(&mut self.reader, &self.settings, topics, writer)?;
        }
        if let Some(names) = self.unloaded.clone() {
            self.on_assigned(&names)?;
            *assignment = Assignment::load(&mut self.reader, &names, |position| held.contains(position), grace)?;
            self.unloaded = None;
        }
        self.reader.follow()?;
        if !self.settings.is_given && self.reader.stored_settings() != self.stored_settings.as_deref() {
            return Ok(SessionEvent::Outdated);
        }
        self.awaits_reports = assignment.awaits_reports().unwrap_or(self.awaits_reports);
        if self.awaits_reports {
            self.reader.probe(writer)?;
        }

        let mut corrupt = Vec::new();
        let filled = assignment.fill(&mut self.reader, writer, |position| held.contains(position), &mut corrupt);
        corrupt.into_iter().for_each(|record| held.end_corrupt(record));
        let reported = self.report_losses(assignment, writer);
        filled.and(reported)?;
        assignment.skip_trailing_markers(&mut self.reader, MARKER_CHECK_IDLE_TIME)?;
        self.upgrade.as_ref().map_or(Ok(()), Upgrade::check).map(|()| SessionEvent::None)
    }

    /// Lets the time of a rebalance count towards the age of the reports.
    pub(super) fn probe_during_rebalance(&mut self, writer: &mut Writer) -> Result<()> {
        if self.is_rebalancing { self.reader.probe(writer) } else { Ok(()) }
    }

    /// Writes the dead letters of the [losses](super::loss) in the assigned partitions. A letter that fails stops no job.
    fn report_losses(&mut self, assignment: &Assignment, writer: &mut Writer) -> Result<()> {
        if SystemClock.instant() < self.next_loss_report {
            return Ok(());
        }
        let unreported = self.reader.state().unreported_losses();
        let own = Vec::from_iter(unreported.filter_map(|(id, loss)| Some((id, assignment.name(id)?, loss.clone()))));
        for (id, partition, loss) in own {
            let queue = self.reader.queue();
            if let Some(topic) = &self.settings.dead_letter_topic {
                let letter = loss.dead_letter(queue, partition, topic);
                let created = queue.transport.create_dead_letter_topic(&queue.topics.jobs, topic);
                if let Err(error) = created.and_then(|()| writer.write_all(&[letter])) {
                    tracing::warn!(
                        queue = &*queue.topics.jobs,
                        "could not write the dead letter for the deleted jobs of {partition} to topic {topic}: {error}; the \
                         workers continue, and try again every minute until that topic accepts it"
                    );
                    self.next_loss_report = SystemClock.instant() + LOSS_REPORT_BACKOFF;
                    break;
                }
            }
            let change = StateChange::Loss { id, loss, is_reported: true };
            self.reader.apply(change.clone()); // this session must not repeat the letter if the next write fails
            writer.write_state(&[change])?;
        }
        Ok(())
    }

    /// Commits past the transaction markers at the ends of the partitions, before the member closes.
    pub(super) fn commit_trailing_markers(&mut self, assignment: &mut Assignment) -> Result<()> {
        assignment.skip_trailing_markers(&mut self.reader, Duration::ZERO)?;
        self.commit(assignment)
    }

    /// The range assignor divides the retry topic among all members. The member with its first partition looks after the whole queue.
    fn on_assigned(&mut self, names: &[TopicPartition]) -> Result<()> {
        let topics = &self.reader.queue().topics;
        let own = Vec::from_iter(names.iter().filter(|name| topics.is_retry(name)).map(TopicPartition::partition));
        let all = self.topics.retry_partitions;
        self.has_other_members = own.len() < all.unsigned_abs() as usize;
        if own.contains(&0) {
            self.add_lanes(all);
        }
        if !own.contains(&0) || self.upgrade_phase() == UpgradePhase::Complete {
            self.upgrade = None;
        } else if self.upgrade.is_none() {
            self.upgrade = Some(Upgrade::start(&self.reader, &self.retry, self.settings.dead_letter_topic.clone())?);
        }
        Ok(())
    }

    /// Lets the retry topic, which has `count` partitions, grow with the queue's topic. Logs a warning if it stays smaller.
    fn add_lanes(&self, count: i32) {
        let ClusterQueue { topics, transport } = self.reader.queue();
        let partitions = self.topics.job_partitions;
        let (wanted, ideal) = (retry_partitions_for(partitions), partitions.saturating_mul(DELAY_CLASSES));
        let added = (count < wanted && self.reader.state().may_add_lanes())
            .then(|| transport.add_partitions(&topics.retry, wanted));
        let count = if let Some(Ok(())) = added { wanted } else { count };
        if count < ideal {
            tracing::warn!(
                queue = &*topics.jobs,
                error = added.and_then(Result::err).map(tracing::field::display),
                "delayed jobs and retries are divided among only {} processes: once no process has release 0.1.3, raise topic {} to {ideal} partitions",
                count / DELAY_CLASSES,
                topics.retry
            );
        }
    }

    /// Commits the partitions that have changed.
    pub(super) fn commit(&mut self, assignment: &mut Assignment) -> Result<()> {
        assignment.commit(&mut *self.group)
    }

    pub(super) fn state(&self) -> &QueueState {
        self.reader.state()
    }

    pub(super) fn on_state_written(&mut self, changes: Vec<StateChange>) {
        changes.into_iter().for_each(|change| self.reader.apply(change));
    }

    pub(super) fn confirm_revocation(&mut self, assignment: Assignment) {
        assignment.close(&mut self.reader);
        self.unloaded = None;
        self.is_rebalancing = true;
        self.group.confirm_revocation();
    }

    /// Leaves the group on another thread, because that can take as long as a rebalance.
    pub(super) fn leave(mut self) -> Arc<OneShot<()>> {
        let (left, transport) = (Arc::<OneShot<()>>::default(), Arc::clone(&self.reader.queue().transport));
        let done = Arc::clone(&left);
        let spawned = transport.spawn(Box::new(move || {
            self.upgrade.take().into_iter().for_each(Upgrade::stop_and_wait);
            drop(self);
            done.complete(());
        }));
        if spawned.is_err() {
            left.complete(()); // the session was dropped with the closure
        }
        left
    }
}

/// Stores where a member writes its dead letters, unless the state already says so.
fn record_dead_letter_topic(
    reader: &mut QueueReader,
    settings: &ClusterQueueSettings,
    topics: QueueTopicsInfo,
    writer: &mut Writer,
) -> Result<()> {
    let log = topics.letters.map(|letters| LetterLog::new(reader, letters, SystemClock.now()));
    let name = settings.dead_letter_topic.clone().filter(|topic| *topic != reader.dead_letter_topic());
    let changes = [
        log.filter(|log| Some(*log) != reader.letter_log()).map(|log| StateChange::Letters(reader.jobs_tag(), log)),
        name.map(StateChange::DeadLetterTopic),
    ];
    let changes = Vec::from_iter(changes.into_iter().flatten());
    writer.write_state(&changes)?;
    changes.into_iter().for_each(|change| reader.apply(change));
    Ok(())
}
