//! What each call of a consumer fails with.
//!
//! | call | error | test |
//! |---|---|---|
//! | consumer | InvalidConfig, IllegalArgument, InvalidGroupId | consumer::errors::a_consumer_has_settings_that_fit_together |
//! | poll | IllegalState | consumer::poll::the_ways_to_get_partitions_exclude_each_other |
//! | poll | InvalidTopic | consumer::errors::a_topic_that_can_never_be_is_told_and_the_others_are_read |
//! | poll | NoOffsetForPartition | consumer::errors::without_an_offset_and_a_policy_a_poll_says_which_partitions_have_none |
//! | poll | OffsetOutOfRange | consumer::poll::a_position_outside_the_log_is_reset_or_an_error |
//! | poll | LogTruncation | consumer::seek::without_a_policy_the_application_is_told_what_is_gone |
//! | poll | CorruptRecord | consumer::poll::damage_comes_after_the_records_before_it_and_again_until_it_is_passed |
//! | poll | UnknownTopicOrPartition | consumer::errors::an_assigned_partition_that_was_deleted_is_told_at_each_call_that_needs_it |
//! | poll | RecordDeserialization | typed::consumer::a_record_that_cannot_be_read_comes_after_those_before_it_and_again_until_it_is_passed |
//! | poll | GroupMaxSizeReached | groups::membership::a_group_has_as_many_members_as_it_may |
//! | poll | InconsistentGroupProtocol | consumer::errors::members_have_an_assignor_in_common, groups::consumer_protocol::the_protocols_do_not_mix_and_an_empty_group_changes_its_own |
//! | poll | InvalidSessionTimeout | consumer::errors::a_session_lasts_as_long_as_the_broker_allows |
//! | poll | UnsupportedAssignor | consumer::errors::an_assignor_of_the_coordinator_is_one_that_it_has |
//! | poll | FencedInstanceId | groups::rebalance::the_older_of_two_with_one_instance_id_is_out_for_good |
//! | poll | UnreleasedInstanceId | groups::membership::a_static_member_that_comes_back_in_time_finds_its_partitions |
//! | poll | CallbackFailed | groups::rebalance::a_listener_that_fails_or_panics_is_told_of_once_and_the_assignment_stands, groups::consumer_protocol::a_listener_that_fails_is_told_again_and_can_commit_what_it_gives, consumer::callbacks::an_assignor_that_makes_no_sense_is_told_of |
//! | poll | Wakeup | consumer::wakeup::a_poll_that_waits_is_ended_once |
//! | poll | Closed | consumer::poll::closing_the_broker_ends_a_poll |
//! | subscribe | IllegalState, IllegalArgument | consumer::poll::the_ways_to_get_partitions_exclude_each_other |
//! | subscribe | InvalidGroupId | groups::commits::bad_commits_are_refused_and_change_nothing |
//! | subscribe | InvalidTopic | consumer::errors::a_topic_that_can_never_be_is_told_and_the_others_are_read |
//! | subscribe_pattern | IllegalArgument | consumer::errors::a_pattern_means_something |
//! | subscribe_group_pattern | IllegalState, IllegalArgument | groups::consumer_protocol::the_group_compares_patterns_if_it_is_asked_to |
//! | enforce_rebalance | IllegalState | groups::rebalance::a_rebalance_can_be_enforced_by_a_member_of_a_classic_group |
//! | group_metadata | InvalidGroupId | groups::rebalance::a_member_can_show_who_it_is |
//! | assign | IllegalState, UnknownTopicOrPartition | consumer::poll::the_ways_to_get_partitions_exclude_each_other |
//! | unsubscribe, close | CallbackFailed | consumer::errors::a_listener_that_fails_at_the_end_is_told_of_and_the_group_is_left |
//! | close | CommitFailed | consumer::errors::close_returns_what_failed_first |
//! | commit_sync | CommitFailed | groups::membership::a_member_that_does_not_poll_leaves_though_its_heartbeats_run |
//! | commit_sync | RebalanceInProgress | consumer::errors::who_waits_for_a_rebalance_commits_after_it |
//! | commit_sync | FencedInstanceId | groups::rebalance::the_older_of_two_with_one_instance_id_is_out_for_good |
//! | commit_sync | InvalidGroupId | groups::commits::bad_commits_are_refused_and_change_nothing |
//! | commit_sync | UnknownTopicOrPartition | consumer::errors::an_assigned_partition_that_was_deleted_is_told_at_each_call_that_needs_it |
//! | commit_sync | Wakeup | consumer::wakeup::a_commit_is_made_though_nobody_waits_for_it |
//! | commit_sync, commit_async, seek, seek_to_beginning, pause, position | InconsistentTopicId | consumer::recreated_topic::a_consumer_does_nothing_in_the_old_topic_and_goes_on_after_a_poll |
//! | commit_sync, commit_async | Closed | consumer::errors::a_closed_broker_takes_no_commit |
//! | subscribe | Closed | admin::after_shutdown::each_call_says_closed_or_goes_on |
//! | close | Closed | admin::after_shutdown::a_consumer_that_closes_too_late_is_told_what_is_missing |
//! | commit_sync_offsets | IllegalArgument, OffsetMetadataTooLarge, UnknownTopicOrPartition | consumer::errors::offsets_are_committed_for_partitions_that_are_there_and_with_short_metadata |
//! | commit_async | InvalidGroupId, CommitFailed, FencedInstanceId, RetriableCommitFailed, IllegalArgument, OffsetMetadataTooLarge | consumer::errors::what_a_commit_without_a_wait_is_refused_with_comes_by_its_callback |
//! | committed | InvalidGroupId, Wakeup | consumer::errors::committed_offsets_are_those_of_a_group_and_can_be_waited_for_in_vain |
//! | seek | IllegalState, IllegalArgument | consumer::poll::seek_moves_the_position_and_drops_what_was_buffered |
//! | seek_to_beginning, seek_to_end | IllegalState | consumer::seek::none_is_moved_if_one_is_not_assigned |
//! | pause, resume | IllegalState | consumer::pause::nothing_changes_if_one_is_not_assigned |
//! | current_lag | IllegalState | consumer::lookups::the_lag_is_known_once_the_position_is |
//! | position | IllegalState | consumer::seek::a_position_behind_records_that_a_crash_took_goes_back_to_the_first_of_them |
//! | position | NoOffsetForPartition | consumer::poll::the_reset_policy_decides_where_to_begin |
//! | position | LogTruncation | consumer::seek::without_a_policy_the_application_is_told_what_is_gone |
//! | position, offsets_for_times, beginning_offsets, end_offsets, partitions_for, list_topics | Wakeup | consumer::wakeup::it_ends_lookups_and_not_what_needs_none |
//! | offsets_for_times | IllegalArgument | consumer::lookups::a_negative_time_and_a_partition_that_is_not_there_are_refused |
//! | offsets_for_times, beginning_offsets, end_offsets | UnknownTopicOrPartition | consumer::lookups::a_negative_time_and_a_partition_that_is_not_there_are_refused |
//! | offsets_for_times | CorruptRecord | consumer::errors::a_time_that_lies_in_a_damaged_batch_is_not_found |
//! | offsets_for_times, beginning_offsets, partitions_for, list_topics | Closed | consumer::lookups::a_closed_broker_answers_nothing |
//!
//! What Kafka has beside that needs another machine or another thread's leave: `Authentication`, `Authorization`, `Timeout`,
//! `UnsupportedVersion` and `Interrupt`. A negative time limit, which is an `IllegalArgument` there, is no `Duration`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::{
    AssignmentStrategy, AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, Error, ErrorKind,
    GroupProtocol, ListenerResult, OffsetAndMetadata, ProducerRecord, Rebalance, RebalanceListener, Result,
    TopicPartition,
};

