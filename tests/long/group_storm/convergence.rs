//! The check that all groups converge once the faults stop.

use thalweg::GroupState;

use super::member::StormConsumer;
use super::model::{GROUPS, name, topic_of};
use super::step::StopKind;
use super::world::{CheckResult, MEMBERS, Storm};

/// The seconds within which the groups must converge: one session timeout, one rebalance that waits for an absent
/// member, and a margin for the polls in between.
const CONVERGENCE_SECONDS: usize = 60;

impl Storm {
    /// Clears all faults, then polls all consumers and advances time until the groups have converged.
    pub(crate) fn converge(&mut self) -> CheckResult {
        self.free_disk_space();
        if self.disk_fault.is_some() {
            self.restart(StopKind::Close);
        }
        (0..MEMBERS).for_each(|slot| self.resume(slot));
        let mut missing = Ok(());
        for _ in 0..CONVERGENCE_SECONDS {
            for _ in 0..3 {
                (0..MEMBERS).try_for_each(|slot| self.poll(slot))?;
                self.check_committed(false)?;
            }
            missing = self.check_converged();
            if missing.is_ok() {
                missing = self.commit_all()?;
            }
            if missing.is_ok() {
                return Ok(());
            }
            self.advance_time(1);
        }
        missing.map_err(|missing| format!("no convergence after {CONVERGENCE_SECONDS} seconds: {missing}"))
    }

    /// Commits with every consumer. The outer error is a violation. The inner error is a member's failed commit, which
    /// is a violation only if it persists.
    fn commit_all(&mut self) -> Result<CheckResult, String> {
        let mut all = Ok(());
        for slot in 0..MEMBERS {
            let must_succeed = self.members[slot].as_ref().is_some_and(|member| !member.is_manually_assigned);
            self.commit(slot, true, |consumer, _| {
                let committed = consumer.commit_sync();
                if must_succeed {
                    all = all.clone().and(committed.clone().map_err(|error| format!("a commit failed: {error}")));
                }
                committed
            })?;
        }
        Ok(all)
    }

    /// Checks that each subscribed partition has exactly one owner, which has read it to the end.
    fn check_converged(&self) -> CheckResult {
        for member in self.members.iter().flatten() {
            if member.is_manually_assigned {
                self.check_manual_consumer(member)?;
                continue;
            }
            let group = self.broker().group(GROUPS[member.group]).map_err(|error| error.to_string())?;
            if group.listing.state != GroupState::Stable || !member.is_in_group(self.broker()) {
                return Err(format!("consumer {} is not in a stable group: {group:?}", member.number));
            }
            for topic in &member.topics {
                for (number, end) in self.topics[*topic].ends.iter().enumerate() {
                    let partition = name(*topic, number);
                    let peers = self
                        .members
                        .iter()
                        .flatten()
                        .filter(|peer| peer.group == member.group && !peer.is_manually_assigned);
                    let owners: Vec<_> = peers.filter(|peer| peer.consumer.assignment().contains(&partition)).collect();
                    let is_read = |owner: &StormConsumer| owner.positions.get(&partition) == Some(end);
                    if owners.len() != 1 || !is_read(owners[0]) {
                        let owners: Vec<_> = owners.iter().map(|owner| (owner.number, &owner.positions)).collect();
                        return Err(format!(
                            "{partition} must have one owner at offset {end}, but has {owners:?} in {group:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that a consumer with manual assignment has read all its existing partitions to the end.
    fn check_manual_consumer(&self, member: &StormConsumer) -> CheckResult {
        for partition in member.consumer.assignment() {
            let end = self.topics[topic_of(&partition)].ends.get(partition.partition() as usize);
            let position = member.positions.get(&partition);
            if end.is_some() && position != end {
                return Err(format!(
                    "{partition} ends at {end:?}, but was read only up to {position:?} by consumer {}",
                    member.number
                ));
            }
        }
        Ok(())
    }
}
