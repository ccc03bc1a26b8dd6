//! Pushers and workers in other processes, which outlive the owners of their directory. The socket is in memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{env, fs};

use thalweg::queue::{Delivery, JobId, JobStatus, Priority, Queue, QueueConfig};
use thalweg::scheduler::{self, Outcome, Simulation, thread};
use thalweg::simulation::{Cut, SimulatedDisk, Survival, kill_socket, lose_connections};
use thalweg::{Broker, BrokerConfig, Connection, ConnectionConfig, Durability};

use crate::process::lock;
use crate::random::{below, millis, one_in, pick};
use crate::search_size::search_size;
use crate::variables::Variables;

const JOBS: usize = 24;
const LONG: Duration = Duration::from_secs(1800);

/// What happens to an owner. A run has the events up to one of these, and each weakens the promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Each job runs exactly once, and uses one attempt.
    Close,
    /// A job can run again, but never beside itself or another one with its key.
    Kill,
    /// The owner takes the worker for dead, and may start its job elsewhere. No job is lost or stored twice.
    LostConnections,
    /// The same, because the record of a delivery can be lost.
    PowerCut,
}

const EVENTS: [Event; 4] = [Event::Close, Event::Kill, Event::LostConnections, Event::PowerCut];

#[derive(Default)]
struct Runs {
    /// The id of each delivery of a payload.
    ids: BTreeMap<String, Vec<JobId>>,
    running_keys: Vec<Vec<u8>>,
    overlaps: usize,
}

/// Prints an event if `THALWEG_SHOW` asks for the history.
fn show(event: std::fmt::Arguments<'_>) {
    if env::var_os("THALWEG_SHOW").is_some_and(|shown| shown == "history") {
        println!("{:11.6} {event}", scheduler::elapsed().as_secs_f64());
    }
}

struct Owner {
    data: PathBuf,
    disk: SimulatedDisk,
    broker: Broker,
}

impl Owner {
    fn open(data: PathBuf, disk: SimulatedDisk) -> Self {
        let settings =
            ["offsets.topic.num.partitions", "share.coordinator.state.topic.num.partitions"].map(|key| (key, "1"));
        let config = BrokerConfig::from_properties(settings.into_iter().chain([("store.reserve.bytes", "0")])).unwrap();
        show(format_args!("open"));
        disk.set_sync_time(millis(&[0, 1, 5]));
        Owner { broker: disk.open_broker_with_socket(&data, config).unwrap(), data, disk }
    }

    fn after(self, event: Event) -> Self {
        let Owner { data, mut disk, broker } = self;
        show(format_args!("{event:?}"));
        match event {
            Event::LostConnections => {
                lose_connections(&data);
                return Owner { data, disk, broker };
            }
            Event::Close => broker.close().unwrap(),
            Event::Kill | Event::PowerCut => {
                kill_socket(&data, || disk.kill());
                let _ = broker.close(); // ends the threads of a dead process
            }
        }
        if event == Event::PowerCut {
            let mut survived =
                disk.cut(&Cut { at: disk.operations(), survival: pick(Survival::ALL), seed: below(1 << 20) as u64 });
            fs::remove_dir_all(&data).unwrap();
            assert!(survived.write(&data, &data).unwrap());
            disk = SimulatedDisk::after(&survived);
        }
        disk.restart();
        thread::sleep(millis(&[0, 1, 300, 3000, 20_000]));
        Owner::open(data, disk)
    }
}

fn connect(data: &Path) -> (Queue, Connection) {
    let connection = Broker::connect_with(data, ConnectionConfig::new().reconnect_timeout(LONG)).unwrap();
    (connection.queue("jobs").unwrap(), connection)
}

fn handle(job: &Delivery, runs: &Mutex<Runs>) {
    let (key, payload, id) = (job.key().unwrap().to_vec(), job.text().into_owned(), job.id());
    show(format_args!("start {payload}, {id}, {}, delivery {}", String::from_utf8_lossy(&key), job.delivery_count()));
    {
        let mut runs = lock(runs);
        runs.overlaps += usize::from(runs.running_keys.contains(&key));
        runs.running_keys.push(key.clone());
        runs.ids.entry(payload.clone()).or_default().push(id);
    }
    thread::sleep(millis(&[0, 0, 2, 100, 1000, 4000]));
    show(format_args!("end {payload}, {:?}", job.stop_cause()));
    job.set_result(payload).unwrap();
    let mut runs = lock(runs);
    let index = runs.running_keys.iter().position(|running| *running == key).unwrap();
    runs.running_keys.swap_remove(index);
}

fn push(queue: &Queue, number: usize) -> JobId {
    thread::sleep(millis(&[0, 0, 1, 100, 1000]));
    let (payload, key) = (number.to_string(), format!("key-{}", below(4)));
    let job = || queue.job(&payload).key(&key);
    match below(5) {
        0 => queue.job_id(&queue.push_with_key(&key, &payload).unwrap().wait().unwrap()).unwrap(),
        1 => job().priority(pick(&[Priority::High, Priority::Low])).push().wait().unwrap().id,
        2 => job().delay(millis(&[1, 2000])).push().wait().unwrap().id,
        3 => job().unique(&payload).push().wait().unwrap().id,
        _ => job().push().wait().unwrap().id,
    }
}

