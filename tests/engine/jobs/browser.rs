//! Counting and paging through jobs, in the owner's process, through a connection, and from the files.

use std::time::Duration;

use thalweg::queue::{BrowsedJob, End, JobBrowser, JobId, JobState, JobStatus, Priority, QueueConfig};
use thalweg::{Broker, Connection, ErrorKind, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns all jobs in a state, read in pages of `page_len`.
fn list(browser: &JobBrowser, state: JobState, page_len: usize) -> Vec<BrowsedJob> {
    let (mut jobs, mut after) = (Vec::new(), None);
    loop {
        let page = browser.page("mails", state, after, page_len).unwrap();
        assert!(page.jobs.len() <= page_len);
        jobs.extend(page.jobs);
        let Some(next) = page.next else { return jobs };
        after = Some(next.to_string().parse().unwrap());
    }
}

fn values(jobs: &[BrowsedJob]) -> Vec<&str> {
    jobs.iter().map(|job| str::from_utf8(job.record.as_ref().unwrap().value.as_ref().unwrap()).unwrap()).collect()
}

#[test]
fn live_and_stored_browsers_agree_with_what_was_done_to_each_job() {
    let dir = tempfile::tempdir().unwrap();
    let connection = Connection::from(Broker::open(dir.path()).unwrap());
    let broker = connection.broker().unwrap();
    broker.create_topic("plain", 1, TopicConfig::new()).unwrap();
    let queue = broker.queue_with("mails", QueueConfig::new().retry_backoff(HOUR)).unwrap();
    let job = |value: &str| queue.job(value).header("h", "v");
    let push = |value: &str| job(value).push().wait().unwrap().id;
    let ended = ["dead 1", "done", "retrying 1", "dead 2", "redriven", "discarded", "retrying 2", "dead 3"].map(push);
    let end = |job: &thalweg::queue::Delivery| match &job.text()[..3] {
        "don" => End::Accept,
        "ret" => End::Fail("busy".to_owned()),
        _ => End::Reject("never".to_owned()),
    };
    queue.run_due(end).unwrap();
    queue.finished(ended[7]).wait().unwrap();
    let letter = |id: JobId| [broker.browse_jobs().job("mails", id).unwrap().dead_letter.unwrap()];
    let (redriven, discarded) = (letter(ended[4]), letter(ended[5]));
    assert_eq!(connection.redrive_at("mails", &redriven).unwrap().sent, 1);
    assert_eq!(connection.discard_at("mails", &discarded).unwrap(), 1);
    let [_, cancelled, _] = ["waiting 1", "cancelled", "waiting 2"].map(push);
    job("low").priority(Priority::Low).push().wait().unwrap();
    job("high").priority(Priority::High).push().wait().unwrap();
    let delayed = [("in 9 days", 216), ("in an hour", 1), ("never", 2), ("in a day", 24)];
    let delayed = delayed.map(|(value, hours)| job(value).delay(hours * HOUR).push().wait().unwrap().id);
    for id in [cancelled, delayed[2]] {
        assert_eq!(queue.cancel(id).unwrap(), JobStatus::Cancelled);
    }
    queue.pause().unwrap();

    let check = |browser: JobBrowser| {
        let summary = browser.queue("mails").unwrap();
        assert_eq!(
            [summary.waiting, summary.running, summary.retrying, summary.scheduled.unwrap(), summary.dead],
            [5, 0, 2, 3, 3]
        );
        assert!(summary.is_paused && summary.oldest.is_some());
        assert_eq!(
            Vec::from_iter(browser.queues().unwrap().into_iter().map(|queue| (queue.name, queue.dead))),
            [("mails".to_owned(), 3)]
        );
        for (state, status, expected) in [
            (JobState::Waiting, "waiting", &["high", "redriven", "waiting 1", "waiting 2", "low"][..]),
            (JobState::Running, "running", &[]),
            (JobState::Retrying, "retrying", &["retrying 1", "retrying 2"]),
            (JobState::Scheduled, "scheduled", &["in an hour", "in a day", "in 9 days"]),
            (JobState::Dead, "dead", &["dead 3", "dead 2", "dead 1"]),
        ] {
            for page_len in [1, 2, 1000] {
                assert_eq!(values(&list(&browser, state, page_len)), expected, "{state:?} in pages of {page_len}");
            }
            for listed in list(&browser, state, 10) {
                let whole = browser.job("mails", listed.id.unwrap()).unwrap();
                assert_eq!(
                    (listed.status.name(), whole.status.name(), whole.priority),
                    (status, status, listed.priority)
                );
                assert_eq!(whole.record.as_ref().unwrap().headers, [("h".to_owned(), Some(b"v".to_vec()))]);
                assert_eq!(values(&[whole]), values(&[listed]));
            }
        }
        for (id, status) in
            [(ended[1], "done"), (ended[5], "dead"), (cancelled, "cancelled"), (delayed[2], "cancelled")]
        {
            let job = browser.job("mails", id).unwrap();
            assert_eq!((job.status.name(), job.record), (status, None));
        }
        assert_eq!(browser.dead_letter("mails", redriven[0]).unwrap(), None);
        assert!(matches!(browser.queue("plain").unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
        assert!(browser.page("mails", JobState::Dead, None, 0).is_err());
    };
    check(broker.browse_jobs());
    if let Ok(other) = Broker::connect(dir.path()) {
        check(other.browse_jobs()); // not every platform has the socket
    }
    connection.close().unwrap();
    check(ReadOnlyBroker::open(dir.path()).unwrap().browse_jobs().unwrap());
    check(Broker::open(dir.path()).unwrap().browse_jobs());
}

#[test]
fn page_has_running_jobs_with_their_progress_and_only_the_start_of_a_value() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue("mails").unwrap();
    queue.push_all([vec![b'x'; 5000], vec![b'y']]).unwrap().wait().unwrap();
    let running = queue.take(HOUR).unwrap().unwrap();
    running.set_progress("half").unwrap();
    let jobs = list(&broker.browse_jobs(), JobState::Running, 10);
    assert_eq!((values(&jobs), jobs[0].value_len), (vec![&*"x".repeat(256)], 5000));
    assert!(matches!(&jobs[0].status, JobStatus::Running { progress: Some(text), .. } if text == "half"));
    assert_eq!(values(&list(&broker.browse_jobs(), JobState::Waiting, 10)), ["y"]);
}

#[test]
fn stored_browser_lists_a_due_record_of_a_queue_without_an_index() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue("mails").unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.schedule(ProducerRecord::new("mails", "due"), 1).unwrap().wait().unwrap();
    queue.take(HOUR).unwrap().unwrap().fail("busy").wait().unwrap();
    broker.close().unwrap();

    let browser = ReadOnlyBroker::open(dir.path()).unwrap().browse_jobs().unwrap();
    let jobs = list(&browser, JobState::Retrying, 10);
    assert_eq!(values(&jobs), ["due"]);
    assert_eq!(browser.job("mails", jobs[0].id.unwrap()).unwrap().status.name(), "retrying");
}

#[test]
fn listing_scheduled_jobs_indexes_only_a_queue_that_has_some() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.queue("mails").unwrap().push("now").unwrap().wait().unwrap();
    broker.queue("other").unwrap().job("later").delay(HOUR).push().wait().unwrap();
    let browser = broker.browse_jobs();
    assert_eq!(list(&browser, JobState::Scheduled, 10), []);
    assert_eq!(browser.queue("mails").unwrap().scheduled, None, "only an index has the count");

    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.schedule(ProducerRecord::new("mails", "later"), 4_000_000_000_000).unwrap().wait().unwrap();
    assert_eq!(values(&list(&browser, JobState::Scheduled, 10)), ["later"]);
    assert_eq!(browser.queue("mails").unwrap().scheduled, Some(1));
}

