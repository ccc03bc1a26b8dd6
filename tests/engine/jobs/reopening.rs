//! The work that an open does for queues.

use thalweg::queue::{JobStatus, QueueConfig};
use thalweg::simulation::{Cut, SimulatedDisk, Survival};
use thalweg::{Durability, TopicPartition};

use super::world::{DONE, Restart, SECOND, World, broker_config};

#[cfg(target_os = "linux")]
#[test]
fn open_reads_the_schedule_once_for_all_queues() {
    const JOB_BYTES: usize = 500_000;
    // A simulated broker has no threads, so this thread does all reads.
    let bytes_read = || -> usize {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    };
    let [one, four] = [1, 4].map(|queues| {
        let w = World::new();
        for number in 0..queues {
            let queue = w.broker.queue(&format!("q{number}")).unwrap();
            let job = queue.job(vec![0; if number == 0 { JOB_BYTES } else { 1 }]);
            job.unique("key").delay(super::world::DAY).push().wait().unwrap();
        }
        let (data, (disk, _dir), before) = (w.data(), w.stop(Restart::Close), bytes_read());
        let _broker = disk.open_broker(data, broker_config().read_mode(thalweg::ReadMode::Pread)).unwrap();
        bytes_read() - before
    });
    assert!(JOB_BYTES < one && four < one + JOB_BYTES, "{one} bytes for one queue, and {four} for four");
}

#[test]
fn partition_that_is_unreadable_after_a_power_cut_later_tells_its_lost_jobs_from_the_others() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    let (kept, w) = (w.push("kept"), w.restart(Restart::Close));
    let (lost, dir) = (w.push("lost"), tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    w.disk.cut(&Cut { at: w.disk.operations(), survival: Survival::Nothing, seed: 0 }).write(w.data(), &data).unwrap();
    let [faulty, healthy] = [1, 2].map(|seconds| {
        let disk = SimulatedDisk::new();
        disk.clock().advance(seconds * SECOND);
        disk
    });
    faulty.make_unreadable(data.join("q-0")).unwrap();
    assert!(!faulty.open_broker(&data, broker_config()).unwrap().recovery().is_whole());

    let w = World::open(healthy, dir);
    w.push("next");
    assert_eq!(w.run_all(), ["kept", "next"]);
    w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(2).unwrap();
    let w = w.restart(Restart::Close);
    assert_eq!([kept, lost].map(|id| w.status(id)), [DONE, JobStatus::Unknown]);
}
