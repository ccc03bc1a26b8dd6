//! Directories that commit e2b94075 wrote, opened by this version. `tests/fixtures/thalweg-e2b94075/HOW.md` describes them.
//!
//! They also contain everything that those of commit 58814e4d do, and the tests of that commit check it.

use std::time::Duration;

use thalweg::admin::{Severity, clear_possible_losses, possible_losses, verify};
use thalweg::queue::JobStatus;
use thalweg::{Broker, BrokerConfig, IsolationLevel};

use crate::archive::Archive;
use crate::opened::{Opened, complete, take_all, values};

const HOUR: Duration = Duration::from_secs(3600);

const NAMES: [&str; 6] = ["closed", "killed", "power_cut", "backup", "restored_backup", "restored_replica"];

pub(super) fn archive(name: &str) -> Archive<'_> {
    Archive { commit: super::COMMIT, name }
}

/// Opens each directory, and then one that this version restores from the release's replica.
pub(crate) fn all() -> impl Iterator<Item = Opened> {
    let stored = NAMES.into_iter().map(|name| Opened::new(archive(name)));
    stored.chain(std::iter::once_with(super::replica::restored))
}

#[test]
fn directories_open_whole_on_a_real_disk_and_clock() {
    for name in NAMES {
        let (dir, has_crashed) = (archive(name).data(), ["killed", "power_cut"].contains(&name));
        assert_eq!(dir.path().join("thalweg.journal").exists(), has_crashed, "{name}");
        let broker = Broker::open(dir.path()).unwrap();
        let report = broker.recovery();
        assert!(report.is_whole() && report.clean != has_crashed, "{name}: {report}");
        assert_eq!(report.replayed_bytes > 0, name == "power_cut", "{name}: {report}");
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.clean && verification.worst() <= Some(Severity::Note), "{name}: {verification}");
        assert!(possible_losses(dir.path()).unwrap().is_empty(), "{name}");
    }
}

#[test]
fn purged_jobs_and_deleted_queues_do_not_return() {
    for opened in all() {
        let (archive, broker) = (opened.archive, &opened.broker);
        opened.advance(3 * HOUR);
        let purged = broker.queue("purged").unwrap();
        for job in ["purged", "purged from the schedule"] {
            assert_eq!(purged.status(archive.job_id(job)).unwrap(), JobStatus::Unknown, "{archive:?}: {job}");
        }
        let [job] = <[_; 1]>::try_from(take_all(&purged)).unwrap();
        assert_eq!(job.id(), archive.job_id("after the purge"), "{archive:?}");
        assert_eq!(job.traceparent(), Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"));
        assert_eq!(broker.dead_letters("purged").unwrap()[0].job_id(), Some(archive.job_id("dead before the purge")));
        assert!(!purged.job("new").unique("purged").push().wait().unwrap().is_duplicate, "{archive:?}");

        assert!(broker.topic("deleted").is_err() && broker.share_group("deleted").is_err(), "{archive:?}");
        let recreated = broker.queue("recreated").unwrap();
        recreated.status(archive.job_id("in recreated")).unwrap_err();
        recreated.job("new").unique("key").push().wait().unwrap();
        assert_eq!(complete(&recreated), ["after the deletion/1", "new/1"], "{archive:?}");
    }
}

#[test]
fn scheduled_records_arrive_on_time_unless_cancelled() {
    for opened in all() {
        let (archive, records) = (opened.archive, || opened.records("reminders", 1, IsolationLevel::ReadCommitted));
        let id = archive.id("reminder to cancel").parse().unwrap();
        assert!(opened.broker.cancel_scheduled(id).unwrap(), "{archive:?}");
        opened.advance(HOUR);
        assert!(records().is_empty(), "{archive:?}");
        opened.advance(HOUR);
        let records = records();
        assert_eq!(values(&records), ["reminder"], "{archive:?}");
        assert_eq!(records[0].key.as_deref(), Some(&b"key"[..]));
        assert!(records[0].headers.contains(&("trace".to_owned(), Some(b"7".to_vec()))), "{records:?}");
    }
}

#[test]
fn compacted_topic_keeps_its_records_and_gaps() {
    for opened in all() {
        let records = opened.records("compacted", 0, IsolationLevel::ReadCommitted);
        assert_eq!(values(&records), ["6", "7", "8", "9", "10", "11", "12", "13", "14"], "{:?}", opened.archive);
        assert!(records.iter().map(|record| record.offset).eq(6..15), "{:?}", opened.archive);
    }
}

/// A restored directory reuses the offset of that job, so only `thalweg.restores` keeps it from looking done.
#[test]
fn job_that_a_restore_has_lost_stays_unknown() {
    for opened in all().filter(|opened| !["closed", "killed", "power_cut"].contains(&opened.name)) {
        let (archive, queue) = (opened.archive, opened.broker.queue("restores").unwrap());
        let status = |job| queue.status(archive.job_id(job)).unwrap();
        if archive.name.starts_with("restored") {
            assert_eq!(status("after the restore"), JobStatus::Waiting, "{archive:?}");
        } else {
            queue.push("after the restore").unwrap().wait().unwrap();
        }
        assert_eq!(complete(&queue), ["after the restore/1", "before the copy/1"], "{archive:?}");
        assert_eq!(status("before the copy"), JobStatus::Done { result: None }, "{archive:?}");
        assert_eq!(status("after the copy"), JobStatus::Unknown, "{archive:?}");
    }
}

#[test]
fn possible_loss_and_dropped_job_stay_on_record() {
    let dir = archive("damaged").data();
    let [loss] = <[_; 1]>::try_from(clear_possible_losses(dir.path()).unwrap()).unwrap();
    assert_eq!((loss.found_at, loss.file.to_str()), (Some(1_767_610_860_000), Some("thalweg.journal")));
    assert!(possible_losses(dir.path()).unwrap().is_empty());

    let opened = Opened::with(archive("damaged"), dir, BrokerConfig::new());
    let queue = opened.broker.queue("jobs").unwrap();
    assert_eq!(complete(&queue), ["first/1", "last/1"]);
    opened.advance(Duration::ZERO);
    assert_eq!(queue.status(opened.archive.job_id("corrupt")).unwrap(), JobStatus::Unknown);
}

#[test]
fn tools_read_the_settings_that_the_application_last_used() {
    let settings = BrokerConfig::for_tool(archive("configured").data().path()).unwrap().to_properties();
    for (key, value) in [("store.max.bytes", "1073741824"), ("replica.interval.ms", "60000")] {
        assert!(settings.contains(&(key, value.to_owned())), "{key}: {settings:?}");
    }
}
