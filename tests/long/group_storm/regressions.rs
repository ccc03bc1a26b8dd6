//! Short storms that went wrong once.

use crate::run;
use crate::step::{Sort, Step};

#[test]
fn partitions_that_are_added_while_a_static_leader_is_away_or_later_are_read() {
    let sort = Sort { instance: Some(0), ..Sort::default() };
    let (leave, come) = ([Step::Join(0, sort), Step::Settle, Step::Abandon(0)], [Step::Join(0, sort), Step::Settle]);
    let add = [Step::AddPartition(0)];
    run(&[&leave[..], &add, &come].concat()).unwrap();
    run(&[&leave[..], &come, &add, &[Step::Settle]].concat()).unwrap();
}

#[test]
fn a_topic_that_was_gone_when_its_partitions_were_taken_over_is_read_when_it_is_back() {
    let join = [Step::Join(0, Sort::default()), Step::Join(1, Sort::default())];
    let shared_out = [Step::Poll(0), Step::Poll(1), Step::Poll(0)]; // the second member does not know yet what it gets
    let gone = [Step::DeleteTopic(0), Step::Poll(1), Step::CreateTopic(0), Step::Settle];
    run(&[&join[..], &shared_out, &gone].concat()).unwrap();
}

#[test]
fn what_a_static_member_subscribes_to_when_it_comes_back_is_read() {
    let one = Sort { instance: Some(0), ..Sort::default() };
    let both = Sort { topics: 2, ..one };
    let follows = [Step::Join(0, Sort::default()), Step::Settle, Step::Join(1, one), Step::Settle];
    run(&[&follows[..], &[Step::Abandon(1), Step::Join(1, both), Step::Settle]].concat()).unwrap();
}

#[test]
fn a_topic_that_is_replaced_by_a_smaller_one_fails_no_poll() {
    let sort = Sort { topics: 3, ..Sort::default() };
    let both = [Step::Join(0, sort), Step::Join(1, sort), Step::Settle];
    let grown = [Step::AddPartition(0), Step::Settle];
    run(&[&both[..], &grown, &[Step::DeleteTopic(0), Step::CreateTopic(0), Step::Settle]].concat()).unwrap();
}

#[test]
fn an_assignment_is_not_taken_over_after_the_group_has_gone_on() {
    let sort = Sort { group: 1, is_automatic: true, topics: 2, ..Sort::default() };
    let (one, other) = (Sort { instance: Some(0), ..sort }, Sort { instance: Some(1), ..sort });
    let both = [Step::Join(2, one), Step::Join(0, other), Step::Poll(0), Step::Poll(2), Step::Poll(0)];

    // The first member polls when its time is over, and another has what the answer says.
    let shared_out = [Step::AddPartition(1), Step::Poll(0), Step::Poll(2), Step::Poll(0)];
    let late = [Step::Pass(31), Step::Poll(0), Step::AddPartition(1), Step::Poll(2), Step::Poll(0)];
    run(&[&both[..], &shared_out, &late].concat()).unwrap();

    // The same when another consumer has its place.
    let replaced = [Step::Join(1, one), Step::Poll(0), Step::Poll(0), Step::Poll(2), Step::Settle];
    run(&[&both[..4], &replaced].concat()).unwrap();
}

#[test]
fn what_was_fetched_from_a_partition_that_is_not_there_any_more_is_returned() {
    let sort = Sort { is_slow: true, ..Sort::default() };
    let fetched = [Step::AddPartition(0), Step::Join(0, sort), Step::Settle, Step::Send(0, 5), Step::Poll(0)];
    run(&[&fetched[..], &[Step::DeleteTopic(0), Step::CreateTopic(0), Step::Settle]].concat()).unwrap();
}

#[test]
fn what_went_wrong_in_a_partition_is_forgotten_with_the_partition() {
    let assigned = [Step::Join(0, Sort { is_slow: true, ..Sort::default() }), Step::Assign(0, 2)];
    let gone = [Step::DeleteTopic(0), Step::Send(1, 2), Step::Poll(0), Step::Assign(0, 1), Step::Poll(0)];
    run(&[&assigned[..], &gone].concat()).unwrap();
}

#[test]
fn who_learns_by_a_commit_that_it_is_out_takes_nothing_along() {
    let manual = Sort { group: 1, strategy: 1, topics: 2, ..Sort::default() };
    let automatic = Sort { is_automatic: true, instance: Some(0), ..manual };
    let replaced = [Step::DeleteTopic(0), Step::CreateTopic(0), Step::Poll(0), Step::Poll(4)];
    let both = [Step::Join(0, manual), Step::Join(4, automatic), Step::Poll(4)];
    let out = [Step::DeleteTopic(1), Step::StopHeartbeats(4), Step::Pass(31), Step::Poll(4)];
    run(&[&both[..], &replaced, &out].concat()).unwrap();
}