#[test]
#[cfg(unix)]
fn open_waits_for_a_borrowed_directory_but_not_for_an_application() {
    let dir = tempfile::tempdir().unwrap();
    let opener = Broker::borrow(dir.path(), |broker| {
        let path = dir.path().to_owned();
        let opener = std::thread::spawn(move || Broker::open(path));
        std::thread::sleep(Duration::from_millis(200));
        assert!(!opener.is_finished());
        broker.queue("mails").unwrap().push("from the tool").unwrap().wait().unwrap();
        opener
    });
    let application = opener.unwrap().join().unwrap().unwrap();
    assert_eq!(application.queue("mails").unwrap().len().unwrap(), 1);
    for error in [Broker::borrow(dir.path(), |_| ()).unwrap_err(), Broker::open(dir.path()).unwrap_err()] {
        assert!(matches!(error.kind(), ErrorKind::DirectoryLocked { .. }), "{error}");
    }
}

#[test]
fn job_whose_dead_letter_is_not_written_yet_is_counted_and_shown() {
    for _ in 0..10 {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let queue = broker.queue("mails").unwrap();
        let id = queue.job("mail").push().wait().unwrap().id;
        queue.take(HOUR).unwrap().unwrap().reject("refused").wait().unwrap();
        broker.close().unwrap(); // races with the writer of the dead letter
        let browser = ReadOnlyBroker::open(dir.path()).unwrap().browse_jobs().unwrap();
        let summary = browser.queue("mails").unwrap();
        let listed = [JobState::Waiting, JobState::Dead].map(|state| list(&browser, state, 9).len() as u64);
        assert!(listed == [summary.waiting, summary.dead] && listed != [0, 0], "{summary:?}");
        assert_eq!(browser.job("mails", id).unwrap().record.unwrap().value.unwrap(), b"mail");
    }
}
