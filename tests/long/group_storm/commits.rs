//! The storm's commit steps, and its checks of committed offsets and their expiry.

use thalweg::simulation::Background;
use thalweg::{Consumer, ConsumerConfig, Error, ErrorKind, GroupState, Offset, TopicPartition};

use super::member::StormConsumer;
use super::model::{GROUPS, TimeRange, topic_of};
use super::world::{CheckResult, Storm};

impl Storm {
    /// Records in the model that a consumer with auto-commit may commit its positions during its next call, if the
    /// group would accept that.
    pub(crate) fn allow_auto_commit(&mut self, member: &StormConsumer) {
        let now = self.now();
        if member.auto_commits && member.may_commit(self.broker()) {
            for (partition, position) in &member.positions {
                let commits = self.commits.get_mut(&(member.group, partition.clone())).unwrap();
                if member.is_manually_assigned || commits.owner == Some(member.number) {
                    commits.add_possible(*position, now);
                }
            }
        }
    }

    /// Calls `commit` with the positions of the consumer in `slot`, and checks the outcome against the model.
    pub(crate) fn commit(
        &mut self,
        slot: usize,
        is_awaited: bool,
        commit: impl FnOnce(&mut Consumer, &[(TopicPartition, Offset)]) -> thalweg::Result<()>,
    ) -> CheckResult {
        let Some(member) = &self.members[slot] else { return Ok(()) };
        let assignment = member.consumer.assignment(); // may be empty during a rebalance
        let positions = member.positions.clone().into_iter();
        let offsets: Vec<_> = positions.filter(|(partition, _)| assignment.contains(partition)).collect();
        self.commit_offsets(slot, is_awaited, &offsets, commit)
    }

    pub(crate) fn commit_earlier_offset(&mut self, slot: usize) -> CheckResult {
        let Some(member) = self.members[slot].as_ref().filter(|member| !member.is_outdated) else { return Ok(()) };
        let half = member.positions.iter().next().map(|(partition, position)| (partition.clone(), position / 2));
        self.commit_offsets(slot, true, half.as_slice(), |consumer, offsets| {
            let offsets: Vec<_> = offsets.iter().map(|(name, offset)| (name.clone(), (*offset).into())).collect();
            consumer.commit_sync_offsets(&offsets)
        })
    }

    fn commit_offsets(
        &mut self,
        slot: usize,
        is_awaited: bool,
        offsets: &[(TopicPartition, Offset)],
        commit: impl FnOnce(&mut Consumer, &[(TopicPartition, Offset)]) -> thalweg::Result<()>,
    ) -> CheckResult {
        let Some(mut member) = self.members[slot].take() else { return Ok(()) };
        let now = self.now();
        let (may_commit, is_missing) = (member.may_commit(self.broker()), self.is_missing(&member));
        match commit(&mut member.consumer, offsets) {
            Ok(()) if !may_commit && !offsets.is_empty() => {
                return Err(format!("consumer {} committed although it is not in the group", member.number));
            }
            Ok(()) => {
                for (partition, offset) in offsets {
                    let commits = self.commits.get_mut(&(member.group, partition.clone())).unwrap();
                    if !member.is_manually_assigned && commits.owner != Some(member.number) {
                        return Err(format!(
                            "consumer {} committed {partition}, whose owner is {:?}",
                            member.number, commits.owner
                        ));
                    }
                    if !is_awaited && self.disk_fault.is_some() {
                        commits.add_possible(*offset, now);
                        continue;
                    }
                    commits.add_certain(*offset, now);
                    if is_awaited {
                        commits.mark_durable();
                    }
                }
            }
            Err(error) => match cause(&error) {
                ErrorKind::FencedInstanceId { .. } => return Ok(()),
                // The call still commits the offsets of the other topics.
                ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::InconsistentTopicId { .. } if is_missing => {
                    self.allow_commit(member.group, offsets);
                }
                ErrorKind::CommitFailed { .. } if !(member.is_manually_assigned && may_commit) => {}
                ErrorKind::RebalanceInProgress { .. } if !member.is_manually_assigned => {}
                kind if self.is_explained_by_fault(kind) => self.allow_commit(member.group, offsets),
                _ => return Err(format!("a commit of consumer {} failed: {error}", member.number)),
            },
        }
        self.members[slot] = Some(member);
        Ok(())
    }