use crate::groups::rebalance::{SECOND, config, settle};
use crate::support::{Simulated, Store, fast, poll_values, producer, send_each, tp};

const PROTOCOLS: [GroupProtocol; 2] = [GroupProtocol::Classic, GroupProtocol::Consumer];

/// The name of what a call failed with.
#[track_caller]
fn kind<T: std::fmt::Debug>(outcome: Result<T>) -> String {
    name(&outcome.unwrap_err())
}

fn name(error: &Error) -> String {
    let kind = format!("{:?}", error.kind());
    kind.split(|c: char| !c.is_alphanumeric()).next().unwrap().to_owned()
}

fn member(broker: &Broker, config: &ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.clone()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

#[test]
fn a_consumer_has_settings_that_fit_together() {
    let store = Store::new();
    let broker = store.open();
    let of = |config: ConsumerConfig| kind(broker.consumer(config));
    assert_eq!(of(ConsumerConfig::new().enable_auto_commit(true)), "InvalidConfig");
    assert_eq!(of(config().session_timeout(SECOND).heartbeat_interval(SECOND)), "IllegalArgument");
    assert_eq!(of(config().group_id("")), "InvalidGroupId");
}

#[test]
fn a_topic_that_can_never_be_is_told_and_the_others_are_read() {
    for protocol in PROTOCOLS {
        let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
        send_each(broker, ["x"]);
        let mut consumer = broker.consumer(config().group_protocol(protocol)).unwrap();
        consumer.subscribe(&["t", "no topic"]).unwrap();
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { topic, .. } if topic == "no topic"), "{error}");
        assert_eq!(poll_values(&mut consumer, 1).len(), 1);
        assert_eq!(kind(consumer.subscribe(&["no topic", "a/b"])), "InvalidTopic");
        assert_eq!(consumer.assignment(), [tp(0)], "the subscription is what it was");
    }
}

