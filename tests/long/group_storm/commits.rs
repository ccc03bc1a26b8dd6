//! The storm's commit steps, and its checks of committed offsets and their expiry.

use thalweg::simulation::Background;
use thalweg::{Consumer, ConsumerConfig, Error, ErrorKind, GroupState, Offset, TopicPartition};

use crate::member::Member;
use crate::model::{GROUPS, Moment, topic_of};
use crate::world::{Checked, World};

impl World {
    /// Records in the model that a consumer with auto-commit may commit its positions during its next call, if the
    /// group would accept that.
    pub(crate) fn expect_automatic(&mut self, member: &Member) {
        let now = self.now();
        if member.is_automatic && member.may_commit(self.broker()) {
            for (partition, position) in &member.positions {
                let commits = self.commits.get_mut(&(member.group, partition.clone())).unwrap();
                if member.is_alone || commits.owner == Some(member.number) {
                    commits.may_come(*position, now);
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
    ) -> Checked {
        let Some(member) = &self.members[slot] else { return Ok(()) };
        let assignment = member.consumer.assignment(); // may be empty during a rebalance
        let positions = member.positions.clone().into_iter();
        let offsets: Vec<_> = positions.filter(|(partition, _)| assignment.contains(partition)).collect();
        self.commit_these(slot, is_awaited, &offsets, commit)
    }

    pub(crate) fn commit_back(&mut self, slot: usize) -> Checked {
        let Some(member) = self.members[slot].as_ref().filter(|member| !member.is_outdated) else { return Ok(()) };
        let half = member.positions.iter().next().map(|(partition, position)| (partition.clone(), position / 2));
        self.commit_these(slot, true, half.as_slice(), |consumer, offsets| {
            let offsets: Vec<_> = offsets.iter().map(|(name, offset)| (name.clone(), (*offset).into())).collect();
            consumer.commit_sync_offsets(&offsets)
        })
    }

    fn commit_these(
        &mut self,
        slot: usize,
        is_awaited: bool,
        offsets: &[(TopicPartition, Offset)],
        commit: impl FnOnce(&mut Consumer, &[(TopicPartition, Offset)]) -> thalweg::Result<()>,
    ) -> Checked {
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
                    if !member.is_alone && commits.owner != Some(member.number) {
                        return Err(format!(
                            "consumer {} committed {partition}, whose owner is {:?}",
                            member.number, commits.owner
                        ));
                    }
                    if !is_awaited && self.trouble.is_some() {
                        commits.may_come(*offset, now);
                        continue;
                    }
                    commits.came(*offset, now);
                    if is_awaited {
                        commits.settle();
                    }
                }
            }
            Err(error) => match cause(&error) {
                ErrorKind::FencedInstanceId { .. } => return Ok(()),
                ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::InconsistentTopicId { .. } if is_missing => {}
                ErrorKind::CommitFailed { .. } if !(member.is_alone && may_commit) => {}
                ErrorKind::RebalanceInProgress { .. } if !member.is_alone => {}
                kind if self.is_trouble(kind) => {
                    for (partition, offset) in offsets {
                        self.commits.get_mut(&(member.group, partition.clone())).unwrap().may_come(*offset, now);
                    }
                }
                _ => return Err(format!("a commit of consumer {} failed: {error}", member.number)),
            },
        }
        self.members[slot] = Some(member);
        Ok(())
    }

    pub(crate) fn check_committed(&mut self, is_settled: bool) -> Checked {
        for (group, name) in GROUPS.iter().enumerate() {
            let observer = self.broker().consumer(ConsumerConfig::new().group_id(*name)).unwrap();
            let partitions: Vec<_> =
                self.commits.keys().filter(|key| key.0 == group).map(|key| key.1.clone()).collect();
            for (partition, committed) in observer.committed(&partitions).map_err(|error| error.to_string())? {
                let offset = committed.map(|committed| committed.offset());
                let commits = self.commits.get_mut(&(group, partition.clone())).unwrap();
                commits.said(offset, is_settled).map_err(|wrong| format!("group {name}, {partition}: {wrong}"))?;
            }
        }
        Ok(())
    }

    /// Updates, after a step, when each group last had members. While the disk is failing, the departure of the last
    /// member may not have been recorded.
    pub(crate) fn note_members(&mut self) {
        let now = self.now();
        let moment = if self.trouble.is_some() { Moment::until(now) } else { Moment::at(now) };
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
    pub(crate) fn forget_members(&mut self, may_have_lost: bool) {
        let now = self.now();
        for (had_members, last) in &mut self.had_members {
            if *had_members || may_have_lost {
                *last = Moment::until(now);
            }
            *had_members = false;
        }
    }

    /// Runs offset expiry in the broker and in the model. An offset that was committed after the last member left ages
    /// from its commit.
    pub(crate) fn expire_offsets(&mut self) -> Checked {
        let now = self.now();
        for (group, name) in GROUPS.iter().enumerate() {
            let group_now = self.broker().group(name).ok();
            let members = group_now.iter().flat_map(|group| &group.members);
            let in_use: Vec<_> = members.flat_map(|member| &member.assignment).map(topic_of).collect();
            let state = group_now.map_or(GroupState::Empty, |group| group.listing.state);
            for ((_, partition), commits) in self.commits.iter_mut().filter(|((other, _), _)| *other == group) {
                let is_over = match state {
                    GroupState::Empty => commits.made.is_over(self.had_members[group].1, now),
                    // A member may subscribe to the topic without owning any of its partitions.
                    GroupState::Stable | GroupState::Assigning | GroupState::Reconciling
                        if !in_use.contains(&topic_of(partition)) =>
                    {
                        commits.made.is_over(Moment::default(), now).filter(|is_over| !is_over)
                    }
                    _ => Some(false),
                };
                commits.expire(is_over.filter(|is_over| !is_over || self.trouble.is_none()));
            }
        }
        match Background::of(self.broker()).expire_offsets() {
            Err(error) if !self.is_trouble(error.kind()) => Err(format!("offset expiry failed: {error}")),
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
