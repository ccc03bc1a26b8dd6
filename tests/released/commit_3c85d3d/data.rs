//! Directories that commit 3c85d3d wrote, opened by this version. `tests/fixtures/thalweg-3c85d3d/HOW.md` describes them.

use std::time::Duration;

use thalweg::admin::{Severity, verify};
use thalweg::consumer::ConsumedRecord;
use thalweg::producer::ScheduledId;
use thalweg::queue::{QueueConfig, ShareConsumerConfig};
use thalweg::simulation::Background;
use thalweg::{Broker, IsolationLevel, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicPartition};

use crate::archive::Archive;
use crate::opened::{Opened, complete, take_all, values};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn archive(name: &str) -> Archive<'_> {
    Archive { commit: "3c85d3d", name }
}

fn both() -> impl Iterator<Item = Opened> {
    ["closed", "killed"].into_iter().map(|name| Opened::new(archive(name)))
}

#[track_caller]
fn assert_key_and_header(record: &ConsumedRecord) {
    assert_eq!(record.key.as_deref(), Some(&b"key"[..]));
    assert!(record.headers.contains(&("trace".to_owned(), Some(b"7".to_vec()))), "{record:?}");
}

#[test]
fn directories_open_whole_on_a_real_disk_and_clock() {
    for name in ["closed", "killed"] {
        let dir = archive(name).data();
        let broker = Broker::open(dir.path()).unwrap();
        let report = broker.recovery();
        assert!(report.is_whole() && report.clean == (name == "closed"), "{name}: {report}");
        for (queue, len) in [("untouched", 2), ("states", 5), ("keyed", 5), ("tries", 2), ("letters", 1), ("mixed", 1)]
        {
            assert_eq!(broker.share_group(queue).unwrap().partitions[0].backlog, Some(len), "{name}: {queue}");
        }
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.clean && verification.worst() <= Some(Severity::Note), "{name}: {verification}");
    }
}

#[test]
fn read_only_broker_lists_unfinished_jobs_and_dead_letters() {
    for name in ["closed", "killed"] {
        let dir = archive(name).data();
        let broker = ReadOnlyBroker::open(dir.path()).unwrap();
        let jobs = broker.unfinished("states", &TopicPartition::new("states", 0), 100).unwrap();
        assert_eq!(values(&jobs), ["retrying", "postponed", "in flight", "waiting 1", "waiting 2"], "{name}");
        let letters = broker.dead_letters("letters").unwrap();
        assert_eq!(values(letters.iter().map(|dead| &dead.letter)), ["rejected", "exhausted"], "{name}");
    }
}

#[test]
fn jobs_keep_their_states_delays_and_delivery_counts() {
    for opened in both() {
        let queue = opened.broker.queue_with("states", QueueConfig::new().first_retry_after(HOUR)).unwrap();
        assert_eq!(queue.len().unwrap(), 5);
        // A close releases the job, and a kill counts as a try.
        let in_flight = if opened.name == "closed" { "in flight/1" } else { "in flight/2" };
        assert_eq!(complete(&queue), [in_flight, "waiting 1/1", "waiting 2/1"]);
        opened.advance(2 * HOUR);
        assert_eq!(complete(&queue), ["retrying/2"], "{}", opened.name);
        opened.advance(HOUR);
        assert_eq!(complete(&queue), ["postponed/1"], "{}", opened.name);
        drop(queue);
        let opened = opened.reopen();
        assert!(opened.broker.queue("states").unwrap().is_empty().unwrap(), "{}", opened.name);
        assert_eq!(opened.broker.dead_letters("states").unwrap()[0].message, "malformed");
    }
}

#[test]
fn retention_keeps_the_jobs_of_a_queue_without_workers() {
    for opened in both() {
        opened.advance(HOUR);
        Background::of(&opened.broker).run().unwrap();
        let jobs = take_all(&opened.broker.queue("untouched").unwrap())
            .iter()
            .map(|job| job.to_consumed())
            .collect::<Vec<_>>();
        assert_eq!(values(&jobs), ["first", "second"], "{}", opened.name);
        assert_key_and_header(&jobs[1]);
        let settings = opened.broker.topic("untouched").unwrap().config().to_properties();
        assert!(settings.contains(&("durability", "os".to_owned())));
    }
}

