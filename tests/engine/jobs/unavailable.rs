//! Jobs and scheduled records while a part of their directory is away, and after it is back.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thalweg::admin::{self, RepairOptions};
use thalweg::queue::{JobId, JobState, JobStatus, Priority, Queue, QueueConfig};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, Durability, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition};

use super::world::{DAY, DONE, HOUR, MINUTE, Restart, SECOND, World, broker_config};
use crate::support::{overwrite, producer, tp};

const STORE: &str = "__thalweg_jobs-0";
/// The slot of the hour in which a simulated clock starts. That hour ends after 46 minutes.
const SLOT: &str = "__schedule-158";
const SEGMENT: &str = "00000000000000000000.log";

/// A closed data directory. Each open has a new disk, so that files can move in between.
struct Directory(tempfile::TempDir);

impl Directory {
    fn of(world: World) -> Self {
        Directory(world.stop(Restart::Close).1)
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    /// Opens the directory at `time` after the start of the test, and closes it after `run`.
    fn with_broker(&self, time: Duration, run: impl FnOnce(&Broker, &SimulatedDisk)) {
        let disk = SimulatedDisk::new();
        disk.clock().advance(time + SECOND); // the setup has taken some simulated time too
        let broker = disk.open_broker(self.data(), broker_config()).unwrap();
        Background::of(&broker).run_due();
        run(&broker, &disk);
        let is_whole = broker.recovery().is_whole();
        assert!(broker.close().is_ok() || !is_whole);
    }

    fn with_queue(&self, time: Duration, run: impl FnOnce(&Queue)) {
        self.with_broker(time, |broker, _| run(&broker.queue("q").unwrap()));
    }

    /// Moves `item` away during `run`. A segment is replaced by an empty file, and a topic file and its copies by garbage.
    fn without(&self, item: &str, run: impl FnOnce()) {
        let (path, away) = (self.data().join(item), self.0.path().join("away"));
        fs::rename(&path, &away).unwrap();
        if item.ends_with(".log") {
            fs::write(&path, "").unwrap();
        } else if let Some(topic) = item.strip_suffix(".topic") {
            fs::write(&path, "garbage").unwrap();
            let copies = (0..256).map(|number| self.data().join(format!("{topic}-{number}/thalweg-topic.copy")));
            copies.filter(|copy| copy.exists()).for_each(|copy| fs::write(copy, "garbage").unwrap());
        }
        run();
        fs::rename(&away, &path).unwrap();
    }

    fn stored_status(&self, id: JobId) -> thalweg::Result<JobStatus> {
        Ok(ReadOnlyBroker::open(self.data())?.browse_jobs()?.job("q", id)?.status)
    }
}

#[track_caller]
fn assert_fails_with<T>(result: thalweg::Result<T>, partition: &str) {
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains(partition), "{error}");
}

fn run_all(queue: &Queue) -> Vec<String> {
    let mut jobs = Vec::new();
    queue.run_due(|job| jobs.push(job.text().into_owned())).unwrap();
    jobs
}

fn schedule(w: &World, delay: Duration) {
    let at = w.now() + delay.as_millis() as i64;
    producer(&w.broker).schedule(ProducerRecord::new("t", "v"), at).unwrap().wait().unwrap();
}

fn sent(broker: &Broker) -> i64 {
    broker.partition(&tp(0)).unwrap().log_end().unwrap()
}

