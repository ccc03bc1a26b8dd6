//! The pages, the command and the metrics show the same figures as a model, on generated directories.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use thalweg::queue::{Priority, Queue, QueueConfig, ShareConsumerConfig};
use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::client::{Ui, between};
use super::kill_job;
use crate::Directory;
use crate::random::Random;

const QUEUES: [&str; 3] = ["mails", "bills", "scans"];
const HOUR: Duration = Duration::from_secs(3600);
const SHORT_DELAY: Duration = Duration::from_secs(1);

/// The first two queues share the dead-letter topic of the first.
fn open_queue(broker: &Broker, name: &str) -> Queue {
    let letters = (name == "bills").then_some(("errors.deadletterqueue.topic.name", "dlq.mails"));
    let config = QueueConfig::new().group(ShareConsumerConfig::from_properties(letters).unwrap()).retry_backoff(HOUR);
    broker.queue_with(name, config).unwrap()
}

/// Returns the backlog and the number of dead letters.
fn fill_queue(broker: &Broker, name: &str, random: &mut Random) -> (u64, u64) {
    let (queue, dead, mut backlog) = (open_queue(broker, name), 1 + random.below_u64(4), 0);
    (0..dead).for_each(|_| _ = kill_job(&queue, "dead", "no"));
    super::eventually(|| queue.is_empty().unwrap());
    queue.push("retrying").unwrap().wait().unwrap();
    backlog += queue.run_due(|_| Err::<(), _>("later")).unwrap() as u64;
    for _ in 0..random.below_u64(20) {
        let job =
            queue.job("job").priority([Priority::Low, Priority::Normal, Priority::High][random.below_u64(3) as usize]);
        match random.below_u64(5) {
            4 => _ = queue.cancel(job.delay(HOUR).push().wait().unwrap()).unwrap(),
            0 => _ = queue.cancel(job.push().wait().unwrap()).unwrap(),
            1 => _ = job.delay(HOUR).push().wait().unwrap(),
            _ => backlog += job.push().wait().map(|_| 1).unwrap(),
        }
    }
    (backlog, dead)
}

/// Returns the first number in each of the cells of an overview's row.
fn numbers_in_row(overview: &str, name: &str) -> Vec<u64> {
    let row = between(overview, &format!("data-row=\"{name}\""), "</tr>").remove(0);
    let cells = between(&row, "<td class=\"number", "</td>").into_iter();
    cells.filter_map(|cell| cell.split(['<', '>']).find_map(|text| text.parse().ok())).collect()
}

fn check(dir: &Directory, queues: &BTreeMap<&str, (u64, u64)>, lags: &[(&str, u64)]) {
    let objects = |line: &str| -> Vec<Value> {
        let arguments: Vec<_> = line.split(' ').chain(["--json"]).collect();
        dir.text(&arguments, b"").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let (ui, stats, listed) = (Ui::start(&dir.path().join("data"), &[]), objects("stats"), objects("queue"));
    let metric = |name: &str, label: &str, value: &str| {
        let samples = stats.iter().filter(|sample| sample["name"] == name && sample["labels"][label] == value);
        samples.map(|sample| sample["value"].as_f64().unwrap() as u64).sum::<u64>()
    };
    let overview = ui.page("/");
    let figure =
        |path: &str, label: &str| between(&ui.page(path), &format!("{label}<strong>"), "<")[0].parse::<u64>().unwrap();
    for (name, &(backlog, dead)) in queues {
        let (row, path) = (numbers_in_row(&overview, name), format!("/queues/{name}"));
        let by_command = listed.iter().filter(|it| it["queue"] == *name).map(|it| it["to_do"].as_u64().unwrap()).sum();
        let jobs = objects(&format!("queue jobs {name}")).len() as u64;
        let backlogs =
            [row[0], figure(&path, "Backlog</h2>"), by_command, jobs, metric("thalweg_queue_backlog", "group", name)];
        assert_eq!(backlogs, [backlog; 5], "{name}");
        let on_page =
            ui.page(&format!("{path}?state=dead")).matches("type=\"checkbox\" name=\"letter\"").count() as u64;
        let selected = objects(&format!("queue discard {name}"))[0]["selected"].as_u64().unwrap();
        assert_eq!(
            [row[3], on_page, objects(&format!("queue dead-letters {name}")).len() as u64, selected],
            [dead; 4],
            "{name}"
        );
    }
    let total: u64 = queues.values().map(|(_, dead)| dead).sum();
    assert_eq!(between(&overview, "Dead letters</span><strong><span class=\"bad\">", "<"), [total.to_string()]);
    for &(name, lag) in lags {
        let by_command = objects(&format!("groups describe {name}")).iter().map(|it| it["lag"].as_u64().unwrap()).sum();
        let by_metric = metric("kafka_consumergroup_lag", "consumergroup", name);
        assert_eq!(
            [numbers_in_row(&overview, name)[0], figure(&format!("/groups/{name}"), "Lag</h2>"), by_command, by_metric],
            [lag; 4]
        );
        for to in ["beginning", "end", "3"] {
            let planned = objects(&format!("groups reset-offsets {name} --topic orders --to {to}"));
            let by_command: Vec<_> = planned.iter().map(|it| it["new_offset"].to_string()).collect();
            let plan =
                between(&ui.page(&format!("/groups/{name}/reset?topic=orders&to={to}")), "id=\"plan\"", "</table>")
                    .remove(0);
            assert_eq!((between(&plan, "<strong>", "<"), by_command.len()), (by_command, 3), "{name} to {to}");
        }
    }
}

#[test]
fn pages_command_and_metrics_agree_while_running_and_closed() {
    for seed in 0..2 {
        let (dir, mut random) = (Directory::new(), Random(seed));
        let broker = Broker::open(dir.path().join("data")).unwrap();
        let mut queues = BTreeMap::from(QUEUES.map(|name| (name, fill_queue(&broker, name, &mut random))));
        broker.create_topic("orders", 3, TopicConfig::new()).unwrap();
        let ends = [(); 3].map(|()| 1 + random.below_u64(9));
        let records = (0..3).flat_map(|number| {
            (0..ends[number]).map(move |_| ProducerRecord::new("orders", "x").partition(number as i32))
        });
        broker.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
        broker.alter_group_offsets("partial", &[(TopicPartition::new("orders", 1), 1.into())]).unwrap();
        let mut stuck = broker.consumer(ConsumerConfig::new().group_id("stuck").enable_auto_commit(false)).unwrap();
        stuck.subscribe(&["orders"]).unwrap();
        super::eventually(|| {
            stuck.poll(Duration::from_millis(10)).is_ok() && broker.group("stuck").is_ok_and(|it| it.offsets.len() == 3)
        });
        let lags = [("partial", ends[1] - 1), ("stuck", ends.iter().sum())];
        check(&dir, &queues, &lags);

        drop(stuck);
        // These cancelled jobs become due after the close, and before the next check. No job may do so during a check, whose figures
        // come from several readings of the clock.
        for (name, priority) in QUEUES.into_iter().zip([Priority::Low, Priority::Normal, Priority::High]) {
            let queue = open_queue(&broker, name);
            queue.cancel(queue.job("job").priority(priority).delay(SHORT_DELAY).push().wait().unwrap()).unwrap();
        }
        broker.close().unwrap();
        std::thread::sleep(SHORT_DELAY);
        let (backlog, dead) = queues["bills"];
        dir.text(&["queue", "redrive", "bills", "--execute"], b"");
        queues.insert("bills", (backlog + dead, 0));
        check(&dir, &queues, &lags[..1]);
    }
}
