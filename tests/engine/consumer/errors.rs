//! The errors of each consumer method. A test checks that this table covers every documented error.
//!
//! | call | error | test |
//! |---|---|---|
//! | consumer | InvalidConfig, IllegalArgument, InvalidGroupId | consumer::errors::inconsistent_consumer_config_is_rejected |
//! | poll | IllegalState | consumer::poll::subscribe_and_assign_are_mutually_exclusive |
//! | poll | InvalidTopic | consumer::errors::invalid_topic_name_is_reported_and_other_topics_are_read |
//! | poll | NoOffsetForPartition | consumer::errors::poll_error_lists_partitions_without_offset_when_auto_offset_reset_is_none |
//! | poll | OffsetOutOfRange | consumer::poll::out_of_range_position_is_reset_or_fails |
//! | poll | LogTruncation | consumer::seek::poll_reports_log_truncation_when_auto_offset_reset_is_none |
//! | poll | CorruptRecord | consumer::poll::corrupt_batch_fails_poll_after_preceding_records_until_skipped |
//! | poll | UnknownTopicOrPartition | consumer::errors::deleted_assigned_partition_fails_every_poll_and_commit |
//! | poll | RecordDeserialization | typed::consumer::deserialization_error_repeats_until_consumer_seeks_past_record |
//! | poll | GroupMaxSizeReached | groups::membership::join_beyond_group_max_size_is_rejected |
//! | poll | InconsistentGroupProtocol | consumer::errors::member_sharing_no_assignor_with_its_group_is_rejected, groups::consumer_protocol::group_protocol_can_change_only_while_group_is_empty |
//! | poll | InvalidSessionTimeout | consumer::errors::session_timeout_outside_broker_range_is_rejected |
//! | poll | UnsupportedAssignor | consumer::errors::unknown_server_side_assignor_is_rejected |
//! | poll | FencedInstanceId | groups::rebalance::duplicate_instance_id_permanently_fences_older_member |
//! | poll | UnreleasedInstanceId | groups::membership::static_member_rejoining_within_session_keeps_partitions |
//! | poll | CallbackFailed | groups::rebalance::rebalance_listener_failure_fails_only_one_poll, groups::consumer_protocol::failed_rebalance_listener_still_receives_later_callbacks, consumer::callbacks::invalid_assignment_from_custom_assignor_fails_poll |
//! | poll | Wakeup | consumer::wakeup::wakeup_interrupts_blocked_poll_once |
//! | poll | Closed | consumer::poll::closing_broker_makes_blocked_poll_return_error |
//! | subscribe | IllegalState, IllegalArgument | consumer::poll::subscribe_and_assign_are_mutually_exclusive |
//! | subscribe | InvalidGroupId | groups::commits::invalid_commit_is_rejected_and_changes_nothing |
//! | subscribe | InvalidTopic | consumer::errors::invalid_topic_name_is_reported_and_other_topics_are_read |
//! | subscribe_pattern | IllegalArgument | consumer::errors::invalid_subscription_pattern_is_rejected |
//! | subscribe_group_pattern | IllegalState, IllegalArgument | groups::consumer_protocol::coordinator_evaluates_pattern_subscriptions |
//! | enforce_rebalance | IllegalState | groups::rebalance::enforce_rebalance_takes_effect_only_in_classic_group |
//! | group_metadata | InvalidGroupId | groups::rebalance::group_metadata_reports_member_id_and_generation |
//! | assign | IllegalState, UnknownTopicOrPartition | consumer::poll::subscribe_and_assign_are_mutually_exclusive |
//! | assign_from_beginning | UnknownTopicOrPartition | consumer::catch_up::reading_ends_although_records_keep_arriving_and_a_poll_continues_there |
//! | poll_until | Timeout | consumer::catch_up::end_that_is_never_reached_is_a_timeout |
//! | unsubscribe, close | CallbackFailed | consumer::errors::close_returns_rebalance_listener_error_and_still_leaves_group |
//! | close | CommitFailed | consumer::errors::consumer_close_returns_first_of_several_errors |
//! | commit_sync | CommitFailed | groups::membership::member_exceeding_max_poll_interval_leaves_despite_heartbeats |
//! | commit_sync | RebalanceInProgress | consumer::errors::commit_during_rebalance_fails_and_succeeds_afterwards |
//! | commit_sync | FencedInstanceId | groups::rebalance::duplicate_instance_id_permanently_fences_older_member |
//! | commit_sync | InvalidGroupId | groups::commits::invalid_commit_is_rejected_and_changes_nothing |
//! | commit_sync | UnknownTopicOrPartition | consumer::errors::deleted_assigned_partition_fails_every_poll_and_commit |
//! | commit_sync | Wakeup | consumer::wakeup::commit_interrupted_by_wakeup_still_takes_effect |
//! | commit_sync, commit_async, seek, seek_to_beginning, pause, position | InconsistentTopicId | consumer::recreated_topic::operations_on_recreated_topic_fail_until_consumer_polls_again |
//! | commit_sync, commit_async | Closed | consumer::errors::poll_and_commit_fail_after_broker_close |
//! | subscribe | Closed | admin::after_shutdown::operations_after_broker_shutdown_fail_with_closed_error |
//! | close | Closed | admin::after_shutdown::consumer_close_after_broker_close_reports_uncommitted_offsets |
//! | commit_sync_offsets | IllegalArgument, OffsetMetadataTooLarge, UnknownTopicOrPartition | consumer::errors::commit_rejects_invalid_arguments |
//! | commit_async | InvalidGroupId, CommitFailed, FencedInstanceId, RetriableCommitFailed, IllegalArgument, OffsetMetadataTooLarge | consumer::errors::commit_async_reports_errors_through_callback |
//! | committed | InvalidGroupId, Wakeup | consumer::errors::committed_offset_lookup_requires_group_id_and_honors_wakeup |
//! | seek | IllegalState, IllegalArgument | consumer::poll::seek_moves_position_and_drops_buffered_records |
//! | seek_to_beginning, seek_to_end | IllegalState | consumer::seek::seek_changes_no_position_if_any_given_partition_is_unassigned |
//! | pause, resume | IllegalState | consumer::pause::pause_and_resume_change_nothing_if_any_partition_is_unassigned |
//! | current_lag | IllegalState | consumer::lookups::current_lag_is_none_until_position_is_known |
//! | position | IllegalState | consumer::seek::consumer_resumes_at_divergence_point_after_log_truncation |
//! | position | NoOffsetForPartition | consumer::poll::auto_offset_reset_selects_initial_position |
//! | position | LogTruncation | consumer::seek::poll_reports_log_truncation_when_auto_offset_reset_is_none |
//! | position, offsets_for_times, beginning_offsets, end_offsets, partitions_for, list_topics | Wakeup | consumer::wakeup::wakeup_interrupts_offset_and_metadata_lookups |
//! | offsets_for_times | IllegalArgument | consumer::lookups::offset_lookups_reject_invalid_arguments |
//! | offsets_for_times, beginning_offsets, end_offsets | UnknownTopicOrPartition | consumer::lookups::offset_lookups_reject_invalid_arguments |
//! | offsets_for_times | CorruptRecord | consumer::errors::offsets_for_times_fails_on_corrupt_batch |
//! | offsets_for_times, beginning_offsets, partitions_for, list_topics | Closed | consumer::lookups::offset_lookups_fail_after_broker_close |
//!
//! Kafka's other errors involve a network or thread interruption: `Authentication`, `Authorization`, `Timeout`,
//! `UnsupportedVersion` and `Interrupt`. Kafka's `IllegalArgument` for a negative timeout cannot occur with `Duration`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::{
    AssignmentStrategy, AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, Error, ErrorKind,
    GroupProtocol, ListenerResult, OffsetAndMetadata, ProducerRecord, Rebalance, RebalanceListener, Result,
    TopicPartition,
};