/// Defends D27, D28, D30.
#[test]
fn every_answer_is_right_or_an_error_and_each_job_runs_once() {
    let partitions =
        [STORE, SLOT, "q-0", "__priority-high.q-0", "dlq.q-0", "__consumer_offsets-0", "__share_group_state-0"];
    let items = partitions.into_iter().flat_map(|name| {
        [name.to_owned(), format!("{name}/{SEGMENT}"), format!("{}.topic", name.rsplit_once('-').unwrap().0)]
    });
    for item in items {
        println!("without {item}");
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        let push = |name: &str, priority, delay| {
            w.q.job(name).unique(name).priority(priority).delay(delay).push().wait().unwrap().id
        };
        let jobs = [
            ("due", Priority::Normal, SECOND),
            ("due high", Priority::High, SECOND),
            ("later", Priority::Normal, 10 * MINUTE),
            ("later high", Priority::High, 10 * MINUTE),
        ];
        let cancelled = jobs.map(|(name, priority, delay)| push(&format!("cancelled {name}"), priority, delay));
        let cancelled = [&cancelled[..], &[w.push("cancelled")]].concat();
        let jobs = jobs.map(|(name, priority, delay)| (name, push(name, priority, delay)));
        w.advance(2 * SECOND);
        for id in &cancelled {
            w.q.cancel(*id).unwrap();
        }
        let check_statuses = |status: &dyn Fn(JobId) -> thalweg::Result<JobStatus>| {
            assert!(jobs.iter().flat_map(|(_, id)| status(*id)).all(|status| !status.is_finished()));
            assert!(cancelled.iter().flat_map(|id| status(*id)).all(|status| status == JobStatus::Cancelled));
            assert!(status(dead).iter().all(|status| status.name() == "dead"));
        };

        let (dir, mut ran) = (Directory::of(w), Vec::new());
        dir.without(&item, || {
            if let Ok(browser) = ReadOnlyBroker::open(dir.data()).unwrap().browse_jobs() {
                check_statuses(&|id| Ok(browser.job("q", id)?.status));
            }
            dir.with_broker(11 * MINUTE, |broker, disk| {
                assert!(broker.dead_letters("q").iter().all(|letters| letters.len() == 1));
                assert!(broker.browse_jobs().queues().iter().all(|queues| queues.len() == 1));
                if let Ok(q) = broker.queue("q") {
                    check_statuses(&|id| q.status(id));
                    assert!(q.len().iter().all(|len| *len == 4), "{:?}", q.len());
                    let backlog = |group: thalweg::queue::ShareGroupDescription| {
                        group.partitions.iter().map(|it| it.backlog).sum()
                    };
                    assert!(q.describe().ok().and_then(backlog).is_none_or(|len: i64| len == 4));
                    for (name, id) in jobs {
                        assert!(q.job("second").unique(name).push().wait().iter().all(|pushed| pushed.id == id));
                    }
                    let _ = q.run_due(|job| ran.push(job.text().into_owned()));
                }
                // This is long enough for all outcomes to expire.
                for _ in 0..3 {
                    disk.clock().advance(DAY);
                    Background::of(broker).run_due();
                }
            });
        });
        dir.with_queue(3 * DAY + 12 * MINUTE, |q| ran.extend(run_all(q)));
        ran.sort();
        assert_eq!(ran, jobs.map(|(name, _)| name));
    }
}

/// The open that loads the partition must still record where a power cut has ended it.
#[test]
fn queue_with_a_damaged_partition_cannot_change_to_fsync() {
    let w = World::with(QueueConfig::new().topic(TopicConfig::new().segment_bytes(1 << 20)).durability(Durability::Os));
    for _ in 0..3 {
        w.push(&"x".repeat(600_000)); // each job has its own segment
    }
    let dir = Directory::of(w);
    fs::remove_file(dir.data().join("q-0").join(SEGMENT)).unwrap();
    dir.with_broker(SECOND, |broker, _| {
        let report = broker.recovery();
        assert!(report.failed.is_empty() && report.partitions.iter().any(|it| it.damage.is_some()), "{report:?}");
        let config = || broker.topic("q").unwrap().config().clone();
        assert_fails_with(broker.alter_topic("q", config().durability(Durability::Fsync)), "q-0");
        assert_eq!(config().get_durability(), Durability::Os);
    });
}

