//! Directories that commit 58814e4d wrote, opened by this version. `tests/fixtures/thalweg-58814e4d/HOW.md` describes them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::admin::{Severity, verify};
use thalweg::queue::{JobBrowser, JobId, JobState, JobStatus, Priority};
use thalweg::{Broker, FetchOptions, IsolationLevel, ReadOnlyBroker, Timestamp, TopicPartition};

use crate::archive::Archive;
use crate::opened::{Opened, complete, take_all, values};

const HOUR: Duration = Duration::from_secs(3600);
const FAR_FUTURE: Timestamp = 7_258_118_400_000;

/// The same data after a clean close, a kill and a power cut.
const NAMES: [&str; 3] = ["closed", "killed", "power_cut"];

fn archive(name: &str) -> Archive<'_> {
    Archive { commit: "58814e4d", name }
}

fn job_id(name: &str, job: &str) -> JobId {
    archive(name).job_id(job)
}

/// Includes the directories of the later releases, which wrote the same contents with their own code.
fn all() -> impl Iterator<Item = Opened> {
    NAMES
        .into_iter()
        .map(|name| Opened::new(archive(name)))
        .chain(crate::commit_e2b94075::data::all())
        .chain(crate::commit_b1bcdb67::data::all())
        .chain(crate::commit_3a0e6625::data::all())
        .chain(crate::commit_a97eaebf::data::all())
        .chain(crate::commit_2e802d38::data::all())
        .chain(crate::commit_b18ebf37::data::all())
}

/// Checks the statuses in the queue `states` that do not depend on the time.
fn assert_lasting_statuses(archive: Archive, status: impl Fn(&str) -> JobStatus) {
    let done = |result: Option<&[u8]>| JobStatus::Done { result: result.map(<[u8]>::to_vec) };
    for (job, expected) in [
        ("done", done(None)),
        ("done after a delay", done(None)),
        ("done with a result", done(Some(&[0xff, 0]))),
        ("done last", done(Some(b"last result"))),
        ("waiting", JobStatus::Waiting),
        ("cancelled", JobStatus::Cancelled),
        ("cancelled last", JobStatus::Cancelled),
        ("cancelled in the schedule", JobStatus::Cancelled),
        ("far future", JobStatus::Scheduled { due_at: FAR_FUTURE }),
    ] {
        assert_eq!(status(job), expected, "{archive:?}: {job}");
    }
    let dead = status("dead");
    let is_dead = matches!(&dead, JobStatus::Dead { attempts: 1, last_failure, .. } if last_failure == "malformed");
    assert!(is_dead, "{archive:?}: {dead:?}");
}

fn waiting(browser: &JobBrowser, queue: &str) -> Vec<String> {
    let jobs = browser.page(queue, JobState::Waiting, None, 100).unwrap().jobs;
    let mut jobs: Vec<_> = values(jobs.iter().flat_map(|job| &job.record)).into_iter().map(str::to_owned).collect();
    jobs.sort();
    jobs
}

/// Returns whether any segment of the data directory contains `text`.
fn is_in_a_segment(data: &Path, text: &str) -> bool {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = entries(data).flat_map(|partition| entries(&partition).collect::<Vec<_>>());
    let mut segments = files.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
    segments.any(|file| fs::read(file).unwrap().windows(text.len()).any(|bytes| bytes == text.as_bytes()))
}

#[test]
fn directories_open_whole_on_a_real_disk_and_clock() {
    for name in NAMES {
        let dir = archive(name).data();
        assert_eq!(dir.path().join(".kafka_cleanshutdown").is_dir(), name != "closed");
        for text in ["journaled 0", "journaled 1", "last result", "cancelled last"] {
            assert_eq!(is_in_a_segment(dir.path(), text), name != "power_cut", "{name}: {text}");
        }
        let broker = Broker::open(dir.path()).unwrap();
        let report = broker.recovery();
        assert!(report.is_whole() && report.clean == (name == "closed"), "{name}: {report}");
        assert_eq!(report.replayed_bytes > 0, name == "power_cut", "{name}: {report}");
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.clean && verification.worst() <= Some(Severity::Note), "{name}: {verification}");
        assert!(is_in_a_segment(dir.path(), "journaled 1") && !dir.path().join("thalweg.journal").exists());
    }
}

