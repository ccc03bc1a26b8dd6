//! One group: who is in it, what it has committed, and when that is over.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::classic::{ClassicConfig, ClassicGroup, ClassicState};
use super::coordinator::share::ShareGroup;
use super::event::{MemberIdentity, Now, Refusal};
use super::member::PROTOCOL_TYPE;
use super::modern::{ConsumerGroupState, ModernConfig, ModernGroup, TopicsImage};
use super::protocol::Subscription;
use super::record::{CommittedOffset, CoordinatorRecord, TopicIdPartition};
use crate::client::OffsetAndMetadata;
use crate::sync::Arc;
use crate::types::{Offset, Timestamp, TopicPartition};

/// What is known of a group. One of which nothing is known is not kept.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) kind: Kind,
    pub(super) offsets: HashMap<TopicPartition, CommittedOffset>,
    /// Since which version of the broker's topics it has subscribed to a topic or a pattern. Not recorded.
    pub(super) subscribed: HashMap<Arc<str>, u64>,
    /// Number of offsets that were deleted before they were read, since the open, where there are any.
    pub(super) deleted_unread: HashMap<TopicPartition, u64>,
    /// As the machine's list of deadlines has it.
    pub(super) deadline: Option<Instant>,
}

/// How the members of a group come to their partitions. A group changes its kind only while it has none.
#[derive(Debug, Default)]
pub(super) enum Kind {
    /// It has no members, only the offsets of consumers that assign themselves partitions.
    #[default]
    Simple,
    /// One of the members shares out.
    Classic(Box<ClassicGroup>),
    /// The coordinator does (KIP-848).
    Modern(Box<ModernGroup>),
    /// Its members share records, not partitions (KIP-932).
    Share(Box<ShareGroup>),
}

impl Group {
    /// The group as one of classic members, if it is or can become one.
    pub(super) fn as_classic(&mut self, config: &Arc<ClassicConfig>) -> Option<&mut ClassicGroup> {
        if let Kind::Simple = self.kind {
            self.kind = Kind::Classic(Box::new(ClassicGroup::new(config)));
        }
        match &mut self.kind {
            Kind::Classic(group) => Some(group),
            _ => None,
        }
    }

    /// The group as one whose coordinator shares out, if it is or can become one.
    pub(super) fn as_modern(&mut self, name: &str, config: &Arc<ModernConfig>) -> Option<&mut ModernGroup> {
        let is_free = match &self.kind {
            Kind::Simple => true,
            Kind::Classic(group) => group.is_unused(),
            Kind::Modern(_) | Kind::Share(_) => false,
        };
        if is_free {
            self.kind = Kind::Modern(Box::new(ModernGroup::new(name, Arc::clone(config))));
        }
        match &mut self.kind {
            Kind::Modern(group) => Some(group),
            _ => None,
        }
    }

