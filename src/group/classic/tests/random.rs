//! Property tests for groups that are too large to search exhaustively, and for requests that no real client would
//! send.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::client::ClientKind::{Dynamic, Static, TwoStepJoin};
use super::test_group::*;
use super::world::GroupModel;
use crate::group::GroupState::{CompletingRebalance, Stable};
use crate::group::classic::ClassicConfig;
use crate::group::event::{JoinGroup, LeavingMember, MemberIdentity, SyncGroup};
use crate::search_size::search_size;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(40, 200)))]

    /// [`GroupModel`] checks the invariants after every step.
    #[test]
    fn large_group_becomes_stable_after_random_events(steps in prop::collection::vec((any::<prop::sample::Index>(), 0..8), 0..150)) {
        let mut world = GroupModel::new(&[Dynamic, Dynamic, Dynamic, TwoStepJoin, TwoStepJoin, Static, Static], 1000, None);
        for (choice, luck) in steps {
            let action = *choice.get(&world.actions());
            world.step(action, luck == 0).map_err(TestCaseError::fail)?;
        }
        let mut steps = 0;
        while !world.has_converged(u8::MAX) {
            world.step(world.progress_action(u8::MAX), false).map_err(TestCaseError::fail)?;
            steps += 1;
            prop_assert!(steps < 1000, "the group never converges: {world:#?}");
        }
    }

    #[test]
    fn arbitrary_requests_all_get_a_response_eventually(events in prop::collection::vec(event(), 0..100)) {
        let mut group = TestGroup::with_config(ClassicConfig { size_max: 4, ..(*TestGroup::new().config).clone() });
        let mut calls = Vec::new();
        for event in events {
            match event {
                RandomEvent::Join(request) => calls.push(group.join(JoinGroup { new_member_id: fresh_id(&group), ..request })),
                RandomEvent::Sync(request) => calls.push(group.sync(request)),
                RandomEvent::Heartbeat(member) => _ = group.group.heartbeat(&member, group.now),
                RandomEvent::Commit(member) => _ = group.group.validate_offset_commit(member.as_ref(), group.now),
                RandomEvent::Leave(leaving) => _ = group.leave(&leaving),
                RandomEvent::AdvanceTime(seconds) => group.advance_time(seconds * SECOND),
                RandomEvent::Fail(is_failing) => group.is_failing = is_failing,
            }
            check(&group)?;
        }
        let effects = group.group.close();
        group.apply_effects(effects);
        prop_assert!(calls.iter().all(|call| group.responses.contains_key(call)));
    }
}

fn fresh_id(group: &TestGroup) -> String {
    let is_known = |id: &String| group.group.members.get(id).is_some() || group.group.pending_members.contains_key(id);
    (0..).map(|number| format!("m{number}")).find(|id| !is_known(id)).unwrap()
}

/// Checks the group's running counts and its timer bound, and that all members support the chosen assignor.
fn check(group: &TestGroup) -> Result<(), TestCaseError> {
    let members: Vec<_> = group.group.members.iter().collect();
    let joining = members.iter().filter(|member| member.awaiting_join.is_some()).count();
    prop_assert_eq!(group.group.members.awaiting_join_count(), joining);
    let mut offers: BTreeMap<&str, usize> = BTreeMap::new();
    for protocol in members.iter().flat_map(|member| &member.protocols) {
        *offers.entry(&protocol.name).or_default() += 1;
    }
    for name in ASSIGNOR_NAMES {
        let is_common = offers.get(name).copied().unwrap_or(0) == members.len();
        prop_assert_eq!(group.group.members.all_members_support_any(&protocols(&[name])), is_common);
    }
    if let CompletingRebalance | Stable = group.state() {
        prop_assert!(members.iter().all(|member| !member.metadata(group.group.protocol.as_deref()).is_empty()));
        prop_assert!(group.group.leader.as_ref().is_some_and(|leader| group.group.members.get(leader).is_some()));
    }
    let (first, next) = (group.group.earliest_timer_deadline(), group.group.next_deadline());
    prop_assert!(first.is_none_or(|first| next.is_some_and(|next| next <= first)));
    Ok(())
}

#[derive(Clone, Debug)]
enum RandomEvent {
    Join(JoinGroup),
    Sync(SyncGroup),
    Heartbeat(MemberIdentity),
    Commit(Option<MemberIdentity>),
    Leave(Vec<LeavingMember>),
    AdvanceTime(u32),
    Fail(bool),
}

const ASSIGNOR_NAMES: [&str; 3] = ["range", "sticky", "mine"];

fn event() -> impl Strategy<Value = RandomEvent> {
    let id = || (0..8).prop_map(|number| format!("m{number}"));
    let instance_id = || prop::option::weighted(0.3, (0..2).prop_map(|number| format!("i{number}")));
    let identity = move || {
        let identity = |(member_id, instance_id, generation)| MemberIdentity { member_id, instance_id, generation };
        (id(), instance_id(), -1..8).prop_map(identity)
    };
    let names = prop::sample::subsequence(ASSIGNOR_NAMES.to_vec(), 0..4).prop_shuffle();
    let joiner = (prop::option::of(id()), instance_id(), any::<bool>(), names, 1u32..400, 0u32..400);
    let join = joiner.prop_map(|(member_id, instance_id, requires_known_member_id, names, session, rebalance)| {
        RandomEvent::Join(JoinGroup {
            member_id,
            instance_id,
            requires_known_member_id,
            protocols: protocols(&names),
            session_timeout: session * SECOND,
            rebalance_timeout: rebalance * SECOND,
            ..new_member("")
        })
    });
    let leaving = (prop::option::of(id()), instance_id());
    let leaving = leaving.prop_map(|(member_id, instance_id)| LeavingMember { member_id, instance_id });
    prop_oneof![
        6 => join,
        4 => identity().prop_map(|member| RandomEvent::Sync(sync_request(&member))),
        2 => identity().prop_map(RandomEvent::Heartbeat),
        1 => prop::option::of(identity()).prop_map(RandomEvent::Commit),
        1 => prop::collection::vec(leaving, 0..3).prop_map(RandomEvent::Leave),
        2 => (0u32..200).prop_map(RandomEvent::AdvanceTime),
        1 => any::<bool>().prop_map(RandomEvent::Fail),
    ]
}
