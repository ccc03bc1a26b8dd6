//! Short step sequences that once failed.

use super::run;
use super::step::{ConsumerSpec, StormStep};

#[test]
fn partitions_added_around_static_leader_restart_are_consumed() {
    let spec = ConsumerSpec { instance: Some(0), ..ConsumerSpec::default() };
    let (leave, come) = (
        [StormStep::Join(0, spec), StormStep::Converge, StormStep::CloseWithoutLeaving(0)],
        [StormStep::Join(0, spec), StormStep::Converge],
    );
    let add = [StormStep::AddPartition(0)];
    run(&[&leave[..], &add, &come].concat()).unwrap();
    run(&[&leave[..], &come, &add, &[StormStep::Converge]].concat()).unwrap();
}

#[test]
fn topic_deleted_during_assignment_is_read_after_it_is_recreated() {
    let join = [StormStep::Join(0, ConsumerSpec::default()), StormStep::Join(1, ConsumerSpec::default())];
    let assigned = [StormStep::Poll(0), StormStep::Poll(1), StormStep::Poll(0)]; // the second member has not received its assignment yet
    let gone = [StormStep::DeleteTopic(0), StormStep::Poll(1), StormStep::CreateTopic(0), StormStep::Converge];
    run(&[&join[..], &assigned, &gone].concat()).unwrap();
}

#[test]
fn static_member_that_returns_with_more_topics_reads_them() {
    let one = ConsumerSpec { instance: Some(0), ..ConsumerSpec::default() };
    let both = ConsumerSpec { topics: 2, ..one };
    let follows = [
        StormStep::Join(0, ConsumerSpec::default()),
        StormStep::Converge,
        StormStep::Join(1, one),
        StormStep::Converge,
    ];
    run(&[&follows[..], &[StormStep::CloseWithoutLeaving(1), StormStep::Join(1, both), StormStep::Converge]].concat())
        .unwrap();
}

#[test]
fn recreating_a_topic_with_fewer_partitions_fails_no_poll() {
    let spec = ConsumerSpec { topics: 3, ..ConsumerSpec::default() };
    let both = [StormStep::Join(0, spec), StormStep::Join(1, spec), StormStep::Converge];
    let grown = [StormStep::AddPartition(0), StormStep::Converge];
    run(&[&both[..], &grown, &[StormStep::DeleteTopic(0), StormStep::CreateTopic(0), StormStep::Converge]].concat())
        .unwrap();
}

#[test]
fn pause_of_a_recreated_topic_may_be_refused() {
    let joined = [StormStep::Join(0, ConsumerSpec::default()), StormStep::Converge];
    let recreated = [StormStep::DeleteTopic(0), StormStep::CreateTopic(0), StormStep::Pause(0), StormStep::Converge];
    run(&[&joined[..], &recreated].concat()).unwrap();
}

#[test]
fn stale_assignment_is_not_applied_after_the_group_has_rebalanced() {
    let spec = ConsumerSpec { group: 1, auto_commits: true, topics: 2, ..ConsumerSpec::default() };
    let (one, other) = (ConsumerSpec { instance: Some(0), ..spec }, ConsumerSpec { instance: Some(1), ..spec });
    let both = [
        StormStep::Join(2, one),
        StormStep::Join(0, other),
        StormStep::Poll(0),
        StormStep::Poll(2),
        StormStep::Poll(0),
    ];

    // The first member polls after its poll interval has expired, when another member owns the partitions in its
    // pending response.
    let assigned = [StormStep::AddPartition(1), StormStep::Poll(0), StormStep::Poll(2), StormStep::Poll(0)];
    let late = [
        StormStep::AdvanceTime(31),
        StormStep::Poll(0),
        StormStep::AddPartition(1),
        StormStep::Poll(2),
        StormStep::Poll(0),
    ];
    run(&[&both[..], &assigned, &late].concat()).unwrap();

    // The same, but another consumer has taken over its instance id.
    let replaced =
        [StormStep::Join(1, one), StormStep::Poll(0), StormStep::Poll(0), StormStep::Poll(2), StormStep::Converge];
    run(&[&both[..4], &replaced].concat()).unwrap();
}

#[test]
fn records_fetched_from_a_deleted_partition_are_still_returned() {
    let spec = ConsumerSpec { is_slow: true, ..ConsumerSpec::default() };
    let fetched = [
        StormStep::AddPartition(0),
        StormStep::Join(0, spec),
        StormStep::Converge,
        StormStep::Send(0, 5),
        StormStep::Poll(0),
    ];
    run(&[&fetched[..], &[StormStep::DeleteTopic(0), StormStep::CreateTopic(0), StormStep::Converge]].concat())
        .unwrap();
}

#[test]
fn partition_error_is_dropped_when_the_partition_is_unassigned() {
    let assigned =
        [StormStep::Join(0, ConsumerSpec { is_slow: true, ..ConsumerSpec::default() }), StormStep::Assign(0, 2)];
    let gone = [
        StormStep::DeleteTopic(0),
        StormStep::Send(1, 2),
        StormStep::Poll(0),
        StormStep::Assign(0, 1),
        StormStep::Poll(0),
    ];
    run(&[&assigned[..], &gone].concat()).unwrap();
}

#[test]
fn evicted_member_discards_its_group_state_when_commit_fails() {
    let manual = ConsumerSpec { group: 1, strategy: 1, topics: 2, ..ConsumerSpec::default() };
    let automatic = ConsumerSpec { auto_commits: true, instance: Some(0), ..manual };
    let replaced = [StormStep::DeleteTopic(0), StormStep::CreateTopic(0), StormStep::Poll(0), StormStep::Poll(4)];
    let both = [StormStep::Join(0, manual), StormStep::Join(4, automatic), StormStep::Poll(4)];
    let out = [StormStep::DeleteTopic(1), StormStep::StopHeartbeats(4), StormStep::AdvanceTime(31), StormStep::Poll(4)];
    run(&[&both[..], &replaced, &out].concat()).unwrap();
}

#[test]
fn commit_that_names_a_deleted_topic_may_commit_the_other() {
    let assigned = [StormStep::Join(0, ConsumerSpec::default()), StormStep::Assign(0, 2), StormStep::Poll(0)];
    run(&[&assigned[..], &[StormStep::DeleteTopic(0), StormStep::Converge]].concat()).unwrap();
}

#[test]
fn offset_of_an_assigned_partition_outlasts_its_retention() {
    let assigned = [StormStep::Join(0, ConsumerSpec::default()), StormStep::Converge, StormStep::Assign(0, 2)];
    let expiry = [StormStep::AdvanceTime(31), StormStep::AdvanceTime(31), StormStep::Expire];
    run(&[&assigned[..], &expiry, &[StormStep::Close(0)], &expiry].concat()).unwrap();
}

#[test]
fn resumed_partition_delivers_the_records_that_arrived_during_its_pause() {
    let joined = [StormStep::Join(0, ConsumerSpec::default()), StormStep::Converge];
    run(&[&joined[..], &[StormStep::Pause(0), StormStep::Send(0, 5), StormStep::Converge]].concat()).unwrap();
}