#[test]
fn unavailable_slot_fails_only_the_calls_that_depend_on_it() {
    let w = World::new();
    let hidden = w.q.job("hidden").delay(10 * MINUTE).push().wait().unwrap().id;
    let other = w.q.job("other").unique("other").delay(HOUR).push().wait().unwrap().id;
    let (plain, dir) = (w.push("plain"), Directory::of(w));
    dir.without(SLOT, || {
        assert_fails_with(dir.stored_status(hidden), "__schedule");
        assert_eq!([plain, other].map(|id| dir.stored_status(id).unwrap().name()), ["waiting", "scheduled"]);
        dir.with_queue(HOUR, |q| {
            assert_fails_with(q.status(hidden), SLOT);
            assert_fails_with(q.cancel(hidden), SLOT);
            assert_fails_with(q.finished(hidden).wait(), SLOT);
            assert_fails_with(q.job("new").unique("new").push().wait(), SLOT);
            assert_fails_with(q.len(), SLOT);
            assert_fails_with(q.scheduled_jobs(9), SLOT);
            assert!(q.job("again").unique("other").push().wait().unwrap().is_duplicate);
            assert_eq!(run_all(q), ["plain", "other"]);
            assert_eq!([plain, other].map(|id| q.status(id).unwrap()), [DONE, DONE]);
        });
    });
    dir.with_queue(HOUR + MINUTE, |q| assert_eq!((q.len().unwrap(), run_all(q)), (1, vec!["hidden".into()])));
}

/// Defends D32.
#[test]
fn unavailable_store_stops_deliveries_but_not_plain_pushes() {
    let w = World::new();
    let scheduled = w.q.push_after(HOUR, "later").unwrap().wait().unwrap();
    w.q.pause().unwrap();
    let dir = Directory::of(w);
    dir.without(STORE, || {
        dir.with_broker(MINUTE, |broker, _| {
            assert_fails_with(broker.cancel_scheduled(scheduled), STORE);
            for q in ["q", "new"].map(|name| broker.queue(name).unwrap()) {
                let pushed = q.job("plain").push().wait().unwrap();
                assert_fails_with(q.take(Duration::ZERO), STORE);
                assert_fails_with(q.cancel(pushed), STORE);
                assert_fails_with(q.is_paused(), STORE);
                assert_fails_with(q.resume(), STORE);
                #[cfg(feature = "cron")]
                assert_fails_with(q.recurring_jobs(), STORE);
            }
        });
    });
    dir.with_queue(HOUR, |q| {
        assert!(run_all(q).is_empty());
        q.resume().unwrap();
        assert_eq!(run_all(q), ["plain", "later"]);
    });
}

#[test]
fn directory_opens_without_space_to_replay_the_store() {
    fn size(path: &std::path::Path) -> u64 {
        let entries = fs::read_dir(path).map(|entries| entries.map(|entry| size(&entry.unwrap().path())).sum());
        entries.unwrap_or_else(|_| path.metadata().unwrap().len())
    }
    let config = || broker_config().store_reserve_bytes(0);
    let w = World::with_broker(config(), Default::default());
    let ids = ["a", "b", "c"].map(|job| w.push(job));
    Background::of(&w.broker).start_journal();
    w.q.run_due(|job| job.set_result([7; 30_000])).unwrap();
    let dir = Directory(tempfile::tempdir().unwrap());
    let cut = Cut { at: w.disk.operations(), survival: Survival::Nothing, seed: 0 };
    w.disk.cut(&cut).write(w.data(), dir.data()).unwrap();

    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(size(&dir.data()) + 20_000));
    let broker = disk.open_broker(dir.data(), config()).unwrap();
    assert_fails_with(broker.browse_jobs().job("q", ids[1]), STORE);
    drop(broker);
    dir.with_queue(MINUTE, |q| {
        assert_eq!(q.status(ids[1]).unwrap(), JobStatus::Done { result: Some(vec![7; 30_000]) })
    });
}