    /// Records in the model that a commit which has failed may take effect.
    fn allow_commit(&mut self, group: usize, offsets: &[(TopicPartition, Offset)]) {
        let now = self.now();
        for (partition, offset) in offsets {
            self.commits.get_mut(&(group, partition.clone())).unwrap().add_possible(*offset, now);
        }
    }

    pub(crate) fn check_committed(&mut self, is_durable: bool) -> CheckResult {
        for (group, name) in GROUPS.iter().enumerate() {
            let observer = self.broker().consumer(ConsumerConfig::new().group_id(*name)).unwrap();
            let partitions: Vec<_> =
                self.commits.keys().filter(|key| key.0 == group).map(|key| key.1.clone()).collect();
            for (partition, committed) in observer.committed(&partitions).map_err(|error| error.to_string())? {
                let offset = committed.map(|committed| committed.offset());
                let commits = self.commits.get_mut(&(group, partition.clone())).unwrap();
                commits
                    .check_reported(offset, is_durable)
                    .map_err(|violation| format!("group {name}, {partition}: {violation}"))?;
            }
        }
        Ok(())
    }

    /// Updates, after a step, when each group last had members. While the disk is failing, the departure of the last
    /// member may not have been recorded.
    pub(crate) fn track_membership(&mut self) {
        let now = self.now();
        let moment = if self.disk_fault.is_some() { TimeRange::until(now) } else { TimeRange::at(now) };
        for (group, name) in GROUPS.iter().enumerate() {
            let has_members = self.broker().group(name).is_ok_and(|group| !group.members.is_empty());
            let (had_members, last) = &mut self.had_members[group];
            if has_members || *had_members {
                *last = moment;
            }
            *had_members = has_members;
        }
    }

    /// Updates when each group last had members, after the process has stopped. The stored membership may predate the
    /// members, or be lost.
    pub(crate) fn track_membership_after_stop(&mut self, may_have_lost: bool) {
        let now = self.now();
        for (had_members, last) in &mut self.had_members {
            if *had_members || may_have_lost {
                *last = TimeRange::until(now);
            }
            *had_members = false;
        }
    }

    /// Runs offset expiry in the broker and in the model. An offset that was committed after the last member left ages
    /// from its commit. One that a consumer still reads does not expire, and can be renewed (D44).
    pub(crate) fn expire_offsets(&mut self) -> CheckResult {
        let now = self.now();
        for (group, name) in GROUPS.iter().enumerate() {
            let group_now = self.broker().group(name).ok();
            let members = group_now.iter().flat_map(|group| &group.members);
            let in_use: Vec<_> = members.flat_map(|member| &member.assignment).map(topic_of).collect();
            let state = group_now.map_or(GroupState::Empty, |group| group.listing.state);
            for ((_, partition), commits) in self.commits.iter_mut().filter(|((other, _), _)| *other == group) {
                let is_reading = |it: &StormConsumer| it.group == group && it.consumer.assignment().contains(partition);
                let is_read = self.members.iter().flatten().any(is_reading);
                if is_read {
                    commits.last_commit.extend_to(now);
                }
                let is_expired = match state {
                    _ if is_read => Some(false),
                    GroupState::Empty => commits.last_commit.is_expired(self.had_members[group].1, now),
                    // A member may subscribe to the topic without owning any of its partitions.
                    GroupState::Stable | GroupState::Assigning | GroupState::Reconciling
                        if !in_use.contains(&topic_of(partition)) =>
                    {
                        commits.last_commit.is_expired(TimeRange::default(), now).filter(|is_expired| !is_expired)
                    }
                    _ => Some(false),
                };
                commits.expire(is_expired.filter(|is_expired| !is_expired || self.disk_fault.is_none()));
            }
        }
        match Background::of(self.broker()).expire_offsets() {
            Err(error) if !self.is_explained_by_fault(error.kind()) => Err(format!("offset expiry failed: {error}")),
            _ => Ok(()),
        }
    }
}

/// Returns the underlying error kind of a failed commit, unwrapping the `RetriableCommitFailed` of an async commit.
fn cause(error: &Error) -> &ErrorKind {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<Error>());
    match error.kind() {
        ErrorKind::RetriableCommitFailed => cause.map_or(error.kind(), Error::kind),
        kind => kind,
    }
}
