//! Points pass the housekeeping, and a process continues what the previous one has left.

use std::sync::{Arc, Condvar, Mutex};

use thalweg::simulation::{Attempt, Cut, Observer, Survival};
use thalweg::{FetchOptions, IsolationLevel, ProducerConfig, ProducerRecord};

use super::*;
use crate::support::{no_fsync, producer, tp};

const STATE_FILE: &str = "data/thalweg.replica.state";

/// Holds the requests of the threads with one name.
struct Gate {
    thread: &'static str,
    /// How many requests have arrived, and whether they may pass.
    state: Mutex<(usize, bool)>,
    changed: Condvar,
}

impl Gate {
    fn hold(store: &SimulatedDisk, thread: &'static str) -> Arc<Self> {
        let gate = Arc::new(Gate { thread, state: Mutex::default(), changed: Condvar::new() });
        store.set_observer(Some(Arc::clone(&gate) as _));
        gate
    }

    fn wait_for_request(&self) {
        let waited = self.changed.wait_timeout_while(self.state.lock().unwrap(), MINUTE, |(count, _)| *count == 0);
        let has_timed_out = waited.unwrap().1.timed_out();
        assert!(!has_timed_out, "{} has sent no request", self.thread);
    }

    fn open(&self) {
        self.state.lock().unwrap().1 = true;
        self.changed.notify_all();
    }
}

impl Observer for Gate {
    fn before(&self, _: Attempt<'_>) {
        if std::thread::current().name() == Some(self.thread) {
            let mut state = self.state.lock().unwrap();
            state.0 += 1;
            self.changed.notify_all();
            drop(self.changed.wait_while(state, |(_, is_open)| !*is_open));
        }
    }