/// Defends D20.
#[test]
fn overdue_records_are_sent_once_by_the_open_that_can_send_them() {
    for item in [SLOT, "t-0", "t.topic", "__consumer_offsets-0"] {
        for away_until in [11 * MINUTE, HOUR, 256 * HOUR] {
            println!("without {item} for {away_until:?}");
            let w = World::new();
            w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            for delay in [SECOND, 10 * MINUTE, 512 * HOUR, away_until + HOUR] {
                schedule(&w, delay);
            }
            w.advance(SECOND);
            let dir = Directory::of(w);
            dir.without(item, || (0..2).for_each(|_| dir.with_broker(away_until, |_, _| ())));
            for (time, count) in [(away_until, 2), (away_until + MINUTE, 2), (away_until + HOUR, 3), (513 * HOUR, 4)] {
                dir.with_broker(time, |broker, _| assert_eq!(sent(broker), count, "at {time:?}"));
            }
        }
    }
}

#[test]
fn power_cut_while_a_skipped_slot_is_sent_loses_no_record() {
    let w = World::new();
    w.broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    schedule(&w, MINUTE);
    let dir = Directory::of(w);
    dir.without(SLOT, || dir.with_broker(HOUR, |_, _| ()));
    dir.with_broker(HOUR, |_, disk| {
        for at in 0..=disk.operations() {
            let after = Directory(tempfile::tempdir().unwrap());
            disk.cut(&Cut { at, survival: Survival::Nothing, seed: 0 }).write(dir.data(), after.data()).unwrap();
            after.with_broker(HOUR, |broker, _| assert!((1..=2).contains(&sent(broker)), "cut at {at}"));
        }
    });
}

#[test]
fn topic_deleted_while_the_schedule_is_unavailable_leaves_no_record_for_its_successor() {
    for item in [SLOT, "__schedule.topic"] {
        let w = World::new();
        w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        schedule(&w, 10 * MINUTE);
        let (at, dir) = (w.now() + 600_000, Directory::of(w));
        dir.without(item, || {
            dir.with_broker(MINUTE, |broker, _| {
                broker.delete_topic("t").unwrap();
                broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            });
        });
        dir.with_broker(2 * MINUTE, |broker, _| {
            producer(broker).schedule(ProducerRecord::new("t", "new"), at).unwrap().wait().unwrap();
        });
        dir.with_broker(HOUR, |broker, _| assert_eq!(sent(broker), 1, "{item}"));
    }
}

#[test]
fn repeated_topic_deletion_durably_drops_the_scheduled_records() {
    use thalweg::simulation::{Fault, OperationKind};
    for skipped in 0.. {
        let w = World::with_broker(broker_config().offsets_topic_durability(Durability::Os), Default::default());
        w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        schedule(&w, MINUTE);
        w.disk.fail(Fault::of(OperationKind::Sync).after(skipped));
        let has_failed = w.broker.delete_topic("t").is_err();
        w.disk.heal();
        // If the retry fails too, a partition has failed, and the next open completes the deletion.
        let w = if has_failed && w.broker.delete_topic("t").is_err() { w.restart(Restart::Kill) } else { w };
        let w = w.restart(Restart::PowerCut);
        w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        w.advance(MINUTE);
        assert_eq!(sent(&w.broker), 0, "sync {skipped}");
        if !has_failed {
            break;
        }
    }
}

#[test]
fn repair_of_lost_state_restarts_the_queue_and_reports_no_lost_job_as_done() {
    for (item, is_earlier_release) in [STORE, SLOT, "q-0"].into_iter().flat_map(|item| [(item, false), (item, true)]) {
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        let delayed = w.q.job("delayed").delay(MINUTE).push().wait().unwrap().id;
        w.advance(if item == "q-0" { MINUTE } else { SECOND });
        let dir = Directory::of(w);
        fs::remove_dir_all(dir.data().join(item)).unwrap();
        fs::create_dir(dir.data().join(item)).unwrap();
        admin::repair(dir.data(), &RepairOptions::new().accept_loss(true)).unwrap();
        if is_earlier_release {
            fs::remove_file(dir.data().join("thalweg.dropped-jobs")).unwrap();
        }
        let lost = if item == STORE { dead } else { delayed };
        for time in [2 * MINUTE, HOUR] {
            assert_ne!(dir.stored_status(lost).unwrap(), DONE, "{item}");
            dir.with_queue(time, |q| {
                let new = q.job("new").unique("key").delay(Duration::ZERO).push().wait().unwrap();
                assert!(run_all(q).contains(&"new".to_owned()));
                assert_eq!([new.id, lost].map(|id| q.status(id).unwrap()), [DONE, JobStatus::Unknown], "{item}");
            });
        }
    }
}

