//! The timers of queues while syncs are slow.

use std::time::Duration;

use thalweg::scheduler::elapsed;
use thalweg::simulation::SimulatedDisk;

use super::world::{SECOND, broker_config};
use crate::support::in_virtual_time;

#[test]
fn retry_waits_neither_for_a_dead_letter_of_its_queue_nor_for_those_of_many_others() {
    for queue_count in [1, 20] {
        in_virtual_time(move || {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let broker = disk.open_broker_with_threads(dir.path(), broker_config()).unwrap();
            let queues: Vec<_> = (0..queue_count).map(|number| broker.queue(&format!("q{number}")).unwrap()).collect();
            queues.iter().for_each(|queue| _ = queue.push_all(["dies", "retried"]).unwrap().wait().unwrap());
            disk.set_sync_time(30 * SECOND);
            queues.iter().for_each(|queue| queue.take(SECOND).unwrap().unwrap().reject("never").detach());
            let (job, start) = (queues[0].take(SECOND).unwrap().unwrap(), elapsed());
            job.postpone(2 * SECOND).detach();
            let _job = queues[0].take(20 * SECOND).unwrap().unwrap();
            assert_eq!((elapsed() - start).as_secs_f64().round(), 2.0, "with {queue_count} queues");
            disk.set_sync_time(Duration::ZERO);
        });
    }
}