#[test]
fn keyed_jobs_keep_their_order() {
    for opened in both() {
        let config = QueueConfig::new().first_retry_after(HOUR).one_at_a_time_by_key();
        let queue = opened.broker.queue_with("keyed", config).unwrap();
        assert_eq!(complete(&queue), [if opened.name == "closed" { "b2/1" } else { "b2/2" }, "c1/1"]);
        assert_eq!(complete(&queue), ["b3/1"], "{}", opened.name);
        assert!(complete(&queue).is_empty(), "{}: a2 waits for a1", opened.name);
        opened.advance(2 * HOUR);
        assert_eq!([complete(&queue), complete(&queue)], [["a1/2"], ["a2/1"]], "{}", opened.name);
    }
}

fn assert_seventh_tries(opened: &Opened) {
    let queue = opened.broker.queue_with("tries", QueueConfig::new().tries(20)).unwrap();
    assert_eq!(complete(&queue).iter().filter(|job| *job != "new/1").collect::<Vec<_>>(), ["due/7"], "{}", opened.name);
    opened.advance(27 * HOUR);
    assert_eq!(complete(&queue), ["backing off/7"], "{}", opened.name);
    assert_eq!(opened.broker.dead_letters("tries").unwrap(), []);
}

#[test]
fn jobs_keep_tries_beyond_the_default_limit() {
    both().for_each(|opened| assert_seventh_tries(&opened));
}

/// The queue has no stored settings, and its jobs have used more tries than the default allows.
#[test]
fn push_with_default_settings_changes_no_other_job() {
    for opened in both() {
        let queue = opened.broker.queue("tries").unwrap();
        let pushed = queue.push("new").unwrap();
        opened.advance(MINUTE);
        pushed.wait().unwrap();
        assert_eq!(queue.len().unwrap(), 3, "{}", opened.name);
        drop(queue);
        assert_seventh_tries(&opened.reopen());
    }
}

#[test]
fn only_unhandled_dead_letters_are_listed_and_redriven() {
    for opened in both() {
        let broker = &opened.broker;
        let letters = broker.dead_letters("letters").unwrap();
        let listed: Vec<_> = letters.iter().map(|dead| (dead.offset, dead.delivery_count, &*dead.message)).collect();
        assert_eq!(listed, [(1, 1, "reason of rejected"), (3, 2, "second failure")], "{}", opened.name);
        assert!(letters.iter().all(|dead| dead.group == "letters" && dead.origin == TopicPartition::new("letters", 0)));
        assert_key_and_header(&letters[0].letter);

        assert_eq!(broker.redrive("letters", |dead| dead.offset == 1, None).unwrap().sent, 1);
        assert_eq!(broker.discard("letters", |_| true).unwrap(), 1);
        let opened = opened.reopen();
        assert_eq!(opened.broker.dead_letters("letters").unwrap(), []);
        let jobs =
            take_all(&opened.broker.queue("letters").unwrap()).iter().map(|job| job.to_consumed()).collect::<Vec<_>>();
        assert_eq!(values(&jobs), ["redriven", "rejected"], "{}", opened.name);
        jobs.iter().for_each(assert_key_and_header);
    }
}

#[test]
fn share_group_resumes_and_redrives_a_letter_without_a_copy() {
    for opened in both() {
        assert_eq!(opened.broker.redrive("failed-events", |_| true, None).unwrap().sent, 1);
        let config = ShareConsumerConfig::new().group_id("workers").errors_deadletterqueue_topic_name("failed-events");
        let mut consumer = opened.broker.share_consumer(config).unwrap();
        consumer.subscribe(&["events"]).unwrap();
        let deliveries = consumer.into_deliveries();
        let held: Vec<_> = std::iter::from_fn(|| deliveries.take(Duration::from_millis(10)).unwrap()).collect();
        let mut jobs: Vec<_> = held.iter().map(|job| format!("{}/{}", job.text(), job.delivery_count())).collect();
        jobs.sort();
        assert_eq!(jobs, ["rejected/1", "released/2", "waiting/1"], "{}", opened.name);
    }
}