#[test]
fn queue_whose_files_are_all_away_keeps_its_cancellations() {
    let w = World::new();
    w.q.cancel(w.push("cancelled")).unwrap();
    w.push("waiting");
    let dir = Directory::of(w);
    let (file, away) = (dir.data().join("q.topic"), dir.0.path().join("q.topic"));
    fs::rename(&file, &away).unwrap();
    dir.without("q-0", || dir.with_broker(MINUTE, |_, _| ()));
    fs::rename(&away, &file).unwrap();
    dir.with_queue(MINUTE, |q| assert_eq!(run_all(q), ["waiting"]));
}

#[test]
fn dead_letter_of_a_priority_job_waits_while_its_queue_is_unreadable() {
    let w = World::new();
    let id = w.q.job("urgent").priority(Priority::High).push().wait().unwrap().id;
    w.take().reject("invalid").wait().unwrap();
    let dir = Directory(w.stop(Restart::Kill).1);
    dir.without("q.topic", || {
        dir.with_broker(MINUTE, |broker, _| {
            assert_fails_with(broker.queue_with("q", QueueConfig::new()), "q.topic");
            Background::of(broker).run_due();
        });
    });
    dir.with_broker(HOUR, |broker, _| {
        let queue = broker.queue("q").unwrap();
        assert!(run_all(&queue).is_empty());
        Background::of(broker).run_due();
        let letters = broker.dead_letters("q").unwrap();
        assert_eq!(Vec::from_iter(letters.iter().map(|letter| letter.job_id())), [Some(id)]);
        assert_eq!(queue.status(id).unwrap().name(), "dead");
    });
}

#[test]
fn priority_of_an_unreadable_queue_cannot_be_reset() {
    let w = World::new();
    w.q.job("urgent").priority(Priority::High).push().wait().unwrap();
    w.take().postpone(Duration::ZERO).wait().unwrap();
    let dir = Directory::of(w);
    dir.without("q.topic", || {
        dir.with_broker(MINUTE, |broker, _| {
            let high = [TopicPartition::new("__priority-high.q", 0)];
            assert_fails_with(broker.reset_share_group_offsets("q", &high, admin::OffsetReset::Latest), "q.topic");
        });
    });
    dir.with_queue(HOUR, |q| assert_eq!(run_all(q), ["urgent"]));
}

#[test]
fn delayed_job_that_is_newer_than_a_backup_is_unknown_in_it() {
    let (w, backup) = (World::new(), Directory(tempfile::tempdir().unwrap()));
    let push = || w.q.job("job").delay(MINUTE).push().wait().unwrap().id;
    push();
    w.broker.checkpoint(backup.data()).unwrap();
    let newer = push();
    assert_eq!(backup.stored_status(newer).unwrap(), JobStatus::Unknown);
    backup.with_queue(HOUR, |q| assert_eq!(q.status(newer).unwrap(), JobStatus::Unknown));
}

#[test]
fn unavailable_priority_leaves_the_other_jobs_usable() {
    const LOW: &str = "__priority-low.q-0";
    let w = World::new();
    let low = w.q.job("low").unique("low").priority(Priority::Low).push().wait().unwrap();
    let dir = Directory::of(w);
    dir.without(LOW, || {
        dir.with_queue(MINUTE, |q| {
            assert_fails_with(q.status(low), LOW);
            assert_fails_with(q.job("second").unique("low").push().wait(), LOW);
            assert_fails_with(q.unfinished_jobs(9), LOW);
            let plain = q.job("plain").push().wait().unwrap();
            q.take(Duration::ZERO).unwrap().unwrap().accept().wait().unwrap();
            assert_eq!(q.status(plain).unwrap(), DONE);
        });
    });
    dir.with_queue(2 * MINUTE, |q| assert_eq!(run_all(q), ["low"]));
}

