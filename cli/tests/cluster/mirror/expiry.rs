//! Tests of targets that delete records as soon as they arrive, with thalweg's own server as the cluster.

use tempfile::TempDir;
use thalweg::kafka::MirrorConfig;
use thalweg::testing::{TestServer, server};
use thalweg::{Broker, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition};

use super::on_server::{eventually, with_running_mirror};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const WEEK: (&str, &str) = ("retention.ms", "604800000");
const UNLIMITED: (&str, &str) = ("retention.ms", "-1");

/// Records at offsets 1 and 2 are too old for a retention of a week.
const MIXED_AGES: [i64; 4] = [0, 30 * DAY_MS, 8 * DAY_MS, 0];

fn partition(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

fn config(settings: &[(&str, &str)]) -> TopicConfig {
    TopicConfig::from_properties(settings.iter().copied()).unwrap()
}

/// Sends a record of 1,000 bytes for each age in milliseconds.
fn send_aged(broker: &Broker, topic: &str, ages: &[i64]) {
    let now = jiff::Timestamp::now().as_millisecond();
    let records = ages.iter().map(|age| ProducerRecord::new(topic, &[b'x'; 1000]).key("k").timestamp(now - age));
    broker.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
}

/// A closed directory and a cluster, which both have a topic `t`.
struct Setup {
    dir: TempDir,
    cluster: TestServer,
}

impl Setup {
    fn new(ages: &[i64], target: &[(&str, &str)]) -> Self {
        let setup = Setup { dir: tempfile::tempdir().unwrap(), cluster: server().unwrap() };
        setup.cluster.broker().create_topic("t", 1, config(target)).unwrap();
        setup.change_directory(|broker| {
            broker.create_topic("t", 1, config(&[UNLIMITED])).unwrap();
            if !ages.is_empty() {
                send_aged(broker, "t", ages);
            }
        });
        setup
    }

    fn change_directory(&self, change: impl FnOnce(&Broker)) {
        let broker = Broker::open(self.dir.path()).unwrap();
        change(&broker);
        broker.close().unwrap();
    }

    fn alter_target(&self, settings: &[(&str, &str)]) {
        self.cluster.broker().alter_topic("t", config(settings)).unwrap();
    }

    /// Does what the cluster's retention would do.
    fn delete_on_target(&self, before: i64) {
        self.cluster.broker().partition(&partition("t")).unwrap().delete_records(before).unwrap();
    }

    /// Runs `thalweg mirror --once`, which must succeed. Returns its standard output and its standard error.
    #[track_caller]
    fn run(&self, direction: &str, arguments: &[&str]) -> (String, String) {
        let mut command = super::command(self.dir.path(), &[direction, &self.cluster.bootstrap_servers()]);
        let output = command.args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    /// Mirrors the directory to the cluster, and returns the warnings.
    #[track_caller]
    fn mirror(&self, arguments: &[&str]) -> Vec<String> {
        warnings_in(&self.run("--to", arguments).1)
    }

    fn local_start(&self) -> i64 {
        ReadOnlyBroker::open(self.dir.path()).unwrap().partition(&partition("t")).unwrap().log_start().unwrap()
    }
}

fn warnings_in(errors: &str) -> Vec<String> {
    errors.lines().filter(|line| line.starts_with("warning: ")).map(str::to_owned).collect()
}

#[track_caller]
fn assert_one_warning(warnings: &[String], parts: &[&str]) {
    assert!(warnings.len() == 1 && parts.iter().all(|part| warnings[0].contains(part)), "{warnings:#?}");
}

#[test]
fn records_beyond_the_targets_retention_stay_local_until_they_are_deleted() {
    let setup = Setup::new(&MIXED_AGES, &[WEEK]);
    for _ in 0..2 {
        let parts = ["offsets 1 to 2 of t-0", "topic t on the cluster", "retention.ms=604800000", "raise", "offset 3"];
        assert_one_warning(&setup.mirror(&[]), &parts);
        assert_eq!(setup.local_start(), 1);
    }
    setup.change_directory(|broker| _ = broker.partition(&partition("t")).unwrap().delete_records(3).unwrap());
    assert_eq!(setup.mirror(&[]), [""; 0]);
    assert_eq!(setup.local_start(), 4);
}

#[test]
fn record_that_expires_shortly_after_its_arrival_stays_local() {
    let setup = Setup::new(&[5 * DAY_MS, 7 * DAY_MS - HOUR_MS], &[WEEK]);
    assert_one_warning(&setup.mirror(&[]), &["offsets 1 to 1"]);
    assert_eq!(setup.local_start(), 1);
}

#[test]
fn retention_that_does_not_apply_keeps_no_record_local() {
    let append_time = Setup::new(&MIXED_AGES, &[WEEK, ("message.timestamp.type", "LogAppendTime")]);
    let only_compacted = Setup::new(&MIXED_AGES, &[WEEK, ("cleanup.policy", "compact")]);
    only_compacted.change_directory(|broker| {
        broker.alter_topic("t", config(&[UNLIMITED, ("cleanup.policy", "compact,delete")])).unwrap();
    });
    for setup in [append_time, only_compacted] {
        assert_eq!(setup.mirror(&[]), [""; 0]);
        assert_eq!(setup.local_start(), 4);
    }
}

#[test]
fn retention_of_a_target_that_is_also_compacted_applies() {
    let policy = ("cleanup.policy", "compact,delete");
    let setup = Setup::new(&MIXED_AGES, &[WEEK, policy]);
    setup.change_directory(|broker| _ = broker.alter_topic("t", config(&[UNLIMITED, policy])).unwrap());
    assert_one_warning(&setup.mirror(&[]), &["offsets 1 to 2", "retention.ms"]);
    assert_eq!(setup.local_start(), 1);
}

#[test]
fn backlog_above_the_targets_size_limit_stays_local() {
    let limit = ("retention.bytes", "10500");
    let large = Setup::new(&[0; 30], &[UNLIMITED, limit]);
    assert_one_warning(&large.mirror(&[]), &["offsets 0 to 19", "retention.bytes=10500"]);
    assert_eq!(large.local_start(), 0);

    let small = Setup::new(&[0; 10], &[UNLIMITED, limit]);
    assert_eq!(small.mirror(&[]), [""; 0]);
    assert_eq!(small.local_start(), 10);
}

#[test]
fn records_stay_local_if_only_the_target_is_compacted() {
    let setup = Setup::new(&[0; 3], &[("cleanup.policy", "compact")]);
    assert_one_warning(&setup.mirror(&[]), &["offsets 0 to 2", "cleanup.policy=compact"]);
    assert_eq!(setup.local_start(), 0);
}

#[test]
fn raised_retention_frees_local_records_only_if_the_target_still_has_them() {
    let in_time = Setup::new(&MIXED_AGES, &[WEEK]);
    assert_eq!(in_time.mirror(&[]).len(), 1);
    in_time.alter_target(&[UNLIMITED]);
    assert_eq!(in_time.mirror(&[]), [""; 0]);
    assert_eq!(in_time.local_start(), 4);

    let too_late = Setup::new(&MIXED_AGES, &[WEEK]);
    too_late.mirror(&[]);
    too_late.delete_on_target(2);
    too_late.alter_target(&[UNLIMITED]);
    assert_one_warning(&too_late.mirror(&[]), &["offsets 1 to 2", "retention.ms=604800000"]);
    assert_eq!(too_late.local_start(), 1);
}

#[test]
fn records_that_the_target_has_deleted_stay_local_without_the_mirrors_group() {
    let setup = Setup::new(&[30 * DAY_MS; 4], &[WEEK]);
    setup.mirror(&["--keep", "--id", "m"]);
    setup.delete_on_target(4);
    setup.alter_target(&[UNLIMITED]);
    let group = format!("thalweg-mirror-m@{}", setup.cluster.bootstrap_servers());
    setup.change_directory(|broker| broker.delete_group(&group).unwrap());
    assert_one_warning(&setup.mirror(&["--id", "m"]), &["offsets 0 to 3"]);
    assert_eq!(setup.local_start(), 0);
}

#[test]
fn lowered_retention_applies_to_the_records_of_an_earlier_run() {
    let setup = Setup::new(&MIXED_AGES, &[UNLIMITED]);
    assert_eq!(setup.mirror(&["--keep"]), [""; 0]);
    setup.alter_target(&[WEEK]);
    assert_one_warning(&setup.mirror(&[]), &["offsets 1 to 2"]);
    assert_eq!(setup.local_start(), 1);
}

#[test]
fn second_mirror_keeps_the_records_that_the_first_ones_target_deletes() {
    let setup = Setup::new(&MIXED_AGES, &[WEEK]);
    setup.mirror(&[]);
    setup.mirror(&["--id", "other", "--prefix", "other."]);
    assert_eq!(setup.local_start(), 1);
}

#[test]
fn migration_and_its_preview_name_the_records_that_the_target_deletes() {
    let setup = Setup::new(&MIXED_AGES, &[WEEK]);
    let (notices, _) = setup.run("--to", &["--preview", "--json"]);
    let notice: serde_json::Value = serde_json::from_str(&notices).unwrap();
    assert_eq!((&notice["queue"], &notice["kind"]), (&"t".into(), &"target-topic".into()));
    assert!(notice["problem"].as_str().unwrap().contains("offsets 1 to 2"), "{notice}");
    assert_one_warning(&setup.mirror(&["--groups"]), &["offsets 1 to 2", "only copy"]);
    assert_eq!(setup.local_start(), 0);
}

#[test]
fn migration_and_its_preview_name_each_topic_of_a_queue_that_has_a_retention() {
    let setup = Setup::new(&[], &[UNLIMITED]);
    setup.change_directory(|broker| _ = broker.queue("q").unwrap().push("job").unwrap().wait().unwrap());
    let topics = [("q", 1), ("q.thalweg-retry", 10), ("dlq.q", 1)];
    for (topic, partitions) in topics {
        setup.cluster.broker().create_topic(topic, partitions, config(&[WEEK])).unwrap();
    }
    let (notices, _) = setup.run("--to", &["--preview"]);
    let warnings = setup.mirror(&["--groups"]).join("\n");
    for (topic, _) in topics {
        let text = format!("topic {topic} has retention.ms=604800000");
        assert_eq!(notices.matches(&text).count(), 1, "{notices}");
        assert_eq!(warnings.matches(&text).count(), 1, "{warnings}");
    }
}

#[test]
fn inbound_mirror_warns_only_if_the_local_topic_keeps_less_than_its_source() {
    let setup = Setup::new(&[], &[UNLIMITED]);
    send_aged(setup.cluster.broker(), "t", &MIXED_AGES);
    setup.change_directory(|broker| _ = broker.alter_topic("t", config(&[WEEK])).unwrap());
    let warnings = warnings_in(&setup.run("--from", &[]).1);
    assert_one_warning(&warnings, &["offsets 1 to 2 of t-0", "local topic t", "retention.ms=604800000"]);

    setup.alter_target(&[WEEK]);
    assert_eq!(warnings_in(&setup.run("--from", &["--prefix", "new."]).1), [""; 0]);
}

#[test]
fn running_mirror_follows_the_settings_of_its_targets() {
    let setup = Setup::new(&MIXED_AGES, &[UNLIMITED]);
    let broker = Broker::open(setup.dir.path()).unwrap();
    for topic in ["deleted", "healthy"] {
        broker.create_topic(topic, 1, config(&[UNLIMITED])).unwrap();
        send_aged(&broker, topic, &[0; 4]);
    }
    let commit = |topics: &[&str], offset: i64| {
        let offsets: Vec<_> = topics.iter().map(|topic| (partition(topic), offset.into())).collect();
        broker.alter_group_offsets("slow", &offsets).unwrap();
    };
    let start_of = |topic| broker.partition(&partition(topic)).unwrap().log_start().unwrap();
    let all = ["t", "deleted", "healthy"];
    commit(&all, 0);

    let mirror = broker.mirror(MirrorConfig::new(setup.cluster.bootstrap_servers())).unwrap();
    let ended = with_running_mirror(&mirror, |_| {
        eventually(|| mirror.stats().records_mirrored() == 12);
        setup.cluster.broker().delete_topic("deleted").unwrap();
        setup.alter_target(&[WEEK]);
        eventually(|| mirror.stats().expiring_on_target == 2);
        commit(&all, 4);
        eventually(|| start_of("healthy") == 4 && 0 < start_of("t"));
    });
    ended.unwrap();
    assert_eq!(all.map(start_of), [1, 0, 4]);
}
