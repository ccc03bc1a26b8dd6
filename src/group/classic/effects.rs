//! The output of the classic group's state machine.

use crate::group::event::{Answer, CallId, Joined, Refusal};
use crate::group::record::GroupMetadata;

/// The responses, record and notifications that result from one event in a classic group.
#[derive(Debug, Default)]
pub(in crate::group) struct Effects {
    /// Responses that can be sent now. Responses that depend on `record` are produced once the outcome of its append is
    /// known.
    pub(in crate::group) answers: Vec<(CallId, Answer)>,
    /// A record that the caller must append before it passes any other event to this group. The caller must then report
    /// the outcome to [`written`](super::ClassicGroup::written).
    pub(in crate::group) record: Option<GroupMetadata>,
    /// The ids of members that must act: they have yet to rejoin for a rebalance, or they were removed from the group.
    pub(in crate::group) notified: Vec<String>,
}

impl Effects {
    pub(super) fn joined(&mut self, call: CallId, answer: Result<Joined, Refusal>) {
        self.answers.push((call, Answer::Joined(answer)));
    }

    pub(super) fn synced(&mut self, call: CallId, answer: Result<Vec<u8>, Refusal>) {
        self.answers.push((call, Answer::Synced(answer)));
    }
}
