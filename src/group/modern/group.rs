//! A `consumer` group.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::commit::CommitGrant;
use super::config::ModernConfig;
use super::description::ConsumerGroupDescription;
use super::draft::{Draft, Surroundings};
use super::group_records::{ConsumerGroupState, GroupRecords};
use super::reconcile::Reconciliation;
use super::timers::Timers;
use super::topics_image::TopicsImage;
use crate::group::event::{ConsumerHeartbeat, HeartbeatAnswer, LeavingMember, MemberIdentity, Now, Refusal};
use crate::group::record::{ConsumerGroupRecord, ConsumerMember, CoordinatorRecord, MemberAssignment, MemberState};
use crate::sync::Arc;
use crate::types::Timestamp;

/// A group whose members are told by the coordinator what they are to have (KIP-848).
///
/// It is asked for records, and changes only when they are [applied](ModernGroup::apply), so that a group that is at work
/// and one that is read again after a restart are the same. The records of one answer belong into one batch, and are applied
/// in their order once that is appended, before anything else is asked.
#[derive(Debug)]
pub(crate) struct ModernGroup {
    name: String,
    config: Arc<ModernConfig>,
    pub(super) records: GroupRecords,
    timers: Timers,
    /// When its epoch was recorded: for a group without members the time when the last one left.
    since: Option<Timestamp>,
    /// The version of the topics that the group is known to agree with. A newer one, and none after a restart, has it look.
    topics_version: Option<u64>,
    /// Not later than the first time at which something is due.
    next_deadline: Option<Instant>,
}

impl ModernGroup {
    /// A group of which nothing is known.
    pub(crate) fn new(name: &str, config: Arc<ModernConfig>) -> Self {
        ModernGroup {
            name: name.to_owned(),
            config,
            records: GroupRecords::default(),
            timers: Timers::default(),
            since: None,
            topics_version: None,
            next_deadline: None,
        }
    }

    /// Takes note of a record that is in the log.
    pub(crate) fn apply(&mut self, record: ConsumerGroupRecord, now: Now) {
        self.timers.apply(&record, now.instant);
        if let ConsumerGroupRecord::Epoch(Some(_)) = record {
            self.since = Some(now.timestamp);
        }
        self.records.apply(record);
        self.next_deadline = Some(now.instant); // what follows from it may be due at once
    }

    /// Begins after a restart. Everybody has his whole time again, but for members that are gone, whose time is over.
    pub(crate) fn begin(&mut self, now: Now, is_gone: impl Fn(&ConsumerMember) -> bool) {
        self.timers.restart(now.instant, |member_id| is_gone(&self.records.member(member_id).description));
        self.next_deadline = Some(now.instant);
    }

    /// Notes that a member is alive which has nothing to say, and hears nothing.
    pub(crate) fn note_alive(&mut self, member_id: &str, now: Now) -> Result<(), Refusal> {
        if !self.records.members.contains_key(member_id) {
            return Err(Refusal::UnknownMemberId);
        }
        self.timers.touch(member_id, now.instant);
        Ok(())
    }

