//! Short step sequences that once failed.

use crate::run;
use crate::step::{Sort, Step};

#[test]
fn partitions_added_during_or_after_a_static_leaders_absence_are_read() {
    let sort = Sort { instance: Some(0), ..Sort::default() };
    let (leave, come) = ([Step::Join(0, sort), Step::Settle, Step::Abandon(0)], [Step::Join(0, sort), Step::Settle]);
    let add = [Step::AddPartition(0)];
    run(&[&leave[..], &add, &come].concat()).unwrap();
    run(&[&leave[..], &come, &add, &[Step::Settle]].concat()).unwrap();
}

#[test]
fn topic_deleted_during_assignment_is_read_after_it_is_recreated() {
    let join = [Step::Join(0, Sort::default()), Step::Join(1, Sort::default())];
    let shared_out = [Step::Poll(0), Step::Poll(1), Step::Poll(0)]; // the second member has not received its assignment yet
    let gone = [Step::DeleteTopic(0), Step::Poll(1), Step::CreateTopic(0), Step::Settle];
    run(&[&join[..], &shared_out, &gone].concat()).unwrap();
}

#[test]
fn static_member_that_returns_with_more_topics_reads_them() {
    let one = Sort { instance: Some(0), ..Sort::default() };
    let both = Sort { topics: 2, ..one };
    let follows = [Step::Join(0, Sort::default()), Step::Settle, Step::Join(1, one), Step::Settle];
    run(&[&follows[..], &[Step::Abandon(1), Step::Join(1, both), Step::Settle]].concat()).unwrap();
}

#[test]
fn recreating_a_topic_with_fewer_partitions_fails_no_poll() {
    let sort = Sort { topics: 3, ..Sort::default() };
    let both = [Step::Join(0, sort), Step::Join(1, sort), Step::Settle];
    let grown = [Step::AddPartition(0), Step::Settle];
    run(&[&both[..], &grown, &[Step::DeleteTopic(0), Step::CreateTopic(0), Step::Settle]].concat()).unwrap();
}

#[test]
fn stale_assignment_is_not_applied_after_the_group_has_rebalanced() {
    let sort = Sort { group: 1, is_automatic: true, topics: 2, ..Sort::default() };
    let (one, other) = (Sort { instance: Some(0), ..sort }, Sort { instance: Some(1), ..sort });
    let both = [Step::Join(2, one), Step::Join(0, other), Step::Poll(0), Step::Poll(2), Step::Poll(0)];

    // The first member polls after its poll interval has expired, when another member owns the partitions in its
    // pending response.
    let shared_out = [Step::AddPartition(1), Step::Poll(0), Step::Poll(2), Step::Poll(0)];
    let late = [Step::Pass(31), Step::Poll(0), Step::AddPartition(1), Step::Poll(2), Step::Poll(0)];
    run(&[&both[..], &shared_out, &late].concat()).unwrap();

    // The same, but another consumer has taken over its instance id.
    let replaced = [Step::Join(1, one), Step::Poll(0), Step::Poll(0), Step::Poll(2), Step::Settle];
    run(&[&both[..4], &replaced].concat()).unwrap();
}

#[test]
fn records_fetched_from_a_deleted_partition_are_still_returned() {
    let sort = Sort { is_slow: true, ..Sort::default() };
    let fetched = [Step::AddPartition(0), Step::Join(0, sort), Step::Settle, Step::Send(0, 5), Step::Poll(0)];
    run(&[&fetched[..], &[Step::DeleteTopic(0), Step::CreateTopic(0), Step::Settle]].concat()).unwrap();
}

#[test]
fn partition_error_is_dropped_when_the_partition_is_unassigned() {
    let assigned = [Step::Join(0, Sort { is_slow: true, ..Sort::default() }), Step::Assign(0, 2)];
    let gone = [Step::DeleteTopic(0), Step::Send(1, 2), Step::Poll(0), Step::Assign(0, 1), Step::Poll(0)];
    run(&[&assigned[..], &gone].concat()).unwrap();
}

#[test]
fn member_that_learns_of_its_removal_from_a_commit_keeps_no_state() {
    let manual = Sort { group: 1, strategy: 1, topics: 2, ..Sort::default() };
    let automatic = Sort { is_automatic: true, instance: Some(0), ..manual };
    let replaced = [Step::DeleteTopic(0), Step::CreateTopic(0), Step::Poll(0), Step::Poll(4)];
    let both = [Step::Join(0, manual), Step::Join(4, automatic), Step::Poll(4)];
    let out = [Step::DeleteTopic(1), Step::StopHeartbeats(4), Step::Pass(31), Step::Poll(4)];
    run(&[&both[..], &replaced, &out].concat()).unwrap();
}
