//! The heap and disk use of a queue over 30 virtual days and ten million jobs with all features. One job never finishes.
//!
//! Both should be within 10 % of those on day 10. Results and cancellations are synced, so set `THALWEG_BENCH_DIR` to a directory in memory.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

#[path = "../tests/heap/allocator.rs"]
mod heap;
mod support;

use std::path::Path;
use std::time::Duration;

use support::{Random, directory, size};
use thalweg::queue::{Delivery, End, Priority, Queue, QueueConfig, Recurrence};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{BrokerConfig, Durability};

const HOUR: Duration = Duration::from_secs(3600);

fn main() {
    let (days, steps_per_day, jobs_per_step) = size((30, 96, 3473), (2, 2, 100));
    let (dir, clock) = (directory(), SimulatedDisk::new().clock().clone());
    let broker = clock.open_broker(&dir.path().canonicalize().unwrap(), BrokerConfig::new()).unwrap();
    let config = QueueConfig::new().durability(Durability::Os).concurrency_per_key(2).max_attempts(2);
    let queue = broker.queue_with("jobs", config.rate_limit(100_000, HOUR).rate_limit_burst(50_000)).unwrap();
    queue.recurring("tick", Recurrence::every(HOUR), "plain").unwrap();
    let stuck = queue.job("never finishes").unique("stuck").push().wait().unwrap();
    let (mut random, mut pushed, mut runs, mut uses) = (Random::default(), 0, 0, Vec::new());
    println!("day      pushed        runs   heap KiB   disk KiB   (means over the day)");
    for day in 1..=days {
        let (mut heap, mut disk) = (0, 0);
        for _ in 0..steps_per_day {
            for _ in 0..jobs_per_step {
                pushed += 1;
                push(&queue, pushed, &mut random);
            }
            runs += queue.run_due(handle).unwrap();
            broker.redrive("jobs", |letter| letter.offset % 2 == 0, None).unwrap();
            broker.discard("jobs", |_| true).unwrap();
            clock.advance(24 * HOUR / steps_per_day);
            Background::of(&broker).run_due();
            Background::of(&broker).run().unwrap();
            (heap, disk) = (heap + heap::bytes_in_use() as u64, disk + size_of_files(dir.path()));
        }
        let [heap, disk] = [heap, disk].map(|sum| sum / u64::from(steps_per_day) / 1024);
        println!("{day:3} {pushed:11} {runs:11} {heap:10} {disk:10}");
        uses.push([heap as f64, disk as f64]);
    }
    assert!(!queue.status(stuck).unwrap().is_finished());
    if let Some(([heap, disk], [last_heap, last_disk])) = uses.get(9).zip(uses.last()) {
        println!("day {days} / day 10: heap {:.3}, disk {:.3}", last_heap / heap, last_disk / disk);
    }
}

fn push(queue: &Queue, number: u64, random: &mut Random) {
    let job = queue.job(match random.below(100) {
        0 => "rejected",
        1..3 => "fails once",
        3..25 => "has a result",
        _ => "plain",
    });
    let job = match random.below(20) {
        0 => job.unique(number.to_string()),
        1 => job.unique_for(number.to_string(), 6 * HOUR),
        2 => job.replace(format!("document {}", random.below(500))),
        3 => job.key(random.below(1000).to_string()),
        _ => job,
    };
    let job = match random.below(20) {
        0 => job.priority(Priority::High),
        1 => job.priority(Priority::Low),
        2 | 3 => job.delay(Duration::from_secs(random.below(48 * 3600))),
        _ => job,
    };
    let pushed = job.push().wait().unwrap();
    if random.below(50) == 0 {
        queue.cancel(pushed).unwrap();
    }
}

fn handle(job: &Delivery) -> thalweg::Result<End> {
    Ok(match job.value() {
        b"never finishes" => End::Postpone(HOUR),
        b"rejected" => End::Reject("no".to_owned()),
        b"fails once" if job.delivery_count() == 1 => End::Fail("busy".to_owned()),
        b"has a result" => job.set_progress(50).and(job.set_result([7; 100])).map(|()| End::Accept)?,
        _ => End::Accept,
    })
}

fn size_of_files(path: &Path) -> u64 {
    let entries = path.read_dir().map(|entries| entries.map(|entry| size_of_files(&entry.unwrap().path())).sum());
    entries.unwrap_or_else(|_| path.metadata().unwrap().len())
}
