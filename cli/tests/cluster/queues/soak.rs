//! Workers and brokers of a replicated Kafka cluster are killed while jobs run. A tenth of the jobs are delayed, and another
//! tenth are retried. It takes about a quarter of an hour:
//!
//! ```text
//! cargo test -p thalweg-cli --test cluster queues::soak -- --ignored --nocapture
//! ```

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use thalweg::TopicConfig;
use thalweg::kafka::Cluster;

use super::processes::{CRASH_CODE, POISON, UNREACHABLE_CODE, Worker, WorkerTarget};
use super::wait_until;
use crate::kafka::Kafka;

const JOBS: usize = 100_000;
const PROCESSES: usize = 6;
const THREADS: usize = 16;

/// Each round kills several workers at once, because the group waits for the session of a killed one.
const ROUNDS: usize = 50;
const KILLS_PER_ROUND: usize = 4;
const BROKER_KILLS: usize = 10;

/// Returns the number and the attempt of each healthy job that has started its last attempt.
fn last_attempts(worker: &Worker) -> Vec<(usize, i16)> {
    Vec::from_iter(worker.jobs("late ").into_iter().filter(|(_, attempt)| 5 <= *attempt))
}

#[test]
#[ignore = "takes a quarter of an hour"]
fn no_job_is_lost_and_no_healthy_one_dies() {
    let Some(brokers) = Kafka::start_cluster(3) else { return };
    let address = Vec::from_iter(brokers.iter().map(Kafka::address)).join(",");
    let (cluster, logs, began) = (Cluster::connect(&address).unwrap(), tempfile::tempdir().unwrap(), Instant::now());
    cluster.create_topic("soak", PROCESSES as i32, TopicConfig::new().retention(None)).unwrap();
    let queue = cluster.queue("soak").unwrap();
    let start = || Worker::start(&WorkerTarget::Cluster(&address), "soak", logs.path().join("log"), THREADS, "soak");
    let supervise = |workers: &mut [Worker]| {
        sleep(Duration::from_millis(200));
        for worker in workers.iter_mut() {
            if let Some(code) = worker.exit_code() {
                assert!([CRASH_CODE, UNREACHABLE_CODE].contains(&code), "the workers have ended with {code}");
                *worker = start();
            }
        }
    };
    let mut workers = [(); PROCESSES].map(|()| start());
    let push = |first: usize, count: usize| {
        let job = |number: usize| match queue.job(number.to_string()) {
            job if number % 10 == 3 => job.delay(Duration::from_millis(number as u64 % 20_000)).push(),
            job => job.push(),
        };
        let pushes = Vec::from_iter((first..first + count).map(job));
        let pushed = Vec::from_iter(pushes.into_iter().map(|push| push.wait().unwrap()));
        assert!(pushed.iter().all(|job| !job.is_duplicate));
        pushed.into_iter().map(|job| job.id)
    };
    let (mut ids, mut finished, mut before_last_kills) = (Vec::new(), BTreeSet::new(), Vec::new());
    for (outage, broker) in (0..BROKER_KILLS).zip(brokers.iter().cycle()) {
        std::thread::scope(|scope| {
            for round in (outage * ROUNDS / BROKER_KILLS..).take(ROUNDS / BROKER_KILLS) {
                if round == 3 {
                    queue.push(POISON.to_string()).unwrap().wait().unwrap();
                }
                // The kills come when half of the round's jobs are done, and the others are running.
                let goal = (round * JOBS / ROUNDS).max(workers[0].jobs("done ").len()) + JOBS / ROUNDS / 2;
                ids.extend(push(round * JOBS / ROUNDS, JOBS / ROUNDS));
                let deadline = Instant::now() + Duration::from_secs(300);
                while workers[0].jobs("done ").len() < goal {
                    assert!(Instant::now() < deadline, "the workers are stuck in round {round}");
                    supervise(&mut workers);
                }
                // No queue can tell a job that is killed in each of its attempts from one that crashes its process. A last
                // attempt can start at any moment after the one before it was killed, and is safe only when its outcome is stored.
                wait_until("the outcomes of last attempts", || {
                    let mut at_risk = before_last_kills.iter().copied().chain(last_attempts(&workers[0]));
                    let Some((job, _)) = at_risk.find(|(job, _)| !finished.contains(job)) else { return true };
                    if queue.status(ids[job]).is_ok_and(|status| status.is_finished()) {
                        finished.insert(job);
                    }
                    supervise(&mut workers);
                    false
                });
                if round % (ROUNDS / BROKER_KILLS) == 0 {
                    broker.kill();
                    scope.spawn(|| assert!(broker.start_process()));
                }
                for victim in (round * 5..).take(KILLS_PER_ROUND) {
                    workers[victim % PROCESSES] = start();
                }
                before_last_kills = workers[0].jobs("late ");
                println!("round {round} after {:.0?}", began.elapsed());
            }
        });
    }
    wait_until("an empty queue", || {
        supervise(&mut workers);
        BTreeSet::from_iter(workers[0].jobs("done ").into_iter().map(|(job, _)| job)).len() == JOBS
            && queue.is_empty().unwrap()
    });
    let (duplicates, crashes) = (workers[0].jobs("done ").len() - JOBS, workers[0].jobs("crashes ").len());
    let dead = Vec::from_iter(cluster.dead_letters("soak").unwrap().into_iter().map(|dead| dead.letter.value.unwrap()));
    println!(
        "{JOBS} jobs are done, with {duplicates} duplicates, {crashes} crashes by one job and {} dead letters",
        dead.len()
    );
    println!("{} healthy jobs reached their last attempt", last_attempts(&workers[0]).len());
    assert_eq!(BTreeSet::from_iter(dead), BTreeSet::from([POISON.to_string().into_bytes()]));
    brokers.iter().for_each(Kafka::kill); // the last broker cannot stop cleanly without a quorum
}
