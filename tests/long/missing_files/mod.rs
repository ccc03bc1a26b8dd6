//! Each file and each partition directory of a data directory that uses every feature is made missing, empty and unreadable.
//!
//! The oracle is an intact copy. While the item is away, every answer must equal the oracle's or be an error, and the broker does
//! its housekeeping, accepts what it can, and runs jobs. After the item is put back, nothing may be missing.
//!
//! `THALWEG_LONG` runs the whole table, `THALWEG_FULL` every fifth row, and the default a sample.

mod answers;
mod damage;
mod fixture;

use std::path::Path;
use std::time::Duration;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Broker, Severity, TopicPartition};

use answers::Answers;
use damage::{Damage, Item};
use fixture::{Ending, Fixture, QUEUES};

/// What an application sees in two runs on one directory, between which the item is put back.
#[derive(Debug, Default)]
struct Outcome {
    read_only: Answers,
    first_run: Answers,
    second_run: Answers,
    /// The jobs that ran in either run, sorted.
    jobs: Vec<String>,
    problems: Vec<String>,
}

fn run_jobs(broker: &Broker, disk: &SimulatedDisk, ran: &mut Vec<String>) {
    for _ in 0..2 {
        for queue in QUEUES {
            let _ = broker.queue(queue).and_then(|queue| queue.run_due(|job| ran.push(job.text().into_owned())));
        }
        disk.clock().advance(Duration::from_secs(5));
    }
}

fn run(fixture: &Fixture, damage: Option<(&Item, Damage)>) -> Outcome {
    let (dir, disk, mut outcome) = (tempfile::tempdir().unwrap(), SimulatedDisk::new(), Outcome::default());
    let data = fixture.copy_to(dir.path());
    if let Some((item, damage)) = damage {
        damage.apply(item, &data, &disk);
    }
    // The read-only tools use the real disk, so they do not see the errors of the simulated one.
    let is_real = damage.is_none_or(|(_, damage)| damage != Damage::DeviceError);
    let passes_verify = is_real && thalweg::verify(&data).is_ok_and(|found| found.worst() < Some(Severity::Error));
    if is_real {
        outcome.read_only = Answers::of_directory(&data, fixture);
    }
    let mut sent = Vec::new();
    match fixture.open(&data, &disk, Duration::ZERO) {
        Ok(broker) => {
            outcome.first_run = Answers::of_broker(&broker, fixture);
            if let Some(error) = outcome.first_run.first_error().filter(|_| passes_verify) {
                outcome.problems.push(format!("verify has passed, but {error}"));
            }
            let send = |(topic, number)| {
                (TopicPartition::new(topic, number), fixture::send(&broker, topic, number, answers::LATE))
            };
            sent.extend([("events", 0), ("events", 1), ("table", 0), ("idle", 0)].map(send));
            disk.clock().advance(fixture::UNTIL_DUE);
            run_jobs(&broker, &disk, &mut outcome.jobs);
            let _ = (Background::of(&broker).run(), broker.compact_now());
            let _ = broker.close();
        }
        // The broker cannot own a directory that it cannot lock.
        Err(_) if damage.is_some_and(|(item, _)| item.path == Path::new(".lock")) => {}
        Err(error) => outcome.problems.push(format!("the directory stays closed: {error}")),
    }

    if let Some((item, damage)) = damage {
        damage.undo(item, &data);
    }
    let disk = SimulatedDisk::new();
    let broker = fixture.open(&data, &disk, fixture::UNTIL_DUE + Duration::from_secs(60)).unwrap();
    if !broker.recovery().is_whole() {
        outcome.problems.push(format!("with the item back: {}", broker.recovery()));
    }
    run_jobs(&broker, &disk, &mut outcome.jobs);
    outcome.jobs.sort();
    outcome.second_run = Answers::of_broker(&broker, fixture);
    for (partition, offset) in sent {
        let records =
            broker.partition(&partition).and_then(|partition| answers::records(&partition)).unwrap_or_default();
        if offset.is_ok_and(|offset| !records.contains(&(offset, answers::LATE.to_owned()))) {
            outcome.problems.push(format!("{partition} lacks the record that it acknowledged while the item was away"));
        }
    }
    disk.kill_broker(broker);
    outcome
}

fn problems(found: Outcome, expected: &Outcome, item: &Item) -> Vec<String> {
    let mut problems = found.problems;
    problems.extend(found.read_only.wrong(&expected.read_only).map(|wrong| format!("read-only: {wrong}")));
    problems.extend(found.first_run.wrong(&expected.first_run));
    if !item.may_affect_idle_topic() {
        problems.extend(found.first_run.error("records of idle-0").map(|error| format!("unrelated topic: {error}")));
    }
    let afterwards = found.second_run.wrong(&expected.second_run).chain(found.second_run.first_error());
    problems.extend(afterwards.map(|wrong| format!("with the item back: {wrong}")));
    if found.jobs != expected.jobs {
        problems.push(format!("these jobs ran: {:?}", found.jobs));
    }
    problems
}

fn check_every_item(ending: Ending) {
    let fixture = Fixture::write(ending);
    let expected = run(&fixture, None);
    assert_eq!((&expected.problems, expected.first_run.first_error()), (&Vec::new(), None));
    assert_eq!(expected.jobs, fixture::JOBS_TO_RUN);
    let items = Item::all_in(fixture.path());
    let rows = items.iter().flat_map(|item| Damage::ALL.iter().map(move |damage| (item, *damage)));
    let stride = if crate::search_size::is_long_search() { 1 } else { crate::search_size::search_size(97, 5) };
    let mut failures = Vec::new();
    for (item, damage) in rows.filter(|(item, damage)| !item.is_empty || *damage != Damage::Empty).step_by(stride) {
        let row = format!("{} {damage:?}", item.path.display());
        let problems = problems(run(&fixture, Some((item, damage))), &expected, item);
        failures.extend(problems.iter().take(3).map(|problem| format!("{row}: {problem}")));
    }
    assert!(failures.is_empty(), "{ending:?}, {} items:\n{}", items.len(), failures.join("\n"));
}

#[test]
fn closed_directory_survives_the_absence_of_any_item() {
    check_every_item(Ending::Close);
}

#[test]
fn directory_with_a_journal_survives_the_absence_of_any_item() {
    check_every_item(Ending::PowerCut);
}

/// Without its journal and the guard that shows the journal's absence, a directory silently lacks records.
#[test]
fn negative_control_undetectable_loss_is_noticed() {
    let fixture = Fixture::write(Ending::PowerCut);
    let expected = run(&fixture, None);
    for name in ["thalweg.journal", ".kafka_cleanshutdown"] {
        std::fs::remove_dir_all(fixture.path().join(name)).unwrap();
    }
    let problems = problems(run(&fixture, None), &expected, &Item::all_in(fixture.path())[0]).join("\n");
    for subject in ["records of events-0", "status of cancelled last", "offsets of readers", "these jobs ran"] {
        assert!(problems.contains(subject), "{subject}: {problems}");
    }
}