    fn on_failure(&self, _: Attempt<'_>, _: &std::io::Error) {}
}

fn uploaded_bytes(broker: &Broker) -> u64 {
    broker.stats().replica.unwrap().uploaded_bytes
}

#[test]
fn points_and_manifests_pass_a_pack_that_hangs() {
    let rig = Rig::new();
    let config = rig.config().replica_interval(2 * MINUTE);
    let broker = rig.disk.open_broker_with_threads(&rig.path("data"), config).unwrap();
    flush(&broker); // otherwise the first manifest would race with the topic, and the next one would be due at another point
    broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
    flush(&broker);
    let (gate, value) = (Gate::hold(&rig.store, "thalweg-pack"), "x".repeat(10_000));
    (0..6).for_each(|_| _ = publish(&broker, &value)); // one is a manifest, and five increments begin a round
    gate.wait_for_request();
    let before = uploaded_bytes(&broker);
    (0..13).for_each(|_| _ = publish(&broker, &value));
    assert!(uploaded_bytes(&broker) - before < 13 * 11_500, "no point uploads old bytes");
    assert!(2 < rig.objects().keys().filter(|name| name.contains("manifests")).count());
    assert_eq!(rig.newest_values().len(), 19);
    gate.open();
    broker.close().unwrap();
    flush(&rig.open("data"));
    assert_eq!(rig.newest_values().len(), 19);
    rig.assert_intact();
}

#[test]
fn start_costs_the_same_whatever_the_history() {
    let costs = [(1, 3), (1, 300), (12, 3)].map(|(runs, points)| {
        let rig = Rig::new();
        for _ in 0..runs {
            let broker = rig.open("data");
            (0..=points).for_each(|_| _ = publish(&broker, &"x".repeat(1000)));
            rig.disk.kill_broker(broker);
        }
        let broker = rig.open("data");
        publish(&broker, "after the restart");
        assert_eq!(rig.newest_values(), values(&broker));
        assert!(uploaded_bytes(&broker) < 10_000 + 200 * points, "{runs}, {points}");
        // The check of the objects, which no point waits for, lists two directories for each run.
        broker.stats().replica.unwrap().requests - 2 * runs
    });
    assert!(costs == [costs[0]; 3] && costs[0] <= 15, "{costs:?}");
}

#[test]
fn restored_directory_continues_without_reading_the_increments_again() {
    let rig = Rig::new();
    let broker = rig.open("lost");
    (0..50).for_each(|_| _ = publish(&broker, "a"));
    let broker = rig.open_with("data", rig.config().replica_restore_if_missing(true));
    publish(&broker, "b");
    assert!(broker.stats().replica.unwrap().requests <= 18);
    assert_eq!(rig.newest_values().len(), 51);
}

#[test]
fn first_upload_continues_in_the_next_process() {
    let rig = Rig::new();
    let broker = rig.open_with("data", plain_config());
    broker.alter_topic("t", no_fsync().retention(None).segment_bytes(1 << 20)).unwrap();
    let sent: Vec<_> = (0..8).map(|number| number.to_string().repeat(300_000)).collect();
    send_each(&broker, &sent);
    broker.close().unwrap();
    let (mut total, mut runs) = (0, 0);
    while rig.replica().points().unwrap().is_empty() {
        let broker = rig.open("data");
        // The first run also tests the store. Each gets one pack through, which is smaller than a batch.
        rig.store.fail(Fault::of(OperationKind::Write).after(if runs == 0 { 4 } else { 3 }).for_ever());
        let _ = try_flush(&broker);
        (total, runs) = (total + uploaded_bytes(&broker), runs + 1);
        rig.disk.kill_broker(broker);
        rig.store.heal();
        assert!(runs < 30);
    }
    assert!(10 < runs && total < 8 * 305_000, "{runs} runs have uploaded {total} bytes");
    assert!(rig.newest_values() == sent);
    rig.assert_intact();
}

#[test]
fn staged_bytes_that_the_store_has_lost_or_that_were_rewritten_are_not_used() {
    for is_lost in [false, true] {
        let rig = Rig::new();
        let broker = rig.open("data");
        let config = TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(200_000);
        broker.alter_topic("t", config).unwrap();
        flush(&broker);
        for number in 0..20 {
            let (key, value) = ((number % 7).to_string(), number.to_string().repeat(20_000));
            producer(&broker).send(ProducerRecord::new("t", &value).key(&key)).unwrap().wait().unwrap();
        }
        rig.store.fail(Fault::of(OperationKind::Write).after(1));
        try_flush(&broker).unwrap_err();
        Background::of(&broker).flush();
        match is_lost {
            true => fs::remove_file(rig.path("replica/0000000001/packs/00000000000000000000")).unwrap(),
            false => assert!(0 < broker.compact_now().unwrap().records_removed),
        }
        rig.disk.kill_broker(broker);
        let broker = rig.open("data");
        flush(&broker);
        assert!(rig.newest_values() == values(&broker));
    }
}

#[test]
fn program_that_runs_briefly_has_its_packs_merged() {
    let rig = Rig::new();
    for number in 0..40 {
        let broker = rig.open("data");
        publish(&broker, &number.to_string());
        broker.close().unwrap();
    }
    let broker = rig.open("data");
    flush(&broker);
    // Each epoch that has a needed pack costs the check one listing.
    assert!(broker.stats().replica.unwrap().requests < 15 + 16);
    assert_eq!(rig.newest_values().len(), 40);
}

#[test]
fn interrupted_sweep_continues_in_the_next_process() {
    let rig = Rig::new();
    rig.disk.set_replica_disk(&rig.disk.clone());
    let config = |rig: &Rig| rig.config().replica_retention(MINUTE).replica_manifest_retention(MINUTE);
    for value in ["a", "b", "c"] {
        let broker = rig.open_with("data", config(&rig));
        publish(&broker, value);
        broker.close().unwrap();
    }
    let broker = rig.open_with("data", config(&rig));
    flush(&broker);
    rig.disk.clock().advance(2 * MINUTE);
    let start = rig.disk.operations();
    flush(&broker);
    let expired = "replica/0000000001/manifests/00000000000000000000";
    assert!(!rig.path(expired).exists());
    let mut interrupted = 0;
    for at in start..=rig.disk.operations() {
        let (next, mut survived) = (Rig::new(), rig.disk.cut(&Cut { at, survival: Survival::Everything, seed: 0 }));
        ["data", "replica"].iter().for_each(|name| _ = survived.write(rig.path(name), next.path(name)).unwrap());
        let has_limits = next.path("replica/0000000004/manifests/00000000000000000001").exists();
        let is_unfinished = has_limits && next.path(expired).exists();
        next.disk.clock().advance(2 * MINUTE); // no new sweep is due
        flush(&next.open_with("data", config(&next)));
        assert!(!is_unfinished || !next.path(expired).exists(), "{at}");
        interrupted += usize::from(is_unfinished);
        assert!(!next.path("data/thalweg.replica.sweep").exists());
        next.assert_intact();
    }
    assert_ne!(interrupted, 0);
}

#[test]
fn point_does_not_repeat_the_state_of_idle_producers() {
    let rig = Rig::new();
    let broker = rig.open("data");
    broker.alter_topic("t", no_fsync().retention(None)).unwrap();
    let send =
        |producer: &thalweg::Producer, value| producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
    (0..300).for_each(|_| _ = send(&broker.producer(ProducerConfig::new()).unwrap(), "old"));
    let transactional = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    transactional.init_transactions().unwrap();
    flush(&broker);
    for value in ["committed", "aborted", "open"] {
        transactional.begin_transaction().unwrap();
        send(&transactional, value);
        match value {
            "committed" => transactional.commit_transaction().unwrap(),
            "aborted" => transactional.abort_transaction().unwrap(),
            _ => _ = send(&broker.producer(ProducerConfig::new()).unwrap(), "new"),
        }
        let before = uploaded_bytes(&broker);
        flush(&broker);
        assert!(uploaded_bytes(&broker) - before < 3000, "{value}");
    }
    let copy = rig.restore(&RestoreOptions::new()).unwrap();
    let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    let records = copy.partition(&tp(0)).unwrap().fetch(300, &options).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().map(|record| record.value().unwrap()).collect::<Vec<_>>(), [&b"committed"[..], b"new"]);
    send_each(&copy, ["loads the state"]);
    copy.close().unwrap();
    let (_, snapshot) =
        files_in(&rig.path("copy-0/t-0")).into_iter().rfind(|(name, _)| name.ends_with(".snapshot")).unwrap();
    assert_eq!(snapshot[6..10], 303_i32.to_be_bytes(), "the number of producers");
}

