//! The socket protocol as commit 58814e4d released it. `tests/fixtures/thalweg-58814e4d/HOW.md` describes the recorded frames.
//!
//! A failure here means that a client and an owner of different releases no longer understand each other.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::admin_calls::*;
use super::dead_letters::{DiscardDeadLetters, ListDeadLetters, RedriveDeadLetters};
use super::request::Request;
use crate::broker::{AddSchema, FindSchema, WatchPartitions};
use crate::ipc::{
    Call, Cancel, Decoder, Goodbye, Heartbeat, Hello, RequestHeader, decode_response, encode, encode_request,
    encode_response,
};
use crate::producer::calls::*;
use crate::queue::calls::*;

const CALLS: &str = include_str!("../../tests/fixtures/thalweg-58814e4d/socket_calls.tsv");
const ERRORS: &str = include_str!("../../tests/fixtures/thalweg-58814e4d/socket_errors.tsv");

fn rows<const COLUMNS: usize>(table: &str) -> impl Iterator<Item = [&str; COLUMNS]> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    rows.map(|row| row.split('\t').collect::<Vec<_>>().try_into().unwrap())
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Checks that the `Debug` text of `value` has the recorded words in their order, which allows new fields. A round trip alone would
/// miss that two fields or two tags have changed places.
#[track_caller]
fn assert_means(value: &impl Debug, recorded: &str) {
    let (text, is_separator) = (format!("{value:?}"), |c: char| " ,{}()[]".contains(c));
    let mut words = text.split(is_separator);
    let mut expected = recorded.split(is_separator).filter(|word| !word.is_empty());
    assert!(expected.all(|expected| words.any(|word| word == expected)), "{text}\nwas released as\n{recorded}");
}

fn check_call<C: Call<Response: Debug> + Debug>(
    [name, kind, request, request_text, response, response_text]: [&str; 6],
) {
    // The kind matters only to the client.
    let kind = match name {
        "EndJob" => "Deduplicated", // every owner refuses a repetition without its delivery
        "RenewJob" | "SetJobProgress" => "LongPoll", // a close need not wait for them
        _ => kind,
    };
    assert_eq!(format!("{:?}", C::KIND), kind, "{name}");

    // An older owner rejects a request with more fields, so requests stay exactly as they were.
    let request = from_hex(request);
    assert_means(&Request::decode(&request[4..]).unwrap().request.unwrap(), request_text);
    let (header, call): (RequestHeader, C) = Decoder::for_request(&request[4..]).read().unwrap();
    assert_eq!(encode_request(header.id, &call), request, "{name}");

    // A response may gain fields at its end. It must still decode without them.
    let response = from_hex(response);
    let (id, body) = decode_response(&response[4..]).unwrap();
    let result: C::Response = body.unwrap().read().unwrap();
    assert_means(&result, &response_text.replace("CheckpointReport", "BackupReport")); // the type's older name
    let encoded = encode_response(id, &Ok(encode(&result)));
    assert_eq!(encoded[..4], (encoded.len() as u32 - 4).to_be_bytes(), "{name}");
    if !response_text.contains("TopicDescription") {
        assert!(encoded[4..].starts_with(&response[4..]), "{name}"); // a topic's list of settings may grow
    }
}

#[test]
fn calls_keep_their_keys_kinds_and_bytes() {
    let mut checked = BTreeSet::new();
    macro_rules! check {
        ($($call:ident)*) => {$(
            for row in rows::<6>(CALLS).filter(|[name, ..]| *name == stringify!($call)) {
                check_call::<$call>(row);
                checked.insert(row[0]);
            }
        )*};
    }
    check! {
        Hello Heartbeat Cancel Goodbye DescribeTopic WatchTopics Produce ScheduleRecord InitTransactions EndTransaction
        AbandonTransaction FindSchema AddSchema WatchPartitions OpenQueue PushJob GetJobStatus AwaitJob CancelJob GetIdOfSent
        GetIdOfScheduled ListJobs SetPaused GetPaused CountJobs DescribeShareGroup CompleteReplacements TakeJob EndJob RenewJob
        SetJobProgress WatchJobs ClosePool ListTopics CreateTopic AlterTopic CreatePartitions DeleteTopic DeleteRecords ListGroups
        DescribeGroup PlanGroupOffsets ResetGroupOffsets AlterGroupOffsets DeleteGroupOffsets RemoveGroupMembers DeleteGroup
        DescribeShareRecords PlanShareGroupOffsets ResetShareGroupOffsets DeleteShareGroupOffsets CancelScheduled EnforceRetention
        Compact Checkpoint GetMetrics ListDeadLetters RedriveDeadLetters DiscardDeadLetters GetRecoveryReport SummarizeQueues
        SummarizeQueue BrowsePage BrowseJob BrowseDeadLetter
    }
    #[cfg(feature = "cron")]
    check! { DeclareRecurring ListRecurring TriggerRecurring SetRecurringPaused RemoveRecurring }
    assert_eq!(checked.len(), if cfg!(feature = "cron") { 70 } else { 65 });
}

#[test]
fn errors_keep_their_tags_and_fields() {
    assert!(rows::<3>(ERRORS).count() >= 60);
    for [frame, kind, context] in rows(ERRORS) {
        let frame = from_hex(frame);
        let (id, result) = decode_response(&frame[4..]).unwrap();
        let error = result.unwrap_err();
        assert_means(error.kind(), kind);
        assert_means(&error.context(), context);

        // The message between the kind and the context may change.
        let encoded = encode_response(id, &Err(error));
        let without_message = |frame: &[u8]| {
            let (start, (kind, message)): ((u64, bool), (Vec<u8>, String)) =
                Decoder::for_response(&frame[4..]).read().unwrap();
            (start, frame[21 + kind.len() + message.len()..].to_vec(), kind)
        };
        assert_eq!(without_message(&encoded), without_message(&frame), "{kind}");
    }
}

/// The requests have the settings, the stamps and the batch that a client of the release sends.
#[cfg(all(unix, not(thalweg_portable)))]
#[test]
fn owner_serves_a_session_of_the_released_client() {
    use super::tests::RawClient;

    let dir = tempfile::tempdir().unwrap();
    let broker = crate::broker::Broker::open(dir.path()).unwrap();
    let mut client = RawClient::without_greeting(dir.path());
    assert_eq!(client.call(&RawClient::hello(dir.path(), 1)).unwrap().version, 1);
    for [name, frame] in rows(include_str!("../../tests/fixtures/thalweg-58814e4d/socket_session.tsv")) {
        client.exchange::<()>(&from_hex(frame)).expect(name);
    }
    assert_eq!(broker.topic("t").unwrap().config().explicit_properties(), [("durability", "os".to_owned())]);
    let jobs = broker.queue("q").unwrap().unfinished_jobs(9).unwrap();
    let jobs: Vec<_> = jobs.iter().map(|job| (str::from_utf8(&job.value).unwrap(), job.status.name())).collect();
    assert_eq!(jobs, [("pushed", "running"), ("produced", "waiting")]);
}