#[test]
fn without_an_offset_and_a_policy_a_poll_says_which_partitions_have_none() {
    let store = Store::new();
    let broker = store.open_with_topic(3, fast());
    let mut consumer = member(&broker, &config().auto_offset_reset(AutoOffsetReset::None));
    consumer.poll(Duration::ZERO).unwrap_err();
    consumer.seek(&tp(1), 0).unwrap();
    for _ in 0..2 {
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::NoOffsetForPartition { partitions: vec![tp(0), tp(2)] });
    }
}

#[test]
fn an_assigned_partition_that_was_deleted_is_told_at_each_call_that_needs_it() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, ["x"]);
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(poll_values(&mut consumer, 1).len(), 1);
    broker.delete_topic("t").unwrap();
    assert_eq!(kind(consumer.commit_sync()), "UnknownTopicOrPartition");
    for _ in 0..2 {
        assert_eq!(kind(consumer.poll(Duration::ZERO)), "UnknownTopicOrPartition");
    }
}

#[test]
fn a_session_lasts_as_long_as_the_broker_allows() {
    let config = BrokerConfig::new().group_min_session_timeout(5 * SECOND).group_max_session_timeout(7 * SECOND);
    let Simulated { broker, store: _store, .. } = Simulated::new(config);
    broker.create_topic("t", 1, fast()).unwrap();
    let of = |session| member(&broker, &self::config().session_timeout(session)).poll(Duration::ZERO);
    [5, 7].into_iter().for_each(|seconds| _ = of(seconds * SECOND).unwrap());
    for seconds in [4, 8] {
        let error = of(seconds * SECOND).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InvalidSessionTimeout { group: "g".to_owned() });
    }
}

#[test]
fn members_have_an_assignor_in_common() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    let of = |strategy| member(broker, &config().partition_assignment_strategy([strategy]));
    let mut first = of(AssignmentStrategy::Range);
    settle(&mut [&mut first]);
    for other in [AssignmentStrategy::RoundRobin, AssignmentStrategy::CooperativeSticky] {
        let error = of(other).poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InconsistentGroupProtocol { group: "g".to_owned() });
    }
    settle(&mut [&mut first]);
    assert_eq!(first.assignment(), [tp(0)], "it notices nothing");
}

#[test]
fn an_assignor_of_the_coordinator_is_one_that_it_has() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    let config = config().group_protocol(GroupProtocol::Consumer).group_remote_assignor("sticky");
    let error = member(broker, &config).poll(Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::UnsupportedAssignor { group: "g".to_owned() });
}

#[test]
fn a_pattern_means_something() {
    let store = Store::new();
    let broker = store.open();
    let mut consumer = broker.consumer(config()).unwrap();
    for pattern in ["t(", ""] {
        assert_eq!(kind(consumer.subscribe_pattern(pattern, ())), "IllegalArgument");
    }
    assert_eq!(kind(consumer.poll(Duration::ZERO)), "IllegalState");
}