use crate::groups::rebalance::{SECOND, config, poll_until_stable};
use crate::support::{SimulatedBroker, TestDir, no_fsync, poll_values, producer, send_each, tp};

const PROTOCOLS: [GroupProtocol; 2] = [GroupProtocol::Classic, GroupProtocol::Consumer];

/// Returns the name of the error's `ErrorKind` variant.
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
fn inconsistent_consumer_config_is_rejected() {
    let store = TestDir::new();
    let broker = store.open();
    let of = |config: ConsumerConfig| kind(broker.consumer(config));
    assert_eq!(of(ConsumerConfig::new().enable_auto_commit(true)), "InvalidConfig");
    assert_eq!(of(config().session_timeout(SECOND).heartbeat_interval(SECOND)), "IllegalArgument");
    assert_eq!(of(config().group_id("")), "InvalidGroupId");
}

#[test]
fn invalid_topic_name_is_reported_and_other_topics_are_read() {
    for protocol in PROTOCOLS {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
        send_each(broker, ["x"]);
        let mut consumer = broker.consumer(config().group_protocol(protocol)).unwrap();
        consumer.subscribe(&["t", "no topic"]).unwrap();
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { topic, .. } if topic == "no topic"), "{error}");
        assert_eq!(poll_values(&mut consumer, 1).len(), 1);
        assert_eq!(kind(consumer.subscribe(&["no topic", "a/b"])), "InvalidTopic");
        assert_eq!(consumer.assignment(), [tp(0)], "a failed subscribe must keep the subscription");
    }
}

