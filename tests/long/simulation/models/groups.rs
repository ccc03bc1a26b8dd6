//! The consumer group on the first topic: who owns a partition, what is committed, and what has been consumed.

use std::collections::{BTreeMap, BTreeSet};

use super::Restart;
use super::register::Register;
use crate::history::Moment;

#[derive(Default)]
pub(crate) struct Group {
    commits: BTreeMap<i32, Register<Option<i64>>>,
    /// The member that was last given each partition, and whether it still has it.
    owners: BTreeMap<i32, (usize, bool)>,
    consumed: BTreeSet<usize>,
}

impl Group {
    pub(crate) fn commits(&mut self, partition: i32) -> &mut Register<Option<i64>> {
        self.commits.entry(partition).or_default()
    }

    /// Checks a committed offset. A crash may have lowered it, but not below `truncated_to`.
    pub(crate) fn check_committed(&mut self, partition: i32, read: Moment, found: Option<i64>, truncated_to: i64) {
        let possible: Vec<_> = self.commits(partition).possible_values(|at| at < read).collect();
        let explains = |commit: &Option<i64>| *commit == found || (Some(truncated_to)..*commit).contains(&found);
        assert!(
            possible.iter().any(explains),
            "D7: partition#{partition} has the commit {found:?}, not one of {possible:?}"
        );
    }

    /// Records an assignment. A member that has been expelled may not know that yet.
    pub(crate) fn assign(&mut self, partition: i32, member: usize, may_expel: bool) {
        if let Some((other, is_owner)) = self.owners.insert(partition, (member, true)).filter(|old| old.0 != member) {
            assert!(!is_owner || may_expel, "member#{member} and member#{other} both own partition {partition}");
            thalweg::scheduler::reach("a partition moves to another consumer");
        }
    }

    pub(crate) fn revoke(&mut self, member: usize, is_revoked: impl Fn(i32) -> bool) {
        for (partition, (owner, is_owner)) in &mut self.owners {
            *is_owner &= *owner != member || !is_revoked(*partition);
        }
    }

    pub(crate) fn consume(&mut self, record: usize) {
        self.consumed.insert(record);
    }

    pub(crate) fn has_consumed(&self, record: usize) -> bool {
        self.consumed.contains(&record)
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.owners.clear();
        self.commits.values_mut().for_each(|commits| commits.restart(restart));
    }
}