#[test]
fn a_time_that_lies_in_a_damaged_batch_is_not_found() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast().internal_segment_bytes(1000));
    let producer = producer(&broker);
    for number in 0..30 {
        let record = ProducerRecord::new("t", &[7; 40]).timestamp(1000 * number);
        producer.send(record).unwrap().wait().unwrap();
    }
    broker.close().unwrap();
    let path = store.file("00000000000000000000.log");
    let mut content = fs::read(&path).unwrap();
    let batch = i32::from_be_bytes(content[8..12].try_into().unwrap()) as usize + 12;
    content[2 * batch + 70] ^= 1;
    fs::write(&path, content).unwrap();
    let broker = store.open();
    let consumer = broker.consumer(config()).unwrap();
    let find = |time| consumer.offsets_for_times(&[(tp(0), time)]);
    assert_eq!(find(1000).unwrap()[0].1.unwrap().offset(), 1);
    let error = find(2000).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 2, .. }), "{error}");
}

/// Offsets that nobody can commit, and what that is called.
fn bad_offsets() -> [(Vec<(TopicPartition, OffsetAndMetadata)>, &'static str); 3] {
    let long = OffsetAndMetadata::new(0).with_metadata("x".repeat(5000));
    [
        (vec![(tp(0), (-1).into())], "IllegalArgument"),
        (vec![(tp(0), long)], "OffsetMetadataTooLarge"),
        (vec![(tp(9), 0.into())], "UnknownTopicOrPartition"),
    ]
}

#[test]
fn offsets_are_committed_for_partitions_that_are_there_and_with_short_metadata() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    let mut consumer = broker.consumer(config()).unwrap();
    for (offsets, expected) in bad_offsets() {
        assert_eq!(kind(consumer.commit_sync_offsets(&offsets)), expected);
    }
}

#[test]
fn who_waits_for_a_rebalance_commits_after_it() {
    let Simulated { broker, .. } = &Simulated::with_topic(4, fast());
    let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
    let [mut a, mut b] = [(); 2].map(|()| member(broker, &config));
    settle(&mut [&mut a, &mut b]);
    let mut c = member(broker, &config);
    c.poll(Duration::ZERO).unwrap();
    a.poll(Duration::ZERO).unwrap(); // both wait for the other one
    let error = a.commit_sync().unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::RebalanceInProgress { group: "g".to_owned() });
    assert!(error.is_retriable());
    assert_eq!(kind(a.commit_async().wait()), "RetriableCommitFailed");
    settle(&mut [&mut a, &mut b, &mut c]);
    a.commit_sync().unwrap();
}

#[test]
fn what_a_commit_without_a_wait_is_refused_with_comes_by_its_callback() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    let (tell, told) = std::sync::mpsc::channel();
    let refused = |consumer: &mut Consumer, offsets: &[_]| {
        let tell = tell.clone();
        consumer.commit_async_offsets(offsets).on_complete(move |_, _, outcome| tell.send(outcome).unwrap());
        let _ = consumer.commit_sync_offsets(&[]); // calls it
        told.try_recv().unwrap().unwrap_err()
    };
    let mut consumer = broker.consumer(config()).unwrap();
    for (offsets, expected) in bad_offsets() {
        let error = refused(&mut consumer, &offsets);
        if expected == "UnknownTopicOrPartition" {
            assert_eq!(error.kind(), &ErrorKind::RetriableCommitFailed, "somebody may create it");
            let source = std::error::Error::source(&error).unwrap().downcast_ref::<Error>().unwrap();
            assert_eq!(name(source), expected);
        } else {
            assert_eq!(name(&error), expected);
        }
    }
    let mut without = broker.consumer(ConsumerConfig::new()).unwrap();
    assert_eq!(kind(without.commit_async().wait()), "InvalidGroupId");

    let named = config().group_instance_id("one");
    let mut older = member(broker, &named);
    settle(&mut [&mut older]);
    assert_eq!(name(&refused(&mut consumer, &[(tp(0), 0.into())])), "CommitFailed", "the group has a member");
    let mut newer = member(broker, &named);
    settle(&mut [&mut newer]);
    for _ in 0..2 {
        assert_eq!(kind(older.commit_async_offsets(&[(tp(0), 0.into())]).wait()), "FencedInstanceId");
    }
}