#[test]
fn poll_error_lists_partitions_without_offset_when_auto_offset_reset_is_none() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let mut consumer = member(&broker, &config().auto_offset_reset(AutoOffsetReset::None));
    consumer.poll(Duration::ZERO).unwrap_err();
    consumer.seek(&tp(1), 0).unwrap();
    for _ in 0..2 {
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::NoOffsetForPartition { partitions: vec![tp(0), tp(2)] });
    }
}

#[test]
fn deleted_assigned_partition_fails_every_poll_and_commit() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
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
fn session_timeout_outside_broker_range_is_rejected() {
    let config = BrokerConfig::new().group_min_session_timeout(5 * SECOND).group_max_session_timeout(7 * SECOND);
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(config);
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let of = |session| member(&broker, &self::config().session_timeout(session)).poll(Duration::ZERO);
    for seconds in [5, 7] {
        _ = of(seconds * SECOND).unwrap();
    }
    for seconds in [4, 8] {
        let error = of(seconds * SECOND).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InvalidSessionTimeout { group: "g".to_owned() });
    }
}

#[test]
fn member_sharing_no_assignor_with_its_group_is_rejected() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    let of = |strategy| member(broker, &config().partition_assignment_strategy([strategy]));
    let mut first = of(AssignmentStrategy::Range);
    poll_until_stable(&mut [&mut first]);
    for other in [AssignmentStrategy::RoundRobin, AssignmentStrategy::CooperativeSticky] {
        let error = of(other).poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InconsistentGroupProtocol { group: "g".to_owned() });
    }
    poll_until_stable(&mut [&mut first]);
    assert_eq!(first.assignment(), [tp(0)], "the existing member must be unaffected");
}

#[test]
fn unknown_server_side_assignor_is_rejected() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    let config = config().group_protocol(GroupProtocol::Consumer).group_remote_assignor("sticky");
    let error = member(broker, &config).poll(Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::UnsupportedAssignor { group: "g".to_owned() });
}

#[test]
fn invalid_subscription_pattern_is_rejected() {
    let store = TestDir::new();
    let broker = store.open();
    let mut consumer = broker.consumer(config()).unwrap();
    for pattern in ["t(", ""] {
        assert_eq!(kind(consumer.subscribe_pattern(pattern, ())), "IllegalArgument");
    }
    assert_eq!(kind(consumer.poll(Duration::ZERO)), "IllegalState");
}

#[test]
fn offsets_for_times_fails_on_corrupt_batch() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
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

/// Returns invalid commits, each with the name of the expected error.
fn bad_offsets() -> [(Vec<(TopicPartition, OffsetAndMetadata)>, &'static str); 3] {
    let long = OffsetAndMetadata::new(0).with_metadata("x".repeat(5000));
    [
        (vec![(tp(0), (-1).into())], "IllegalArgument"),
        (vec![(tp(0), long)], "OffsetMetadataTooLarge"),
        (vec![(tp(9), 0.into())], "UnknownTopicOrPartition"),
    ]
}

#[test]
fn commit_rejects_invalid_arguments() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = broker.consumer(config()).unwrap();
    for (offsets, expected) in bad_offsets() {
        assert_eq!(kind(consumer.commit_sync_offsets(&offsets)), expected);
    }
}

#[test]
fn commit_during_rebalance_fails_and_succeeds_afterwards() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(4, no_fsync());
    let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
    let [mut a, mut b] = [(); 2].map(|()| member(broker, &config));
    poll_until_stable(&mut [&mut a, &mut b]);
    let mut c = member(broker, &config);
    c.poll(Duration::ZERO).unwrap();
    a.poll(Duration::ZERO).unwrap(); // `a` and `c` now wait for `b` to rejoin
    let error = a.commit_sync().unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::RebalanceInProgress { group: "g".to_owned() });
    assert!(error.is_retriable());
    assert_eq!(kind(a.commit_async().wait()), "RetriableCommitFailed");
    poll_until_stable(&mut [&mut a, &mut b, &mut c]);
    a.commit_sync().unwrap();
}