#[test]
fn run_all_now_without_scheduled_jobs_does_not_need_every_priority() {
    let w = World::new();
    w.q.job("high").priority(Priority::High).push().wait().unwrap();
    let dir = Directory::of(w);
    dir.without("__priority-high.q-0", || {
        dir.with_queue(SECOND, |q| assert_eq!(q.run_all_now(JobState::Scheduled).unwrap(), 0));
    });
}

#[test]
fn run_now_of_a_cancelled_job_does_not_need_its_slot() {
    let w = World::new();
    let id = w.q.job("later").delay(10 * MINUTE).push().wait().unwrap().id;
    w.q.cancel(id).unwrap();
    let dir = Directory::of(w);
    dir.without(SLOT, || dir.with_queue(SECOND, |q| assert_eq!(q.run_now(id).unwrap(), JobStatus::Cancelled)));
}

#[test]
fn topic_whose_files_are_all_missing_keeps_its_outcomes_and_scheduled_jobs() {
    let w = World::new();
    let dead = w.q.job("dead").priority(Priority::High).push().wait().unwrap().id;
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    w.q.job("later").priority(Priority::High).delay(MINUTE).push().wait().unwrap();
    let due = w.q.job("due").priority(Priority::High).delay(SECOND).push().wait().unwrap().id;
    w.advance(2 * SECOND);
    let dir = Directory::of(w);
    let move_topic = |from: &std::path::Path, to: &std::path::Path| {
        for name in ["__priority-high.q.topic", "__priority-high.q-0"] {
            fs::rename(from.join(name), to.join(name)).unwrap();
        }
    };
    move_topic(&dir.data(), dir.0.path());
    assert_fails_with(dir.stored_status(due), "__priority-high.q");
    dir.with_broker(2 * MINUTE, |_, _| {});
    move_topic(dir.0.path(), &dir.data());
    dir.with_queue(3 * MINUTE, |q| {
        assert_eq!((q.status(dead).unwrap().name(), run_all(q)), ("dead", vec!["due".into(), "later".into()]))
    });
}

#[test]
fn job_in_a_batch_that_a_repair_drops_is_not_done() {
    for (item, delay) in [("q-0", None), (SLOT, Some(10 * MINUTE))] {
        let w = World::new();
        let push =
            |name| delay.map_or_else(|| w.push(name), |delay| w.q.job(name).delay(delay).push().wait().unwrap().id);
        let [lost, _] = ["lost", "kept"].map(push);
        let dir = Directory::of(w);
        overwrite(&dir.data().join(item).join(SEGMENT), 64, b"damage");
        admin::repair(dir.data(), &RepairOptions::new().drop_damaged(true)).unwrap();
        dir.with_broker(MINUTE, |broker, disk| {
            let q = broker.queue("q").unwrap();
            disk.clock().advance(10 * MINUTE);
            Background::of(broker).run_due();
            assert_eq!((run_all(&q), q.status(lost).unwrap()), (vec!["kept".into()], JobStatus::Unknown), "{item}");
        });
        assert_eq!(dir.stored_status(lost).unwrap(), JobStatus::Unknown, "{item}");
    }
}

#[test]
fn job_that_is_deleted_while_the_store_is_away_is_not_done() {
    for (time_until_close, clock_error) in [(Duration::ZERO, 0), (HOUR, 0), (HOUR, 5_400_000)] {
        let w = World::new();
        w.q.pause().unwrap();
        w.disk.clock().set_wall_clock(clock_error);
        let (deleted, dir) = (w.push("deleted"), Directory::of(w));
        dir.without(STORE, || {
            dir.with_broker(MINUTE, |broker, disk| {
                broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap();
                disk.clock().advance(time_until_close);
                Background::of(broker).run_due();
            });
        });
        assert_eq!(dir.stored_status(deleted).unwrap(), JobStatus::Unknown);
        dir.with_queue(2 * HOUR, |q| assert_eq!(q.status(deleted).unwrap(), JobStatus::Unknown));
    }
}