    /// The records that a member's heartbeat asks for, and the answer that is due when they are durable.
    pub(crate) fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        topics: &dyn TopicsImage,
        now: Now,
    ) -> Result<(Vec<CoordinatorRecord>, HeartbeatAnswer), Refusal> {
        let mut draft = self.draft(topics, now);
        let answer = draft.heartbeat(request)?;
        let (records, topics_version) = draft.finish();
        self.topics_version = topics_version;
        self.timers.touch(&request.member_id, now.instant);
        Ok((records, answer))
    }

    /// The records by which a member leaves. A static one that `will_return` keeps its partitions until its session ends.
    pub(crate) fn leave(
        &self,
        leaving: &LeavingMember,
        will_return: bool,
        topics: &dyn TopicsImage,
        now: Now,
    ) -> Result<Vec<CoordinatorRecord>, Refusal> {
        if will_return && leaving.instance_id.is_none() {
            return Err(Refusal::InvalidRequest { reason: "a member without an instance id cannot leave for a while" });
        }
        let member_id = self.find_member(leaving)?;
        if !will_return {
            return Ok(self.remove(&[member_id], topics, now));
        }
        let mut draft = self.draft(topics, now);
        draft.send_away(&member_id);
        Ok(draft.finish().0)
    }

    /// The id of a member that is to be removed.
    pub(crate) fn find_member(&self, leaving: &LeavingMember) -> Result<String, Refusal> {
        self.records.find_member(leaving.member_id.as_deref(), leaving.instance_id.as_deref())
    }

    /// The records that remove members, of which all are in the group.
    pub(crate) fn remove(&self, member_ids: &[String], topics: &dyn TopicsImage, now: Now) -> Vec<CoordinatorRecord> {
        let mut draft = self.draft(topics, now);
        draft.remove(member_ids);
        draft.finish().0
    }

    /// The records that time and the topics ask for: members that are silent, or do not give up what they should, are
    /// removed; and the others get new targets, if it is time for them. What is not applied is asked for again later.
    ///
    /// In Kafka it is the next heartbeat of any member that brings new targets.
    pub(crate) fn due(&mut self, topics: &dyn TopicsImage, now: Now) -> Vec<CoordinatorRecord> {
        let is_early = self.next_deadline.is_none_or(|deadline| now.instant < deadline);
        if is_early && self.topics_version == Some(topics.version()) {
            return Vec::new();
        }
        let over = self.deadlines(now).filter(|(_, deadline)| *deadline <= now.instant);
        let mut over: Vec<_> = over.filter_map(|(member_id, _)| member_id.map(str::to_owned)).collect();
        over.sort_unstable();
        let mut draft = self.draft(topics, now);
        draft.remove(&over);
        draft.renew_epoch(false);
        draft.renew_targets();
        let (records, topics_version) = draft.finish();
        self.topics_version = topics_version;
        // What is over now is so until the records are applied. If they never are, it is tried again.
        let later = |deadline| if deadline <= now.instant { now.instant + RETRY_INTERVAL } else { deadline };
        self.next_deadline = self.deadlines(now).map(|(_, deadline)| later(deadline)).min();
        records
    }

    /// When to ask what is [due](ModernGroup::due), if no topic changes before: not later than there is something, and maybe
    /// earlier.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// When each member is over if it does nothing until then, and when new targets may be computed.
    pub(super) fn deadlines(&self, now: Now) -> impl Iterator<Item = (Option<&str>, Instant)> {
        let members = self.timers.deadlines(&self.records, self.config.session_timeout);
        let wait = self.records.wait_for_targets(self.config.assignment_interval, now.timestamp);
        let members = members.map(|(member_id, deadline)| (Some(member_id), deadline));
        members.chain(wait.map(|wait| (None, now.instant + wait)))
    }

    /// The members for which there is something new: they need not wait for their next heartbeat. Those that are giving up
    /// partitions are not among them, as they have yet to say that they have.
    pub(crate) fn members_with_news(&self, topics: &dyn TopicsImage) -> Vec<String> {
        let target_epoch = self.records.target_epoch().epoch;
        let has_news = |member_id: &str, current: &MemberAssignment| {
            match current.state {
                MemberState::Stable => return true, // it can go on to the new epoch in any case
                MemberState::UnrevokedPartitions if !current.revoking.is_empty() => return false,
                _ => {}
            }
            let next = Reconciliation::new(&self.records, member_id, false, topics).next(current);
            // The previous epoch alone is no news.
            next.is_ok_and(|next| MemberAssignment { previous_epoch: current.previous_epoch, ..next } != *current)
        };
        let members = self.records.members.iter().map(|(member_id, member)| (member_id, &*member.assignment));
        let waiting = members.filter(|(_, current)| current.epoch.is_some() && !current.is_reconciled_to(target_epoch));
        waiting.filter(|(member_id, current)| has_news(member_id, current)).map(|(id, _)| id.to_string()).collect()
    }

    /// Which partitions somebody may commit offsets for; `None` is somebody without membership.
    pub(crate) fn check_commit(
        &self,
        member: Option<&MemberIdentity>,
        is_transactional: bool,
    ) -> Result<CommitGrant<'_>, Refusal> {
        self.records.check_commit(member, is_transactional)
    }

    /// Whether somebody may read the committed offsets; `None` is somebody without membership.
    #[allow(dead_code, reason = "members in this process are not asked who they are when they read")]
    pub(crate) fn check_fetch(&self, member: Option<&MemberIdentity>) -> Result<(), Refusal> {
        self.records.check_fetch(member)
    }

    /// The topics that any member subscribes to. Their offsets do not get old.
    pub(crate) fn topics(&self) -> BTreeSet<&str> {
        self.records.topics()
    }

    /// Whether nothing is known of it, so that it need not be kept.
    pub(crate) fn is_unknown(&self) -> bool {
        self.records.is_unknown()
    }

    /// Bytes of what its members have said.
    #[cfg(feature = "server")]
    pub(crate) fn said_len(&self) -> usize {
        let of_member = |said: &ConsumerMember| -> usize {
            let names =
                [&said.instance_id, &said.rack_id, &said.pattern].into_iter().flatten().chain([&said.client_id]);
            names.chain(&said.topics).map(|name| size_of::<String>() + name.len()).sum()
        };
        self.records.members.iter().map(|(id, member)| id.len() + of_member(&member.description)).sum()
    }

    /// Number of members.
    #[cfg(feature = "server")]
    pub(crate) fn size(&self) -> usize {
        self.records.members.len()
    }

    pub(crate) fn state(&self) -> ConsumerGroupState {
        self.records.state()
    }

    /// When the last change of the group began: in an empty one, when the last member left.
    pub(crate) fn since(&self) -> Option<Timestamp> {
        self.since
    }

    pub(crate) fn describe(&self) -> ConsumerGroupDescription {
        ConsumerGroupDescription::new(&self.records, &self.config)
    }

    /// The records that forget the group, which should have no members: it is deleted, or makes room for a classic group.
    pub(crate) fn tombstones(&self) -> Vec<CoordinatorRecord> {
        let in_group = |record| CoordinatorRecord::ConsumerGroup { group: self.name.clone(), record };
        self.records.tombstones().into_iter().map(in_group).collect()
    }

    fn draft<'g>(&'g self, topics: &'g dyn TopicsImage, now: Now) -> Draft<'g> {
        let surroundings = Surroundings { config: &self.config, topics, now };
        Draft::new(&self.name, &self.records, self.topics_version, surroundings)
    }
}

/// The time after which is asked again for what was not applied.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