#[test]
fn committed_offsets_are_those_of_a_group_and_can_be_waited_for_in_vain() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    assert_eq!(kind(broker.consumer(ConsumerConfig::new()).unwrap().committed(&[tp(0)])), "InvalidGroupId");
    let consumer = broker.consumer(config()).unwrap();
    consumer.waker().wake();
    assert_eq!(kind(consumer.committed(&[tp(0)])), "Wakeup");
    assert_eq!(consumer.committed(&[tp(0)]).unwrap(), [(tp(0), None)]);
}

#[test]
fn a_closed_broker_takes_no_commit() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    broker.close().unwrap();
    assert_eq!(kind(consumer.poll(Duration::ZERO)), "Closed");
    assert_eq!(kind(consumer.commit_sync()), "Closed");
    assert_eq!(kind(consumer.commit_async().wait()), "Closed");
}

/// Refuses to give anything up.
struct Unwilling;

impl RebalanceListener for Unwilling {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Err("no".into())
    }
}

#[test]
fn a_listener_that_fails_at_the_end_is_told_of_and_the_group_is_left() {
    for protocol in PROTOCOLS {
        let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
        let ends: [fn(Consumer) -> Result<()>; 2] = [|mut consumer| consumer.unsubscribe(), Consumer::close];
        for end in ends {
            let mut consumer = broker.consumer(config().group_protocol(protocol)).unwrap();
            consumer.subscribe_with(&["t"], Unwilling).unwrap();
            consumer.poll(Duration::ZERO).unwrap();
            let error = end(consumer).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "on_partitions_revoked" });
            assert!(broker.group("g").unwrap().members.is_empty());
        }
    }
}

#[test]
fn close_returns_what_failed_first() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    let mut consumer = broker.consumer(config().enable_auto_commit(true)).unwrap();
    consumer.subscribe_with(&["t"], Unwilling).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    broker.remove_group_members("g", None).unwrap();
    assert_eq!(kind(consumer.close()), "CommitFailed");
}

/// Calls with the kinds of errors that they are documented or tested to return.
type Rows = BTreeSet<(String, String)>;

#[test]
fn every_error_that_a_call_documents_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tested = Rows::new();
    for row in include_str!("errors.rs").lines().filter_map(|line| line.strip_prefix("//! | ")).skip(1) {
        let [calls, kinds, tests] = row.trim_end_matches(" |").split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        for test in tests.split(", ") {
            let (module, function) = test.rsplit_once("::").unwrap();
            let module = module.replace("::", "/");
            let module = fs::read_to_string(root.join(format!("tests/engine/{module}.rs"))).unwrap_or_default();
            assert!(module.contains(&format!("#[test]\nfn {function}() {{\n")), "there is no test {test}");
        }
        let pairs = |call: &str| kinds.split(", ").map(|kind| (call.to_owned(), kind.to_owned())).collect::<Vec<_>>();
        tested.extend(calls.split(", ").flat_map(pairs));
    }
    let mut documented = Rows::new();
    let entries = fs::read_dir(root.join("src/consumer")).unwrap().map(|entry| entry.unwrap().path());
    for file in entries.filter(|path| path.is_file()) {
        documented.extend(documented_errors(&fs::read_to_string(file).unwrap()));
    }
    assert!(documented.len() > 40, "{documented:?}");
    let untested: Vec<_> = documented.difference(&tested).collect();
    assert!(untested.is_empty(), "the table above lacks {untested:?}");
}

/// What the public functions of a consumer say about their errors.
fn documented_errors(source: &str) -> Rows {
    let (mut rows, mut kinds, mut is_consumer) = (Rows::new(), None::<Vec<&str>>, false);
    for line in source.lines() {
        let text = line.trim_start();
        if line.starts_with("impl ") {
            is_consumer = ["impl Consumer {", "impl Broker {"].contains(&line);
        } else if text == "/// # Errors" {
            kinds = Some(Vec::new());
        } else if let (true, Some(kinds)) = (text.starts_with("///"), &mut kinds) {
            kinds.extend(text.split("(ErrorKind::").skip(1).filter_map(|rest| rest.split(')').next()));
        } else if let Some(function) = text.strip_prefix("pub fn ").filter(|_| is_consumer) {
            let name = function.split(['(', '<']).next().unwrap();
            rows.extend(kinds.take().into_iter().flatten().map(|kind| (name.to_owned(), kind.to_owned())));
        } else if !text.starts_with("#[") {
            kinds = None;
        }
    }
    rows
}