#[test]
fn lag_continues_after_a_restart_only_if_something_is_missing() {
    let rig = Rig::new();
    let lag = |broker: &Broker| broker.stats().replica.unwrap().lag.as_secs();
    let broker = rig.open("data");
    publish(&broker, "a");
    broker.close().unwrap();
    rig.disk.clock().advance(DAY);
    let mut broker = rig.open("data");
    assert_eq!(lag(&broker), 0);
    flush(&broker);
    rig.store.fail(Fault::any().for_ever());
    send_each(&broker, ["the writer has not even seen this"]);
    for minutes in 1..4 {
        rig.disk.kill_broker(broker);
        rig.disk.clock().advance(MINUTE);
        broker = rig.open("data");
        assert_eq!(lag(&broker), minutes * 60);
        try_flush(&broker).unwrap_err();
    }
    rig.store.heal();
    flush(&broker);
    assert_eq!(lag(&broker), 0);
}

#[test]
fn lag_of_a_restored_directory_continues_after_a_power_cut() {
    let (rig, next) = (Rig::new(), Rig::new());
    publish(&rig.open("lost"), "a");
    let broker = rig.open_with("data", rig.config().replica_restore_if_missing(true));
    send_each(&broker, ["b"]);
    let mut survived = rig.disk.cut(&Cut { at: rig.disk.operations(), survival: Survival::Nothing, seed: 0 });
    survived.write(rig.path("data"), next.path("data")).unwrap();
    next.disk.clock().advance(10 * MINUTE + Duration::from_millis(500)); // the first rig has used some milliseconds
    assert_eq!(next.open("data").stats().replica.unwrap().lag.as_secs(), 600);
}

#[test]
fn any_damage_to_the_state_file_costs_only_requests() {
    let rig = Rig::new();
    let broker = rig.open("data");
    ["a", "b", "c"].iter().for_each(|value| _ = publish(&broker, value));
    broker.close().unwrap();
    let (state, data, objects) = (fs::read(rig.path(STATE_FILE)).unwrap(), files_in(&rig.path("data")), rig.objects());
    let other = Rig::new();
    other.disk.clock().advance(MINUTE);
    publish(&other.open("data"), "of another replica");
    let positions = (0..state.len()).step_by(crate::search_size::search_size(211, 53));
    let damaged =
        positions.flat_map(|at| [state[..at].to_vec(), [&state[..at], &[!state[at]], &state[at + 1..]].concat()]);
    for content in damaged.chain([fs::read(other.path(STATE_FILE)).unwrap()]) {
        let next = Rig::new();
        next.disk.clock().advance(MINUTE);
        write_files(&next.path("data"), &data);
        write_files(&next.path("replica"), &objects);
        fs::write(next.path(STATE_FILE), content).unwrap();
        publish(&next.open("data"), "d");
        assert_eq!(next.newest_values(), ["a", "b", "c", "d"]);
        assert_eq!(next.replica().verify().unwrap().points, 4);
    }
}