#[test]
fn store_that_is_cut_together_with_its_checkpoints_is_a_loss_that_outlasts_clearing() {
    for len in [0, 50] {
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        w.advance(SECOND);
        let dir = Directory::of(w);
        for (name, len) in [(SEGMENT, len), ("thalweg-checkpoint", 0), ("thalweg-checkpoint.copy", 0)] {
            fs::File::options().write(true).open(dir.data().join(STORE).join(name)).unwrap().set_len(len).unwrap();
        }
        assert_eq!(thalweg::verify(dir.data()).unwrap().worst(), Some(thalweg::Severity::Error), "{len}");
        // Without its group, the queue cannot store the loss itself.
        dir.without("__consumer_offsets-0", || dir.with_broker(MINUTE, |_, _| ()));
        assert_eq!(admin::clear_possible_losses(dir.data()).unwrap().len(), 1, "{len}");
        dir.with_queue(HOUR, |q| assert_eq!(q.status(dead).unwrap(), JobStatus::Unknown, "{len}"));
    }
}

#[test]
fn corrupt_last_job_fails_verify_even_after_a_power_cut() {
    let (w, dir) = (
        World::with_broker(broker_config().journal_max_bytes(0), Default::default()),
        Directory(tempfile::tempdir().unwrap()),
    );
    w.push("acknowledged");
    w.disk
        .cut(&Cut { at: w.disk.operations(), survival: Survival::Nothing, seed: 0 })
        .write(w.data(), dir.data())
        .unwrap();
    assert!(thalweg::verify(dir.data()).unwrap().worst() < Some(thalweg::Severity::Error));
    overwrite(&dir.data().join("q-0").join(SEGMENT), 70, b"?");
    assert_eq!(thalweg::verify(dir.data()).unwrap().worst(), Some(thalweg::Severity::Error));
}

#[test]
fn internal_topic_whose_files_are_all_missing_is_an_error_until_the_loss_is_accepted() {
    for (topic, partition) in [("__thalweg_jobs", STORE), ("__schedule", SLOT)] {
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        let delayed = w.q.job("delayed").delay(10 * MINUTE).push().wait().unwrap().id;
        w.advance(SECOND);
        let (dir, lost) = (Directory::of(w), if partition == STORE { dead } else { delayed });
        fs::remove_dir_all(dir.data().join(partition)).unwrap();
        fs::remove_file(dir.data().join(format!("{topic}.topic"))).unwrap();

        assert_eq!(thalweg::verify(dir.data()).unwrap().worst(), Some(thalweg::Severity::Error));
        assert_fails_with(dir.stored_status(lost), topic);
        dir.with_queue(MINUTE, |q| assert_fails_with(q.status(lost), topic));
        assert_eq!(admin::repair(dir.data(), &RepairOptions::new()).unwrap().left.len(), 1);

        admin::repair(dir.data(), &RepairOptions::new().accept_loss(true)).unwrap();
        dir.with_broker(2 * MINUTE, |broker, disk| {
            let q = broker.queue("q").unwrap();
            disk.clock().advance(HOUR);
            assert_eq!(q.status(lost).unwrap(), JobStatus::Unknown, "{topic}");
        });
    }
}

#[test]
fn backup_that_has_lost_its_whole_job_store_fails_verify() {
    let (w, backup) = (World::new(), Directory(tempfile::tempdir().unwrap()));
    w.q.cancel(w.push("cancelled")).unwrap();
    w.broker.checkpoint(backup.data()).unwrap();
    assert!(thalweg::verify(backup.data()).unwrap().worst() < Some(thalweg::Severity::Warning));
    fs::remove_dir_all(backup.data().join(STORE)).unwrap();
    fs::remove_file(backup.data().join("__thalweg_jobs.topic")).unwrap();
    assert_eq!(thalweg::verify(backup.data()).unwrap().worst(), Some(thalweg::Severity::Error));
}