fn scenario(data: PathBuf, worst: Event, promised: Event) {
    let durability = if worst == Event::PowerCut {
        Durability::Fsync
    } else {
        pick(&[Durability::Os, Durability::Interval, Durability::Fsync])
    };
    let attempts = [1, 3, 20, 20][worst as usize];
    let config =
        QueueConfig::new().one_at_a_time_by_key().durability(durability).max_attempts(attempts).job_timeout(LONG);
    let (mut owner, runs) = (Owner::open(data.clone(), SimulatedDisk::new()), Mutex::<Runs>::default());
    owner.broker.queue_with("jobs", config).unwrap();
    let [pusher, workers @ ..] = [(); 3].map(|()| connect(&data));
    let (owner, ids) = thread::scope(|scope| {
        for (queue, _) in &workers {
            scope.spawn(|| queue.work(2, |job| handle(job, &runs)).unwrap());
        }
        let pushing = scope.spawn(|| Vec::from_iter((0..JOBS).map(|number| push(&pusher.0, number))));
        for _ in 0..=below(8) {
            thread::sleep(if one_in(2) {
                Duration::from_micros(below(30_000) as u64)
            } else {
                millis(&[100, 1000, 2000])
            });
            owner = owner.after(pick(&[worst, pick(&EVENTS[..=worst as usize])]));
        }
        let ids = pushing.join().unwrap();
        for (number, id) in ids.iter().enumerate() {
            let result = Some(number.to_string().into_bytes());
            assert_eq!(
                pusher.0.finished(*id).wait_timeout(LONG).unwrap(),
                JobStatus::Done { result },
                "D34: job {number} after {worst:?}"
            );
        }
        workers.iter().for_each(|(queue, _)| _ = queue.close(LONG).unwrap());
        (owner, ids)
    });
    let runs = runs.into_inner().unwrap();
    for (number, id) in ids.iter().enumerate() {
        let delivered = &runs.ids[&number.to_string()];
        assert!(
            delivered.iter().all(|delivered| delivered == id),
            "D33: job {number} was stored twice after {worst:?}"
        );
        assert!(Event::Close < promised || delivered.len() == 1, "D34: job {number} has run {} times", delivered.len());
    }
    assert!(
        Event::Kill < promised || runs.overlaps == 0,
        "D34: two jobs with one key have run at once after {worst:?}"
    );
    assert!(owner.broker.dead_letters("jobs").unwrap().is_empty());
    [pusher].into_iter().chain(workers).for_each(|(_, connection)| connection.close().unwrap());
    owner.broker.close().unwrap();
}

fn run(seed: u64, worst: Event, promised: Event) -> Outcome {
    let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (data, time_slice) = (root.path().join("data"), [10, 30, 100, 300, 1000][seed as usize % 5]);
    let stall_max = Duration::from_millis([0, 0, 4][seed as usize % 3]);
    Simulation { time_slice, stall_max, ..Simulation::new(seed) }.run(move || {
        scheduler::move_wall_clock(pick(&[0, 2_795_000])); // the schedule moves its entries 2,800 seconds from now
        scenario(data, worst, promised);
    })
}

/// Defends D34.
#[test]
fn connected_workers_keep_their_jobs_and_keys_across_owners() {
    let Variables { seeds, failures_max, .. } = Variables::read(search_size(8, 200));
    let failures = seeds.filter_map(|seed| {
        let worst = EVENTS[seed as usize % EVENTS.len()];
        Some(format!("seed {seed} failed: {}", run(seed, worst, worst).failure?.replace('\n', " ")))
    });
    let failures: Vec<_> = failures.take(failures_max).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn repeated_run_is_found() {
    let mut failures = (0..100).filter_map(|seed| run(seed, Event::LostConnections, Event::Close).failure);
    assert!(failures.next().unwrap().contains("has run"));
}

#[test]
fn first_push_waits_for_the_owner_as_long_as_any_other_call() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let outcome = Simulation::new(0).run(move || {
        let Owner { data, disk, broker } = Owner::open(data, SimulatedDisk::new());
        let (queue, connection) = connect(&data);
        broker.close().unwrap();
        let pushing = thread::spawn(move || queue.push("job").unwrap().wait().unwrap());
        thread::sleep(LONG / 2);
        let owner = Owner::open(data, disk);
        pushing.join().unwrap();
        assert_eq!(connection.queue("jobs").unwrap().len().unwrap(), 1);
        connection.close().unwrap();
        owner.broker.close().unwrap();
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn timeout_counts_although_the_connection_closes() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let outcome = Simulation::new(0).run(move || {
        let (owner, second) = (Owner::open(data.clone(), SimulatedDisk::new()), Duration::from_secs(1));
        let local = owner.broker.queue_with("jobs", QueueConfig::new().job_timeout(second).max_attempts(1)).unwrap();
        let (id, (queue, connection)) = (local.job("hangs").push().wait().unwrap().id, connect(&data));
        let worker = thread::spawn(move || queue.work(1, |_| thread::sleep(10 * second)));
        thread::sleep(3 * second);
        connection.close().unwrap();
        assert_eq!(local.finished(id).wait_timeout(second).unwrap().name(), "dead");
        let _ = worker.join().unwrap();
        owner.broker.close().unwrap();
    });
    assert_eq!(outcome.failure, None);
}