#[test]
fn commit_async_reports_errors_through_callback() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    let (sender, outcomes) = std::sync::mpsc::channel();
    let async_commit_error = |consumer: &mut Consumer, offsets: &[_]| {
        let sender = sender.clone();
        consumer.commit_async_offsets(offsets).on_complete(move |_, _, outcome| sender.send(outcome).unwrap());
        let _ = consumer.commit_sync_offsets(&[]); // runs the callback
        outcomes.try_recv().unwrap().unwrap_err()
    };
    let mut consumer = broker.consumer(config()).unwrap();
    for (offsets, expected) in bad_offsets() {
        let error = async_commit_error(&mut consumer, &offsets);
        if expected == "UnknownTopicOrPartition" {
            assert_eq!(error.kind(), &ErrorKind::RetriableCommitFailed, "the partition may still be created");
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
    poll_until_stable(&mut [&mut older]);
    assert_eq!(
        name(&async_commit_error(&mut consumer, &[(tp(0), 0.into())])),
        "CommitFailed",
        "the group has a member"
    );
    let mut newer = member(broker, &named);
    poll_until_stable(&mut [&mut newer]);
    for _ in 0..2 {
        assert_eq!(kind(older.commit_async_offsets(&[(tp(0), 0.into())]).wait()), "FencedInstanceId");
    }
}

#[test]
fn committed_offset_lookup_requires_group_id_and_honors_wakeup() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    assert_eq!(kind(broker.consumer(ConsumerConfig::new()).unwrap().committed(&[tp(0)])), "InvalidGroupId");
    let consumer = broker.consumer(config()).unwrap();
    consumer.waker().wake();
    assert_eq!(kind(consumer.committed(&[tp(0)])), "Wakeup");
    assert_eq!(consumer.committed(&[tp(0)]).unwrap(), [(tp(0), None)]);
}

#[test]
fn poll_and_commit_fail_after_broker_close() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    broker.close().unwrap();
    assert_eq!(kind(consumer.poll(Duration::ZERO)), "Closed");
    assert_eq!(kind(consumer.commit_sync()), "Closed");
    assert_eq!(kind(consumer.commit_async().wait()), "Closed");
}

/// A listener that fails every revocation.
struct FailingListener;

impl RebalanceListener for FailingListener {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Err("no".into())
    }
}

#[test]
fn close_returns_rebalance_listener_error_and_still_leaves_group() {
    for protocol in PROTOCOLS {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
        let ends: [fn(Consumer) -> Result<()>; 2] = [|mut consumer| consumer.unsubscribe(), Consumer::close];
        for end in ends {
            let mut consumer = broker.consumer(config().group_protocol(protocol)).unwrap();
            consumer.subscribe_with(&["t"], FailingListener).unwrap();
            consumer.poll(Duration::ZERO).unwrap();
            let error = end(consumer).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "on_partitions_revoked" });
            assert!(broker.group("g").unwrap().members.is_empty());
        }
    }
}

#[test]
fn consumer_close_returns_first_of_several_errors() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    let mut consumer = broker.consumer(config().enable_auto_commit(true)).unwrap();
    consumer.subscribe_with(&["t"], FailingListener).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    broker.remove_group_members("g", None).unwrap();
    assert_eq!(kind(consumer.close()), "CommitFailed");
}

/// Pairs of a method name and an error kind.
type MethodErrors = BTreeSet<(String, String)>;

#[test]
fn every_documented_consumer_error_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tested = MethodErrors::new();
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
    let mut documented = MethodErrors::new();
    let entries = fs::read_dir(root.join("src/consumer")).unwrap().map(|entry| entry.unwrap().path());
    for file in entries.filter(|path| path.is_file()) {
        documented.extend(documented_errors(&fs::read_to_string(file).unwrap()));
    }
    assert!(documented.len() > 40, "{documented:?}");
    let untested: Vec<_> = documented.difference(&tested).collect();
    assert!(untested.is_empty(), "the table above lacks {untested:?}");
}

/// Returns the errors that the public consumer methods in `source` document.
fn documented_errors(source: &str) -> MethodErrors {
    let (mut rows, mut kinds, mut is_consumer) = (MethodErrors::new(), None::<Vec<&str>>, false);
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
