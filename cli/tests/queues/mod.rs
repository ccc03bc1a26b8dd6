//! A queue in the list of queues, under its other names, and in hints.

use std::time::Duration;

use serde_json::{Value, json};
use thalweg::Broker;
use thalweg::queue::{QueueConfig, ShareConsumerConfig};

use crate::Directory;
use crate::ui::eventually;

const HOUR: Duration = Duration::from_secs(3600);

impl Directory {
    fn open(&self) -> Broker {
        Broker::open(self.path().join("data")).unwrap()
    }

    /// Returns the hint for these arguments, as a message has it.
    fn hint(&self, arguments: &str) -> String {
        format!("`thalweg -d {} {arguments}`", self.path().join("data").display())
    }
}

/// Creates the queue `mails` with one dead letter, one discarded one, and a job of each priority.
fn with_queue() -> Directory {
    let dir = Directory::new();
    let broker = dir.open();
    let queue = broker.queue("mails").unwrap();
    for reason in ["discarded", "550 no such user"] {
        let id = queue.job("dead").push().wait().unwrap().id;
        queue.take(HOUR).unwrap().unwrap().reject(reason).wait().unwrap();
        queue.finished(id).wait().unwrap();
    }
    queue.work_until_empty(1, |_| ()).unwrap();
    broker.close().unwrap();
    dir.line("queue discard mails --reason discarded --execute", b"");
    for priority in ["low", "normal", "high"] {
        dir.line(&format!("queue push mails {priority} --priority {priority}"), b"");
    }
    dir
}

fn fields(object: &Value, names: &str) -> Value {
    names.split(' ').map(|name| object[name].clone()).collect()
}

#[test]
fn dead_letters_are_selected_and_previews_show_them() {
    let dir = Directory::new();
    let broker = dir.open();
    let queue = broker.queue("charges").unwrap();
    queue.push_all((0..20).map(|number| format!("order-{number}"))).unwrap().wait().unwrap();
    let cause = |job: &str| if job.ends_with('7') { "declined" } else { "refused" };
    let reject = |job: &thalweg::queue::Delivery| format!("{}: {}", "failed ".repeat(100), cause(&job.text()));
    queue.work_until_empty(1, |job| thalweg::queue::End::Reject(reject(job))).unwrap();
    broker.close().unwrap();
    let values = |options: &str| {
        Vec::from_iter(dir.json(&format!("queue dead-letters charges {options}")).iter().map(|it| it["value"].clone()))
    };
    assert_eq!(values("--reason declined"), ["order-7", "order-17"]);
    assert_eq!(values("--reason refused -n 1"), ["order-0"]);
    let preview = dir.line("queue discard charges --reason declined", b"");
    assert!(preview.contains(": declined  order-17") && preview.starts_with("2 dead letters would be"), "{preview}");
    assert!(preview.lines().all(|line| line.chars().count() < 200), "{preview}");
    assert_eq!(dir.line("queue redrive charges", b"").lines().count(), 1 + 1 + 5 + 1);
    assert!(dir.outcome("queue redrive charges --to nope", b"").1.contains("unknown topic"));
    assert!(dir.outcome("queue dead-letters charges --id 13f9roz-myeai3lw-0-ff", b"").1.contains("has no dead letter"));
}