    /// When there is something to do by the clock.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match &self.kind {
            Kind::Simple | Kind::Share(_) => None,
            Kind::Classic(group) => group.next_deadline(),
            Kind::Modern(group) => group.next_deadline(),
        }
    }

    /// Whether somebody may commit these offsets. `member` is `None` for a consumer with assigned partitions.
    pub(super) fn check_commit(
        &mut self,
        member: Option<&MemberIdentity>,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        topics: &dyn TopicsImage,
        now: Now,
    ) -> Result<(), Refusal> {
        match &mut self.kind {
            Kind::Simple if member.is_some() => Err(Refusal::GroupIdNotFound),
            Kind::Simple => Ok(()),
            Kind::Share(_) => Err(Refusal::InconsistentGroupProtocol),
            Kind::Classic(group) => group.commit(member, now),
            Kind::Modern(group) => {
                let grant = group.check_commit(member, false)?;
                offsets.iter().try_for_each(|(partition, _)| {
                    let topic = topics.find(partition.topic());
                    let id = |topic_id| TopicIdPartition { topic_id, partition: partition.partition() };
                    grant.check(topic.map(|topic| id(topic.id)))
                })
            }
        }
    }

    /// Takes note of a commit; `None` forgets the one before. Returns whether there was one.
    pub(super) fn apply_commit(&mut self, partition: TopicPartition, committed: Option<CommittedOffset>) -> bool {
        match committed {
            Some(committed) => {
                self.take_from_share();
                self.offsets.insert(partition, committed)
            }
            None => {
                self.deleted_unread.remove(&partition);
                self.offsets.remove(&partition)
            }
        }
        .is_some()
    }

    /// Takes note of records that are gone, and were not read as far as the group's consumers know. Returns how many of them it has
    /// not committed either.
    pub(super) fn note_deleted(&mut self, partition: &TopicPartition, deleted: &[Range<Offset>]) -> u64 {
        let committed = self.offsets.get(partition).map_or(0, |committed| committed.offset);
        let unread = deleted.iter().map(|deleted| len(deleted, committed)).sum();
        if unread > 0 {
            *self.deleted_unread.entry(partition.clone()).or_default() += unread;
        }
        unread
    }

    /// What was committed for a partition.
    pub(super) fn committed(&self, partition: &TopicPartition) -> Option<OffsetAndMetadata> {
        let committed = self.offsets.get(partition)?;
        let offset = OffsetAndMetadata::new(committed.offset).with_metadata(committed.metadata.as_str());
        let offset = offset.with_leader_epoch(committed.leader_epoch.unwrap_or(-1));
        Some(match committed.topic_id {
            Some(id) => offset.found_in(partition, Uuid::from_bytes(id)),
            None => offset, // of a version that did not write it
        })
    }

    /// Whether there is nothing to keep.
    pub(super) fn is_unknown(&self) -> bool {
        let is_unused = match &self.kind {
            Kind::Simple => true,
            Kind::Classic(group) => group.is_unused(),
            Kind::Modern(group) => group.is_unknown(),
            Kind::Share(group) => group.is_unknown(),
        };
        is_unused && self.offsets.is_empty()
    }

    /// Whether nobody is a member or about to become one.
    pub(super) fn is_empty(&self) -> bool {
        match &self.kind {
            Kind::Simple | Kind::Share(_) => true,
            Kind::Classic(group) => group.state() == ClassicState::Empty,
            Kind::Modern(group) => group.state() == ConsumerGroupState::Empty,
        }
    }

    /// The records that forget what is over at `now`, in a fixed order, and with the last offset the group.
    ///
    /// Rule: Kafka's `OffsetExpirationConditionImpl`. The time counts from when the group became empty, whichever kind it
    /// is: Kafka has the groups of KIP-848 count from the commit, and one that idled for longer loses its place when its last
    /// member leaves. An offset that was committed after that counts from then on: Kafka forgets it with the others.
    pub(super) fn over(&self, name: &str, now: Timestamp, retention: Duration) -> Vec<CoordinatorRecord> {
        if let Kind::Share(_) = self.kind {
            return Vec::new(); // its backlog is work that is still to be done
        }
        let Some(in_use) = self.topics_in_use() else { return Vec::new() };
        let empty_since = match &self.kind {
            Kind::Classic(group) if self.is_empty() => group.since(),
            Kind::Modern(group) if self.is_empty() => group.since(),
            _ => None,
        };
        let is_over = |committed: &CommittedOffset| match committed.expire_timestamp {
            Some(expire_timestamp) => expire_timestamp <= now,
            None => is_past(empty_since.max(Some(committed.commit_timestamp)).unwrap_or(now), retention, now),
        };
        let over = self
            .offsets
            .iter()
            .filter(|(partition, committed)| !in_use.contains(partition.topic()) && is_over(committed));
        let mut over: Vec<_> = over.map(|(partition, _)| partition).collect();
        over.sort_unstable();
        let is_last = over.len() == self.offsets.len() && self.is_empty();
        let records = over.into_iter().map(|partition| offset_record(name, partition, None));
        let members = if is_last { self.membership_tombstones(name) } else { Vec::new() };
        records.chain(members).collect()
    }

    /// The topics whose offsets stay, however old they are; `None` if all do: the group is between two generations, or
    /// nobody knows what its members read.
    pub(super) fn topics_in_use(&self) -> Option<HashSet<String>> {
        let group = match &self.kind {
            Kind::Simple | Kind::Share(_) => return Some(HashSet::new()),
            Kind::Classic(group) => group,
            Kind::Modern(group) => return Some(group.topics().into_iter().map(str::to_owned).collect()),
        };
        match group.state() {
            ClassicState::Empty => Some(HashSet::new()),
            ClassicState::Stable if group.protocol_type() == PROTOCOL_TYPE => {
                let mut topics = HashSet::new();
                for subscription in group.subscriptions() {
                    topics
                        .extend(Subscription::decode(subscription).ok()?.topics.iter().map(|topic| topic.to_string()));
                }
                Some(topics)
            }
            _ => None,
        }
    }

    /// The records that forget who was in the group, if that is recorded.
    pub(super) fn membership_tombstones(&self, name: &str) -> Vec<CoordinatorRecord> {
        match &self.kind {
            Kind::Classic(group) if !group.is_unused() => {
                vec![CoordinatorRecord::GroupMetadata { group: name.to_owned(), metadata: None }]
            }
            Kind::Modern(group) => group.tombstones(),
            Kind::Share(group) => group.tombstones(name),
            _ => Vec::new(),
        }
    }
}

/// Number of offsets in a range that are not below `from`.
pub(super) fn len(offsets: &Range<Offset>, from: Offset) -> u64 {
    u64::try_from(offsets.end - offsets.start.max(from)).unwrap_or(0)
}

/// Whether `time` after `begin` is over at `now`.
fn is_past(begin: Timestamp, time: Duration, now: Timestamp) -> bool {
    begin.saturating_add(i64::try_from(time.as_millis()).unwrap_or(i64::MAX)) <= now
}

/// The record of a committed offset, or of its being forgotten.
pub(super) fn offset_record(
    group: &str,
    partition: &TopicPartition,
    committed: Option<CommittedOffset>,
) -> CoordinatorRecord {
    CoordinatorRecord::OffsetCommit {
        group: group.to_owned(),
        topic: partition.topic().to_owned(),
        partition: partition.partition(),
        committed,
    }
}
