//! The job calls of a typed queue, and the broker for applications' tests.

use std::time::Duration;

use thalweg::queue::{JobStatus, Priority, QueueConfig};
use thalweg::serialization::{StringDeserializer, StringSerializer};
use thalweg::simulation::TestBroker;
use thalweg::{ErrorKind, typed};

use super::world::{HOUR, MINUTE};
use crate::support::block_on;

fn texts(broker: &TestBroker) -> typed::Queue<String> {
    let queue = broker.queue_with("q", QueueConfig::new().retry_backoff(MINUTE)).unwrap();
    typed::Queue::new(queue, StringSerializer, StringDeserializer)
}

#[test]
fn cloned_typed_queue_stays_typed_and_its_jobs_end_in_every_way() {
    let broker = TestBroker::open().unwrap();
    let queue: typed::Queue<String> = texts(&broker).clone();
    let ids = ["a", "b", "c", "d", "e"].map(|job| queue.job(&job.to_owned()).push().wait().unwrap());
    let take = || queue.take(Duration::ZERO).unwrap().unwrap();
    take().fail("busy").wait().unwrap();
    take().postpone(HOUR).wait().unwrap();
    take().reject("no").wait().unwrap();
    take().end("x".parse::<u8>().map(drop)).wait().unwrap();
    block_on(take().end_async(Ok::<_, String>(()))).unwrap();
    assert_eq!(ids.map(|id| queue.status(id).unwrap().name()), ["retrying", "retrying", "dead", "retrying", "done"]);
}

#[test]
fn async_test_asserts_pushed_jobs_and_advances_past_delays_and_retries() {
    let broker = TestBroker::open().unwrap();
    let queue = texts(&broker);
    block_on(async {
        let now = queue.job(&"now".to_owned()).priority(Priority::High).push().await.unwrap();
        let later = queue.job(&"later".to_owned()).delay(HOUR).push().await.unwrap();
        assert_eq!(queue.unfinished_jobs(9).unwrap()[0].value, "now");
        assert_eq!(queue.scheduled_jobs(9).unwrap()[0].value, "later");

        assert_eq!(queue.run_due_async(async |text, _| Err::<(), _>(text)).await.unwrap(), 1);
        broker.advance(2 * MINUTE);
        assert_eq!(queue.run_due_async(async |text, job| job.set_result(text)).await.unwrap(), 1);
        assert_eq!(queue.finished(now).await.unwrap(), JobStatus::Done { result: Some(b"now".to_vec()) });
        assert_eq!(queue.cancel_async(later).await.unwrap(), JobStatus::Cancelled);
    });
    broker.advance(HOUR);
    assert_eq!(queue.run_due(|_, _| ()).unwrap(), 0);
}

#[test]
fn job_of_another_type_fails_a_listing_and_is_rejected_by_a_worker() {
    let broker = TestBroker::open().unwrap();
    let queue = texts(&broker);
    let id = broker.queue("q").unwrap().job([0xff]).push().wait().unwrap();
    assert!(matches!(queue.unfinished_jobs(9).unwrap_err().kind(), ErrorKind::Serialization { .. }));
    block_on(queue.run_due_async(async |_, _| ())).unwrap();
    assert!(
        matches!(queue.status(id).unwrap(), JobStatus::Dead { last_failure, .. } if last_failure.contains("cannot be read"))
    );
}

#[cfg(feature = "cron")]
#[test]
fn test_advances_past_cron_times() {
    let broker = TestBroker::open().unwrap();
    let queue = texts(&broker);
    queue.cron("digest", "0 7 * * MON-FRI", "Europe/Berlin", &"digest".to_owned()).unwrap();
    let runs = [(); 7].map(|()| {
        broker.advance(24 * HOUR);
        queue.run_due(|text, _| assert_eq!(text, "digest")).unwrap()
    });
    assert_eq!(runs, [1, 1, 1, 0, 0, 1, 1], "from Wednesday to Tuesday");
}

#[tokio::test]
async fn plain_pushes_can_be_awaited_on_a_test_broker() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue("q").unwrap();
    queue.push("now").unwrap().await.unwrap();
    queue.push_after(Duration::from_secs(60), "later").unwrap().await.unwrap();
    assert_eq!(queue.run_due(|_| ()).unwrap(), 1);
    broker.advance(Duration::from_secs(61));
    assert_eq!(queue.run_due(|_| ()).unwrap(), 1);
}

#[cfg(feature = "cron")]
#[test]
fn serializer_cannot_give_a_recurring_job_a_reserved_header() {
    use thalweg::serialization::{AddedHeaders, Serializer, SerializerError};

    struct SetsId;

    impl Serializer<String> for SetsId {
        fn serialize(
            &self,
            _: &str,
            to: &mut AddedHeaders,
            id: &String,
            _: &mut Vec<u8>,
        ) -> Result<(), SerializerError> {
            to.add("__job.id", Some(id.as_bytes()));
            Ok(())
        }
    }

    let broker = TestBroker::open().unwrap();
    let queue = typed::Queue::<String>::new(broker.queue("q").unwrap(), SetsId, StringDeserializer);
    let error = queue.cron("digest", "0 7 * * *", "UTC", &"id".to_owned()).unwrap_err();
    assert!(error.to_string().contains("is reserved"), "{error}");
}