#[test]
fn scheduled_records_arrive_on_time_unless_cancelled() {
    for opened in both() {
        let ids = archive(opened.name).read("scheduled.tsv");
        let id: ScheduledId = ids.lines().find_map(|line| line.strip_prefix("in 3 hours\t")).unwrap().parse().unwrap();
        assert!(opened.broker.cancel_scheduled(id).unwrap());
        let queue = opened.broker.queue("later").unwrap();
        let reminders = |partition| opened.records("reminders", partition, IsolationLevel::ReadUncommitted);

        opened.advance(MINUTE);
        assert_eq!(complete(&queue), ["in a minute/1"], "{}", opened.name);
        assert_eq!(reminders(1), []);
        opened.advance(4 * HOUR);
        assert_eq!(complete(&queue), ["in 2 hours/1"], "{}", opened.name);
        let pending = reminders(1);
        assert_eq!((values(&pending), pending[0].timestamp), (vec!["pending"], opened.written_at + 2 * 3_600_000));
        assert_key_and_header(&pending[0]);
        // A kill may repeat the latest deliveries.
        let delivered = reminders(0).len();
        assert!(delivered == 1 || delivered == 2 && opened.name == "killed", "{}: {delivered}", opened.name);

        // The wheel passes the slot of the last record once before it is due.
        opened.advance(11 * 24 * HOUR);
        assert!(complete(&queue).is_empty(), "{}", opened.name);
        opened.advance(24 * HOUR);
        assert_eq!(complete(&queue), ["in 12 days/1"], "{}", opened.name);
    }
}

#[test]
fn only_committed_transactions_are_visible() {
    for opened in both() {
        let committed = |topic| opened.records(topic, 0, IsolationLevel::ReadCommitted);
        assert_eq!(values(&committed("embedded")), ["committed", "plain"], "{}", opened.name);
        // The remote producer's transaction may stay open until its timeout of ten minutes.
        assert!(matches!(values(&committed("remote"))[..], ["committed"] | ["committed", "plain"]), "{}", opened.name);
        opened.advance(11 * MINUTE);
        for name in ["embedded", "remote"] {
            assert_eq!(values(&committed(name)), ["committed", "plain"], "{}: {name}", opened.name);
            let all = opened.records(name, 0, IsolationLevel::ReadUncommitted);
            assert_eq!(values(&all), ["committed", "aborted", "open", "plain"], "{}: {name}", opened.name);
            assert_eq!(opened.committed(name), Some(1), "{}: {name}", opened.name);
        }
    }
}

#[test]
fn transactional_ids_can_be_used_again() {
    for opened in both() {
        for name in ["embedded", "remote"] {
            let producer = opened.broker.producer(ProducerConfig::new().transactional_id(name)).unwrap();
            producer.init_transactions().unwrap();
            producer.begin_transaction().unwrap();
            producer.send(ProducerRecord::new(name, "new")).unwrap().detach();
            producer.commit_transaction().unwrap();
            let committed = opened.records(name, 0, IsolationLevel::ReadCommitted);
            assert_eq!(values(&committed), ["committed", "plain", "new"], "{}: {name}", opened.name);
        }
    }
}

#[test]
fn jobs_can_be_listed_and_cancelled_by_id() {
    for opened in both() {
        let queue = opened.broker.queue("untouched").unwrap();
        let [first, second] = <[_; 2]>::try_from(queue.unfinished_jobs(10).unwrap()).unwrap();
        assert_eq!(queue.cancel(second.id).unwrap().name(), "cancelled");
        drop(queue);
        let opened = opened.reopen();
        let queue = opened.broker.queue("untouched").unwrap();
        assert_eq!(queue.run_due(|job| assert_eq!(job.id(), first.id)).unwrap(), 1);
        assert_eq!([first.id, second.id].map(|id| queue.status(id).unwrap().name()), ["done", "cancelled"]);
    }
}
