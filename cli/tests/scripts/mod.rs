//! What a script can do with queues, and the exit codes on which it relies.

use std::time::Duration;

use serde_json::{Value, json};
use thalweg::queue::{End, JobStatus, Priority};
use thalweg::{Broker, ReadOnlyBroker};

use crate::Directory;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

impl Directory {
    fn object(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&words(&format!("--json {line}")), b"")).unwrap()
    }

    fn start(&self) -> Broker {
        Broker::open(self.path().join("data")).unwrap()
    }
}

#[test]
fn push_prints_the_id_of_each_line_in_order() {
    let dir = Directory::new();
    let lines = String::from_iter((0..5000).map(|number| format!("{number}\n"))); // more ids than a pipe holds
    let ids = dir.text(&words("queue push q"), lines.as_bytes());
    let jobs = dir.start().queue("q").unwrap().unfinished_jobs(9000).unwrap();
    assert!(ids == String::from_iter(jobs.iter().map(|job| format!("{}\n", job.id))) && jobs.len() == 5000);
}

#[test]
fn push_takes_the_options_of_a_job() {
    let dir = Directory::new();
    let first = dir.object("queue push q a --unique daily --priority high --key ann");
    assert_eq!(dir.object("queue push q b --unique daily"), json!({"queue": "q", "added": 0, "ids": first["ids"]}));
    let later = dir.object("queue push q c --delay 1h");
    assert_eq!(dir.run_failing(&words("queue push q a b --unique k")).0, 2);
    let two_lines = dir.run_with(&words("queue push other --unique k"), b"a\nb\n");
    assert!(
        String::from_utf8_lossy(&two_lines.stderr).contains("line 2 cannot be sent") && !two_lines.status.success()
    );

    let jobs = ReadOnlyBroker::open(dir.path().join("data")).unwrap().browse_jobs().unwrap();
    let ([job], [scheduled]) = (&jobs.unfinished_jobs("q", 9).unwrap()[..], &jobs.scheduled_jobs("q", 9).unwrap()[..])
    else {
        panic!()
    };
    assert_eq!(
        (json!([job.id]), job.priority, job.key.as_deref()),
        (first["ids"].clone(), Priority::High, Some(&b"ann"[..]))
    );
    assert_eq!(json!([scheduled.id]), later["ids"]);
}

#[test]
fn waiting_ends_with_the_job_and_fails_unless_it_is_done() {
    let dir = Directory::new();
    let (code, message) = dir.run_failing(&words("queue push q good --until-done --timeout 1ms"));
    assert!(code == 1 && message.contains("stays in the queue"), "{message}");
    let id = dir.object("queue jobs q")["id"].as_str().unwrap().to_owned();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| dir.text(&["queue", "wait", "q", &id], b""));
        let broker = dir.start();
        let queue = broker.queue("q").unwrap();
        let finish = || {
            let job = queue.take(Duration::from_secs(60)).unwrap().unwrap();
            job.set_result("sent").unwrap();
            if job.text() == "good" { job.accept() } else { job.reject("no") }.wait().unwrap();
        };
        finish();
        assert_eq!(waiting.join().unwrap(), format!("{id}  done  result: sent\n"));
        let pushing = scope.spawn(|| dir.run_with(&words("queue push q good bad --until-done"), b""));
        (0..2).for_each(|_| finish());
        let output = pushing.join().unwrap();
        let statuses = String::from_utf8(output.stdout).unwrap();
        assert_eq!(
            (output.status.code(), Vec::from_iter(statuses.lines().map(|line| words(line)[1]))),
            (Some(1), vec!["done", "dead"])
        );
    });
}

#[test]
fn purge_and_delete_change_nothing_without_execute() {
    let dir = Directory::new();
    dir.text(&words("queue push q a b"), b"");
    dir.text(&words("queue push q c --delay 1h"), b"");
    for line in ["queue purge q", "queue delete q"] {
        let preview = dir.object(line);
        assert_eq!([&preview["waiting"], &preview["scheduled"]], [2, 1], "{line}");
    }
    assert_eq!(dir.object("queue purge q --execute")["purged"], 3);
    assert_eq!(dir.object("queue delete q")["scheduled"], 0);
    assert_eq!(dir.object("queue delete q --execute")["deleted"], true);
    dir.text(&words("topics create plain"), b"");
    for line in [
        "purge q",
        "purge q --execute",
        "delete q",
        "delete q --execute",
        "purge plain --execute",
        "delete plain --execute",
    ] {
        assert_eq!(dir.run_failing(&words(&format!("queue {line}"))).0, 1, "{line}");
    }
    dir.text(&words("topics describe plain"), b"");
}

#[test]
fn change_of_a_missing_job_fails_after_changing_the_others() {
    let dir = Directory::new();
    let broker = dir.start();
    let queue = broker.queue("q").unwrap();
    let dead = queue.job("dead").push().wait().unwrap().id;
    queue.work_until_empty(1, |_| End::Reject("no".to_owned())).unwrap();
    let waiting = queue.job("waiting").push().wait().unwrap().id;
    broker.close().unwrap();
    let absent = format!("{}-zz", waiting.to_string().rsplit_once('-').unwrap().0);
    for (line, missing) in [
        (format!("discard q --id {waiting} --execute"), waiting.to_string()),
        (format!("redrive q --id {dead} --id {absent} --execute"), absent.clone()),
        (format!("cancel q {absent} {waiting}"), absent.clone()),
    ] {
        let (code, message) = dir.run_failing(&words(&format!("queue {line}")));
        assert!(code == 1 && message.ends_with(&format!("with the id {missing}\n")), "{line}: {message}");
    }
    let broker = dir.start();
    assert_eq!(
        [dead, waiting].map(|id| broker.queue("q").unwrap().status(id).unwrap()),
        [JobStatus::Waiting, JobStatus::Cancelled]
    );
}

#[test]
fn only_the_command_that_creates_a_directory_says_so() {
    let dir = Directory::new();
    let says_so = || {
        String::from_utf8(dir.run_with(&words("queue push q a"), b"").stderr)
            .unwrap()
            .contains("created the data directory /")
    };
    assert_eq!([says_so(), says_so()], [true, false]);
}

#[test]
fn health_passes_only_for_a_running_application_with_all_its_partitions() {
    let dir = Directory::new();
    assert_eq!(dir.run_failing(&["health"]).0, 1);
    dir.text(&words("produce t"), b"a\n");
    let up = || {
        let output = dir.run_with(&["stats"], b"");
        let line = String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .find(|line| line.starts_with("thalweg_up"))
            .unwrap()
            .to_owned();
        (words(&line)[1].to_owned(), String::from_utf8(output.stderr).unwrap().contains("not running"))
    };
    assert_eq!((dir.run_failing(&["health"]).0, up()), (1, ("0".to_owned(), true)));
    let broker = dir.start();
    assert_eq!((dir.object("health"), up()), (json!({"healthy": true}), ("1".to_owned(), false)));
    broker.close().unwrap();
    std::fs::remove_dir_all(dir.path().join("data/t-0")).unwrap();
    let _broker = dir.start();
    let (code, message) = dir.run_failing(&["health"]);
    assert!(code == 1 && message.contains("1 offline partition"), "{message}");
}
