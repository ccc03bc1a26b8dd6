//! Writes the directory that `retries.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit b1bcdb67.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::BrokerConfig;
use thalweg::queue::{End, JobBuilder};
use thalweg::simulation::SimulatedDisk;

const HOUR: Duration = Duration::from_secs(3600);

fn main() {
    let out = Path::new(&std::env::args().nth(1).unwrap()).join("retries");
    fs::create_dir_all(&out).unwrap();
    let (disk, mut ids) = (SimulatedDisk::new(), String::new());
    let broker = disk.open_broker(out.join("data"), BrokerConfig::new().store_reserve_bytes(4096)).unwrap();
    let mut push = |name: &str, job: JobBuilder<'_>| {
        let id = job.push().wait().unwrap().id;
        ids += &format!("{name}\t{id}\n");
        id
    };

    let backlog = broker.queue("backlog").unwrap();
    for name in (0..1500).map(|number| number.to_string()) {
        push(&name, backlog.job(&name));
    }
    backlog.run_due(|job| End::RetryAfter(HOUR, format!("request {} was refused", job.text()))).unwrap();

    let early = broker.queue("early").unwrap();
    let retried = push("retried", early.job("retried"));
    early.run_due(|_| End::RetryAfter(HOUR, "busy".to_owned())).unwrap();
    early.run_now(retried).unwrap();
    early.run_now(push("scheduled", early.job("scheduled").delay(3 * HOUR))).unwrap();

    push("once", broker.queue("attempts").unwrap().job("once").max_attempts(1));
    fs::write(out.join("time.txt"), format!("{}\n", disk.clock().timestamp())).unwrap();
    fs::write(out.join("jobs.tsv"), ids).unwrap();
    broker.close().unwrap();
}