#[test]
fn read_only_broker_does_not_omit_what_only_the_journal_has() {
    let dir = archive("power_cut").data();
    let broker = ReadOnlyBroker::open(dir.path()).unwrap();
    let end = broker.partition(&TopicPartition::new("events", 0)).and_then(|partition| partition.high_watermark());
    assert!(matches!(end, Ok(5) | Err(_)), "{end:?}");
    let committed = broker.group("readers").map(|group| group.offsets[0].committed.as_ref().unwrap().offset());
    assert!(matches!(committed, Ok(4) | Err(_)), "{committed:?}");
    let is_paused = broker.browse_jobs().and_then(|browser| browser.queue("paused")).map(|queue| queue.is_paused);
    assert!(matches!(is_paused, Ok(true) | Err(_)), "{is_paused:?}");
}

#[test]
fn read_only_broker_shows_records_offsets_and_jobs() {
    for name in ["closed", "killed"] {
        let dir = archive(name).data();
        let broker = ReadOnlyBroker::open(dir.path()).unwrap();
        let partition = broker.partition(&TopicPartition::new("events", 0)).unwrap();
        assert_eq!((partition.log_start().unwrap(), partition.high_watermark().unwrap()), (1, 5), "{name}");
        let last = partition.fetch(4, &FetchOptions::new()).unwrap().decode(true).unwrap();
        assert_eq!(last.iter().next().unwrap().value(), Some(&b"journaled 2"[..]));
        assert_eq!(broker.group("readers").unwrap().offsets[0].committed.as_ref().unwrap().offset(), 4, "{name}");

        let browser = broker.browse_jobs().unwrap();
        assert_lasting_statuses(archive(name), |job| browser.job("states", job_id(name, job)).unwrap().status);
        assert_eq!(broker.dead_letters("states").unwrap()[0].job_id(), Some(job_id(name, "dead")));
        assert_eq!(waiting(&browser, "priorities"), ["high", "low", "normal"], "{name}");
        assert_eq!(waiting(&browser, "unique"), ["holder", "redriven", "replacement"], "{name}");
        let paused = browser.queues().unwrap().into_iter().filter(|queue| queue.is_paused);
        assert_eq!(paused.map(|queue| queue.name).collect::<Vec<_>>(), ["paused"], "{name}");
        #[cfg(feature = "cron")]
        assert_eq!(browser.recurring_jobs("recurring").unwrap().len(), 3, "{name}");
    }
}

#[test]
fn records_offsets_and_transactions_are_kept() {
    for opened in all() {
        let records = |topic, partition| opened.records(topic, partition, IsolationLevel::ReadCommitted);
        let expected = ["synced 1", "synced 2", "journaled 0", "journaled 2"];
        assert_eq!(values(&records("events", 0)), expected, "{:?}", opened.archive);
        assert_eq!(values(&records("events", 1)), ["journaled 1"], "{:?}", opened.archive);
        assert_eq!(values(&records("ledger", 0)), ["committed", "plain"], "{:?}", opened.archive);
        assert_eq!(
            [opened.committed("readers"), opened.committed("ledger")],
            [Some(4), Some(2)],
            "{:?}",
            opened.archive
        );
        let mut explicit = opened.broker.topic("events").unwrap().config().explicit_properties();
        explicit.sort();
        assert_eq!(explicit, [("max.message.bytes", "1048588".to_owned()), ("retention.ms", "-1".to_owned())]);
    }
}

#[test]
fn jobs_keep_their_ids_statuses_and_results() {
    for opened in all() {
        let (archive, queue) = (opened.archive, opened.broker.queue("states").unwrap());
        let status = |job: &str| queue.status(archive.job_id(job)).unwrap();
        assert_lasting_statuses(archive, status);
        let JobStatus::Scheduled { due_at } = status("scheduled") else { panic!("{archive:?}") };
        assert_eq!(due_at / 1000, opened.written_at / 1000 + 2 * 3600);
        let JobStatus::Retrying { attempts: 1, last_failure, .. } = status("retrying") else { panic!("{archive:?}") };
        assert_eq!(last_failure.as_deref(), Some("timed out"));
        let job = queue.unfinished_jobs(9).unwrap().pop().unwrap();
        assert_eq!((job.id, job.key.as_deref()), (archive.job_id("waiting"), Some(&b"key"[..])));
        assert_eq!(job.headers, [("trace".to_owned(), Some(b"7".to_vec()))]);

        // A close releases the running job, and a crash counts as an attempt.
        let running = if archive.name == "closed" { "running/1" } else { "running/2" };
        assert_eq!(complete(&queue), [running, "waiting/1"], "{archive:?}");
        opened.advance(2 * HOUR);
        assert_eq!(complete(&queue), ["retrying/2", "scheduled/1"], "{archive:?}");
        assert_eq!(status("scheduled"), JobStatus::Done { result: None });
        assert_eq!(opened.broker.redrive("states", |_| true, None).unwrap().sent, 1);
        assert_eq!(take_all(&queue)[0].id(), archive.job_id("dead"));
    }
}