#[test]
fn queue_that_is_deleted_without_its_delivery_state_can_be_created_again() {
    let w = World::new();
    w.q.job("old").priority(Priority::High).push().wait().unwrap();
    let dir = Directory::of(w);
    dir.without("__share_group_state-0", || dir.with_broker(SECOND, |broker, _| broker.delete_topic("q").unwrap()));
    dir.with_queue(MINUTE, |queue| {
        queue.job("new").unique("key").push().wait().unwrap();
        assert_eq!(run_all(queue), ["new"]);
    });
}

#[test]
fn successor_waits_while_the_job_that_it_replaces_may_be_unavailable() {
    let w = World::new();
    w.q.job("old").replace("key").priority(Priority::Low).push().wait().unwrap();
    w.q.job("new").replace("key").push().detach();
    let dir = Directory(w.stop(Restart::Kill).1);
    dir.without("__priority-low.q-0", || dir.with_queue(MINUTE, |q| _ = q.run_due(|_| ())));
    dir.with_queue(2 * MINUTE, |q| assert_eq!(run_all(q), ["new"]));
}

#[test]
fn finished_job_is_not_replaced_while_the_delivery_state_is_unavailable() {
    let w = World::new();
    let done = w.q.job("old").replace("key").push().wait().unwrap();
    w.run_all();
    w.q.job("new").replace("key").push().wait().unwrap();
    let dir = Directory::of(w);
    dir.without("__share_group_state-0", || dir.with_broker(MINUTE, |_, _| ()));
    dir.with_queue(2 * MINUTE, |q| assert_eq!(q.status(done).unwrap(), DONE));
}

/// Only its record can show that the schedule has already sent a job, and the search for such records needs the store.
#[test]
fn finished_jobs_are_kept_while_the_store_is_unavailable() {
    let w = World::with(QueueConfig::new().topic(TopicConfig::new().retention(Some(Duration::ZERO))));
    w.q.job("job").delay(SECOND).push().wait().unwrap();
    w.advance(2 * SECOND);
    assert_eq!(w.run_all(), ["job"]);
    let dir = Directory::of(w);
    let assert_log_start = |expected| {
        dir.with_broker(MINUTE, |broker, _| {
            broker.enforce_retention().unwrap();
            assert_eq!(broker.partition(&TopicPartition::new("q", 0)).unwrap().log_start().unwrap(), expected);
        })
    };
    dir.without(STORE, || assert_log_start(0));
    assert_log_start(1);
}

/// Defends D27.
#[test]
fn lost_job_does_not_inherit_the_success_of_the_job_at_its_offset() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    let lost = w.push("lost");
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    let dir = Directory(tempfile::tempdir().unwrap());
    let cut = Cut { at: w.disk.operations(), survival: Survival::Nothing, seed: 0 };
    w.disk.cut(&cut).write(w.data(), dir.data()).unwrap();
    dir.without(STORE, || {
        dir.with_queue(MINUTE, |q| assert_eq!(q.push("next").unwrap().wait().unwrap().offset, 0));
    });
    dir.with_queue(2 * MINUTE, |q| {
        assert_eq!(run_all(q), ["next"]);
        assert_ne!(q.status(lost).unwrap(), DONE);
    });
}

#[test]
fn interrupted_first_write_to_a_partition_leaves_finished_jobs_done() {
    let w = World::new();
    let id = w.push("job");
    assert_eq!(w.run_all(), ["job"]);
    w.advance(SECOND);
    w.q.job([7; 3000]).priority(Priority::High).push().wait().unwrap();
    let (disk, dir) = w.stop(Restart::Kill);
    let segment = dir.path().join("data/__priority-high.q-0/00000000000000000000.log");
    overwrite(&segment, 512, &[0; 512]); // a sector that has not reached the device
    disk.clock().advance(SECOND);
    let w = World::open(disk, dir);
    assert!(w.broker.recovery().partitions.iter().any(|found| found.cut.is_some()));
    assert_eq!(w.q.status(id).unwrap(), JobStatus::Done { result: None });
    assert_eq!(w.restart(Restart::Close).q.status(id).unwrap(), JobStatus::Done { result: None });
}
