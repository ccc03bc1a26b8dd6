//! The commands on a running directory.

use std::time::Duration;

use thalweg::Broker;

use crate::Directory;

const COMMANDS: &[&str] = &[
    "topics create orders --partitions 1",
    "topics create orders",
    "produce orders",
    "produce order",
    "topics alter orders -c retention.ms=1h",
    "topics alter order --partitions 3",
    "topics alter orders -c retention.mss=1",
    "consume orders --group g -n 2",
    "groups describe g",
    "groups reset-offsets g --shift-by -1 --execute",
    "consume orders --group g",
    "topics delete-records orders --before 1 --execute",
    "consume orders",
    "groups delete g --execute",
    "groups delete g --execute",
    "topics delete order",
    "topics describe orders --json",
    "queue push mails a b",
    "queue push mails later --delay 1h",
    "queue pause mails",
    "queue resume mails",
    "queue pause missing",
    "queue recurring mails",
    "queue status mails 1-2-3-4",
    "queue redrive failed --reason first --execute",
    "queue discard failed --execute",
    "queue discard missing --execute",
    "log compact",
];

/// Runs the commands in a directory that has two dead letters. Returns their exit codes and output, without ids and
/// without sizes, which depend on how the records happen to be batched.
fn transcript(is_running: bool) -> Vec<String> {
    let dir = Directory::new();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    let queue = broker.queue("failed").unwrap();
    for reason in ["first", "second"] {
        let id = queue.job("job").push().wait().unwrap();
        queue.take(Duration::from_secs(60)).unwrap().unwrap().reject(reason).wait().unwrap();
        queue.finished(id).wait().unwrap();
    }
    queue.work_until_empty(1, |_| ()).unwrap();
    let _running = is_running.then_some(broker);
    let run = |command: &&str| {
        let output = dir.run_with(&command.split(' ').collect::<Vec<_>>(), b"1\n2\n3\n");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let text = text.replace(dir.path().to_str().unwrap(), "DIR");
        let is_job_id = |line: &&str| line.trim().parse::<thalweg::queue::JobId>().is_ok();
        let text =
            String::from_iter(text.split_inclusive('\n').map(|line| if is_job_id(&line) { "ID\n" } else { line }));
        let fields = text.split(',').filter(|field| !field.contains("\"id\":") && !field.contains("\"bytes\":"));
        format!("{command}: {:?} {}", output.status.code(), fields.collect::<Vec<_>>().join(","))
    };
    COMMANDS.iter().map(run).collect()
}

#[test]
fn commands_print_the_same_on_a_running_directory_as_on_a_closed_one() {
    let closed = transcript(false);
    assert_eq!(closed.iter().filter(|line| !line.contains("Some(0)")).count(), 6, "{closed:#?}");
    for (running, closed) in transcript(true).iter().zip(&closed) {
        assert_eq!(running, closed);
    }
}

#[test]
fn commands_show_and_control_what_the_application_is_doing() {
    let dir = Directory::new();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    dir.text(&["queue", "push", "mails", "to: ann"], b"");
    let job = broker.queue("mails").unwrap().take(Duration::from_secs(60)).unwrap().unwrap();
    job.set_progress("half").unwrap();
    assert!(dir.text(&["queue", "jobs", "mails"], b"").contains("progress: half"));
    assert!(dir.text(&["queue", "--json"], b"").contains("\"in_hand\":1"));
    assert!(dir.text(&["stats"], b"").contains("logflushrateandtimems"));
    dir.text(&["queue", "cancel", "mails", &job.id().to_string()], b"");
    assert!(job.is_cancelled());

    let backup = dir.path().join("backup");
    dir.text(&["backup", backup.to_str().unwrap()], b"");
    assert!(Broker::open(backup).unwrap().topic("mails").is_ok());
    dir.text(&["log", "repair"], b"");
    assert!(dir.run_failing(&["log", "repair", "--execute"]).1.contains("stop the application"));
}
