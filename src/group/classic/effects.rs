//! The output of the classic group's state machine.

use crate::group::event::{GroupError, GroupResponse, JoinGroupResponse, RequestId};
use crate::group::record::GroupMetadata;

/// The responses, record and notifications that result from one event in a classic group.
#[derive(Debug, Default)]
pub(in crate::group) struct GroupEffects {
    /// The join and sync responses that can be sent now. Responses that depend on the write of the `record` field are
    /// not included. The group produces those once it learns the outcome of that write.
    pub(in crate::group) responses: Vec<(RequestId, GroupResponse)>,
    /// A record that the caller must append before it passes any other event to this group. The caller must then report
    /// the outcome to [`on_record_written`](super::ClassicGroup::on_record_written).
    pub(in crate::group) record: Option<GroupMetadata>,
    /// The ids of members that must act: they have yet to rejoin for a rebalance, or they were removed from the group.
    pub(in crate::group) notified: Vec<String>,
}

impl GroupEffects {
    pub(super) fn respond_to_join(&mut self, request_id: RequestId, response: Result<JoinGroupResponse, GroupError>) {
        self.responses.push((request_id, GroupResponse::Join(response)));
    }

    pub(super) fn respond_to_sync(&mut self, request_id: RequestId, response: Result<Vec<u8>, GroupError>) {
        self.responses.push((request_id, GroupResponse::Sync(response)));
    }
}