#[test]
fn unique_keys_are_still_held() {
    for opened in all() {
        let (archive, queue) = (opened.archive, opened.broker.queue("unique").unwrap());
        let holder = |key: &str| {
            let pushed = queue.job(format!("new {key}")).unique(key).push().wait().unwrap();
            pushed.is_duplicate.then_some(pushed.id)
        };
        for (key, job) in [
            ("window", "in its window"),
            ("redriven", "redriven"),
            ("held", "holder"),
            ("later", "scheduled holder"),
            ("debounce", "replacement"),
        ] {
            assert_eq!(holder(key), Some(archive.job_id(job)), "{archive:?}: {key}");
        }
        assert_eq!(holder("freed"), None, "{archive:?}");
        assert_eq!(queue.status(archive.job_id("replaced")).unwrap(), JobStatus::Cancelled);
        assert_eq!(complete(&queue), ["holder/1", "new freed/1", "redriven/1", "replacement/1"], "{archive:?}");
        opened.advance(3 * HOUR);
        assert_eq!(holder("window"), None, "{archive:?}");
        assert_eq!(complete(&queue), ["new window/1", "scheduled holder/1"], "{archive:?}");
    }
}

#[test]
fn priorities_limits_and_pauses_still_apply() {
    for opened in all() {
        let (archive, queue) = (opened.archive, opened.broker.queue("priorities").unwrap());
        let first = queue.take(Duration::from_millis(10)).unwrap().unwrap();
        assert_eq!((first.id(), first.priority()), (archive.job_id("high"), Priority::High));
        let second = complete(&queue);
        assert_eq!(second.len(), 1, "{archive:?}: two jobs with one key may run");
        first.accept().wait().unwrap();
        opened.advance(Duration::ZERO);
        assert_eq!([second, complete(&queue)].concat(), ["normal/1", "low/1"], "{archive:?}");

        let paused = opened.broker.queue("paused").unwrap();
        assert!(paused.is_paused().unwrap() && complete(&paused).is_empty(), "{archive:?}");
        paused.resume().unwrap();
        assert_eq!(complete(&paused), ["held/1"], "{archive:?}");
    }
}

#[cfg(feature = "cron")]
#[test]
fn recurring_entries_continue_where_they_were() {
    use thalweg::queue::{MissedRuns, Recurrence};

    /// 2026-01-06 07:00 in Berlin.
    const TUESDAY_MORNING: Timestamp = 1_767_679_200_000;

    for opened in all() {
        let (archive, queue) = (opened.archive, opened.broker.queue("recurring").unwrap());
        let mut entries = queue.recurring_jobs().unwrap();
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        let [digest, hourly, paused] = <[_; 3]>::try_from(entries).unwrap();
        assert_eq!(digest.recurrence, Recurrence::cron("0 7 * * MON-FRI").time_zone("Europe/Berlin"));
        assert_eq!((digest.next_run, digest.last_job), (Some(TUESDAY_MORNING), None), "{archive:?}");
        let expected =
            Recurrence::every(HOUR).missed_runs(MissedRuns::UpTo(2)).allow_overlap().priority(Priority::High);
        assert_eq!((hourly.recurrence, hourly.last_job), (expected, Some(archive.job_id("tick"))), "{archive:?}");
        assert_eq!((&*paused.name, paused.is_paused, paused.next_run), ("paused", true, None), "{archive:?}");

        opened.advance(Duration::ZERO);
        assert_eq!(complete(&queue), ["tick/1"], "{archive:?}");
        opened.advance(18 * HOUR);
        assert_eq!(complete(&queue), ["digest/1", "tick/1", "tick/1"], "{archive:?}");
    }
}