#[test]
fn settings_are_shown_with_and_without_the_application() {
    let dir = Directory::new();
    let broker = dir.open();
    broker.queue_with("mails", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    let settings = dir.json("queue settings mails");
    assert_eq!(fields(&settings[0], "key value default"), json!(["share.order", "key", false]));
    assert!(
        settings[1..].iter().all(|it| it["default"] == true) && settings.iter().any(|it| it["key"] == "durability")
    );
    broker.close().unwrap();
    assert_eq!(dir.json("queue settings mails"), settings);
}

#[test]
fn list_has_one_row_per_queue_with_every_state() {
    let dir = with_queue();
    dir.line("queue push mails a b --delay 1h", b"");
    let broker = dir.open();
    let queue = broker.queue_with("mails", QueueConfig::new().retry_backoff(HOUR)).unwrap();
    queue.take(HOUR).unwrap().unwrap().fail("busy").wait().unwrap();
    queue.pause().unwrap();
    let check = |is_running: bool| {
        let rows = dir.json("queue");
        assert_eq!(rows.len(), 1, "{rows:?}");
        let names = "queue to_do waiting_jobs running retrying scheduled dead paused";
        assert_eq!(fields(&rows[0], names), json!(["mails", 3, 2, 0, 1, 2, 1, true]));
        let table = dir.line("queue", b"");
        let lines = Vec::from_iter(table.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
        assert_eq!(lines[0], "QUEUE BACKLOG WAITING RUNNING RETRYING SCHEDULED DEAD OLDEST STATE");
        assert!(lines[1].starts_with("mails 3 2 0 1 2 1 ") && lines[1].ends_with(" paused"), "{table}");
        assert_eq!(dir.outcome("queue", b"").1.contains("not running"), !is_running);
    };
    check(cfg!(unix));
    broker.close().unwrap();
    check(false);
}

#[test]
fn list_counts_the_scheduled_jobs_of_a_queue_without_an_index() {
    let dir = Directory::new();
    let broker = dir.open();
    broker.queue("idle").unwrap();
    broker.queue("mails").unwrap().push_after(HOUR, "later").unwrap().wait().unwrap();
    let counts = Vec::from_iter(dir.json("queue").iter().map(|row| fields(row, "queue scheduled")));
    assert_eq!(counts, [json!(["idle", 0]), json!(["mails", 1])]);
}

#[test]
fn list_keeps_the_rows_of_share_groups_that_are_not_queues() {
    let dir = Directory::new();
    dir.line("produce orders", b"a\nb\n");
    let broker = dir.open();
    let config =
        ShareConsumerConfig::from_properties([("group.id", "pickers"), ("share.auto.offset.reset", "earliest")]);
    let mut consumer = broker.share_consumer(config.unwrap()).unwrap();
    consumer.subscribe(&["orders"]).unwrap();
    assert!(!consumer.poll(HOUR).unwrap().is_empty());
    assert_eq!(fields(&dir.json("queue")[0], "queue topic kind to_do"), json!(["pickers", "orders", "share", 2]));
    let (code, message) = dir.outcome("groups reset-offsets pickers --topic orders --to end --execute", b"");
    assert!(code == 1 && message.contains("is a share group"), "{message}");
}

#[cfg(unix)]
#[test]
fn killed_application_runs_no_job_and_is_shown_as_a_problem() {
    use crate::ui::client::Ui;

    const DIRECTORY: &str = "THALWEG_CHILD_DIRECTORY";
    if let Some(path) = std::env::var_os(DIRECTORY) {
        let broker = Broker::open(&path).unwrap();
        let _job = broker.queue("mails").unwrap().take(HOUR).unwrap().unwrap();
        let reader = thalweg::ReadOnlyBroker::open(&path).unwrap();
        eventually(|| reader.share_group("mails").unwrap().partitions[0].locked_records() == 1);
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
    }
    let dir = Directory::new();
    let data = dir.path().join("data");
    dir.line("queue push mails job", b"");
    assert!(!Ui::start(&data, &[]).page_with("/", "data-row=\"mails\"").contains("id=\"killed\""));
    let mut application = std::process::Command::new(std::env::current_exe().unwrap());
    application.args(["--exact", "queues::killed_application_runs_no_job_and_is_shown_as_a_problem"]);
    assert_eq!(application.env(DIRECTORY, &data).output().unwrap().status.code(), None);

    assert_eq!(fields(&dir.json("queue")[0], "to_do in_hand running"), json!([1, 0, 0]));
    for command in ["queue", "queue why mails", "health", "topics", "groups"] {
        assert!(dir.outcome(command, b"").1.contains("not running, and has not closed the directory"), "{command}");
    }
    assert!(Ui::start(&data, &[]).page_with("/", "id=\"killed\"").contains("class=\"state dead\">Not running"));
}

#[test]
fn peek_lists_the_same_jobs_as_jobs_does() {
    let dir = with_queue();
    for priority in ["low", "normal", "high"] {
        let id = dir.line(&format!("queue push mails cancelled --priority {priority}"), b"");
        dir.line(&format!("queue cancel mails {}", id.trim()), b"");
    }
    let values = |line: &str| Value::from_iter(dir.json(line).iter().map(|job| job["value"].clone()));
    for line in ["queue peek mails", "queue peek mails -n 3", "queue jobs mails"] {
        assert_eq!(values(line), json!(["high", "normal", "low"]), "{line}");
    }
}

#[test]
fn peek_lists_a_job_that_became_due_after_the_close_unless_it_was_cancelled() {
    let dir = Directory::new();
    let broker = dir.open();
    let queue = broker.queue("mails").unwrap();
    // If the jobs are due before the close, the result is the same.
    let push = |job| queue.job(job).delay(Duration::from_secs(1)).push().wait().unwrap().id;
    queue.cancel(push("cancelled")).unwrap();
    push("due");
    broker.close().unwrap();
    eventually(|| dir.line("queue peek mails", b"").contains("due"));
    assert_eq!(dir.json("queue peek mails -n 1")[0]["value"], "due");
    assert_eq!(dir.json("queue")[0]["to_do"], 1);
}

#[test]
fn commands_for_topics_and_groups_name_the_queue_and_its_command() {
    let dir = with_queue();
    let (main, part) = ("mails is a queue", "belongs to the queue mails");
    for (line, code, what, advice) in [
        ("topics", 0, "belong to queues", "queue"),
        ("topics describe mails", 0, main, "queue jobs mails"),
        ("topics describe __priority-high.mails", 0, part, "queue jobs mails"),
        ("topics describe dlq.mails", 0, part, "queue dead-letters mails"),
        ("topics create mails", 1, main, "queue jobs mails"),
        ("topics alter mails -c segment.ms=1d", 0, main, "queue jobs mails"),
        ("topics delete-records mails --before end", 1, main, "queue purge mails"),
        ("topics delete-records dlq.mails --before end", 1, part, "queue discard mails"),
        ("topics delete __priority-low.mails", 1, part, "queue delete mails"),
        ("consume mails", 0, main, "queue jobs mails"),
        ("consume mails -g mails", 1, main, "queue jobs mails"),
        ("produce mails", 0, "each record becomes a job", "queue push mails"),
        ("groups", 0, "belong to queues", "queue"),
        ("groups describe mails", 0, main, "queue jobs mails"),
        ("groups describe redrive.dlq.mails", 0, part, "queue dead-letters mails"),
        ("groups reset-offsets mails --to beginning", 1, main, "queue redrive mails"),
        ("groups reset-offsets mails --topic mails --to beginning", 0, main, "queue redrive mails"),
        ("groups reset-offsets mails --topic mails --to beginning --execute", 1, main, "queue redrive mails"),
        ("queue jobs dlq.mails", 1, part, "queue dead-letters mails"),
        ("queue peek __priority-low.mails", 1, part, "queue jobs mails"),
        ("queue push __priority-low.mails job", 1, part, "queue push mails"),
        ("groups delete redrive.dlq.mails --execute", 0, part, "queue discard mails"),
        ("topics delete dlq.mails", 0, "deletes the queue's dead letters", "queue discard mails"),
        ("topics delete mails", 0, "deletes all its jobs", "queue delete mails"),
    ] {
        let (found, message) = dir.outcome(line, b"a\n");
        assert!(found == code && message.contains(what) && message.contains(&dir.hint(advice)), "{line}: {message}");
    }
}

#[test]
fn listings_mark_only_the_topics_and_groups_of_queues() {
    let dir = with_queue();
    dir.line("produce dlq.orders", b"a\n");
    dir.line("consume dlq.orders -g billing", b"");
    let marked = |line, field| {
        let rows = dir.json(line).into_iter().filter(|row| !row["queue"].is_null());
        Value::from_iter(rows.inspect(|row| assert_eq!(row["queue"], "mails")).map(|row| row[field].clone()))
    };
    assert_eq!(
        marked("topics", "topic"),
        json!(["__priority-high.mails", "__priority-low.mails", "dlq.mails", "mails"])
    );
    assert_eq!(marked("groups", "group"), json!(["mails", "redrive.dlq.mails"]));
    for line in ["topics describe dlq.orders", "consume dlq.orders", "groups describe billing"] {
        assert_eq!(dir.outcome(line, b""), (0, String::new()), "{line}");
    }
    assert!(dir.outcome("queue jobs dlq.orders", b"").1.contains(&dir.hint("consume dlq.orders")));
}

#[test]
fn script_is_warned_only_by_the_push_that_turns_a_topic_into_a_queue() {
    let dir = Directory::new();
    dir.line("produce orders", b"a\n");
    let warns = |name: &str| {
        let (code, message) = dir.outcome(&format!("queue push {name} job"), b"");
        assert_eq!(code, 0, "{message}");
        message.contains(&format!("warning: {name} is a topic of events"))
    };
    assert_eq!(["orders", "orders", "new"].map(warns), [true, false, false]);
}

#[cfg(target_os = "linux")]
#[test]
fn terminal_is_asked_before_a_topic_becomes_a_queue_or_a_queue_loses_its_topic() {
    use crate::operating::on_terminal;

    let dir = Directory::new();
    dir.line("produce orders", b"a\n");
    dir.line("produce bills", b"a\n");
    let Some(refused) = on_terminal(&dir, "queue push orders job", "n\n") else {
        return println!("skipped: the program `script` is not installed");
    };
    assert!(refused.contains("all its records as jobs") && refused.contains("no job was added"), "{refused}");
    assert!(dir.json("queue").is_empty());
    assert!(on_terminal(&dir, "queue push orders job", "y\n").unwrap().contains("added 1 job"));
    assert!(!on_terminal(&dir, "queue push bills job --yes", "").unwrap().contains("[y/N]"));
    let refused = on_terminal(&dir, "topics delete orders", "n\n").unwrap();
    assert!(refused.contains("deletes all its jobs") && refused.contains("nothing was deleted"), "{refused}");
    assert_eq!(Vec::from_iter(dir.json("queue").iter().map(|row| row["to_do"].clone())), [2, 2]);
}

#[cfg(unix)]
#[test]
fn hint_can_be_pasted_into_a_shell() {
    let dir = Directory::new();
    let program = std::path::Path::new(env!("CARGO_BIN_EXE_thalweg"));
    let shell = |line: &str| {
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(dir.path()).env("PATH", program.parent().unwrap());
        let output = shell.env_remove("THALWEG_DIR").output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    for start in ["thalweg", r#"thalweg -d "ann's \$data""#, "THALWEG_DIR=other thalweg", "thalweg --dir=-x"] {
        let listed = shell(&format!("{start} queue push q a && {start} queue pause q && {start} queue"));
        let hint = listed.split('`').nth(1).unwrap();
        assert_eq!(hint.contains(" -d "), start != "thalweg", "{hint}");
        assert_eq!(shell(hint), "resumed q\n");
        assert!(!shell(&format!("{start} queue")).contains("paused"), "{hint}");
    }
}

#[test]
fn next_run_is_shown_in_the_zone_of_its_schedule() {
    let dir = Directory::new();
    dir.open().queue("mails").unwrap().cron("digest", "0 7 * * *", "Asia/Tokyo", "digest").unwrap();
    let table = dir.line("queue recurring mails", b"");
    assert!(table.ends_with(" 07:00:00.000+09:00\n"), "{table}");
}

#[test]
fn ids_and_reasons_that_start_with_a_digit_are_left_aligned() {
    let dir = with_queue();
    let table = dir.line("queue dead-letters mails", b"");
    let (head, row) = table.split_once('\n').unwrap();
    let id = dir.json("queue dead-letters mails")[0]["id"].as_str().unwrap().to_owned();
    assert_eq!([head.find("REASON"), head.rfind("ID")], [row.find("550 no"), row.find(&id)], "{table}");
}

#[test]
#[cfg(unix)]
fn queue_without_a_worker_says_so_and_fails_the_health_check() {
    let dir = Directory::new();
    let broker = dir.open();
    let queue = broker.queue("mails").unwrap();
    assert_eq!(dir.line("queue why mails", b"").trim(), "no job is waiting or retrying");
    assert_eq!(dir.outcome("health --max-job-wait 0s", b"").0, 0);
    let id = queue.job("job").push().wait().unwrap().id;
    assert_eq!(dir.json("queue")[0]["wait"]["reason"], "no_worker");
    assert!(dir.outcome("queue", b"").1.contains("mails: the queue has no worker"));
    assert_eq!(dir.json(&format!("queue why mails {id}"))[0]["wait"]["reason"], "no_worker");
    eventually(|| dir.outcome("health --max-job-wait 0s", b"").1.contains("the queue has no worker"));
    let codes = ["health", "health --max-job-wait 1h", "health --max-job-wait 0s"].map(|line| dir.outcome(line, b"").0);
    assert_eq!(codes, [0, 0, 1]);
    queue.pause().unwrap();
    assert_eq!(dir.outcome("health --max-job-wait 0s", b"").0, 0);
    assert_eq!(dir.json("queue why mails")[0]["wait"]["reason"], "paused");
}

#[test]
fn run_now_ends_the_waits_of_the_selected_jobs() {
    let dir = Directory::new();
    let ids = dir.line("queue push mails a b c --delay 1h --max-attempts 2", b"");
    let first = ids.lines().next().unwrap();
    assert_eq!(dir.json(&format!("queue why mails {first}"))[0]["wait"]["reason"], "scheduled");
    assert_eq!(dir.outcome("queue run-now mails", b"").0, 2);
    assert!(dir.line(&format!("queue run-now mails {first}"), b"").contains("waiting"));
    assert_eq!(dir.json("queue run-now mails --scheduled")[0]["due"], 2);
    for due in [3, 0] {
        let broker = dir.open();
        let queue = broker.queue_with("mails", QueueConfig::new().retry_backoff(HOUR)).unwrap();
        assert_eq!(queue.run_due(|_| Err::<(), _>("busy")).unwrap(), 3);
        broker.close().unwrap();
        let wait = &dir.json(&format!("queue why mails {first}"))[0]["wait"];
        assert_eq!(wait["reason"] == "retry", 0 < due, "{wait}");
        assert_eq!(dir.json("queue run-now mails --retrying")[0]["due"], due);
    }
    assert!(dir.line(&format!("queue status mails {first}"), b"").contains("dead  2 attempts"));
}
