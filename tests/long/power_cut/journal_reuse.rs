//! Commits that arrive while the journal retires its frames. Their files must not be reused with the retired ones.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use thalweg::simulation::{Attempt, Background, Observer, SyncPoint};
use thalweg::{Broker, TopicConfig};

use super::journal::{Acknowledged, create_topic, open_with_journal, small_journal};
use super::scenario::Scenario;

/// A record of this many bytes needs a file of the small journal for itself.
const WHOLE_FILE: usize = 3600;

/// A broker that commits two records to partition 1 during its first retirement.
struct BusyBroker {
    broker: Broker,
    scenario: Scenario,
    acknowledged: Mutex<Acknowledged>,
    has_retired: AtomicBool,
}

impl BusyBroker {
    fn send(&self, partition: usize, len: usize) {
        self.acknowledged.lock().unwrap().send(&self.scenario, &self.broker, partition, len);
    }
}

impl Observer for BusyBroker {
    fn before(&self, attempt: Attempt<'_>) {
        if attempt.point == Some(SyncPoint::JournaledSegment) && !self.has_retired.swap(true, Ordering::Relaxed) {
            // The second record starts another file, so that the oldest needed frame is the last in its file.
            self.send(1, WHOLE_FILE);
            self.send(1, WHOLE_FILE);
        }
    }

    fn on_failure(&self, _: Attempt<'_>, _: &io::Error) {}
}

#[test]
fn commit_during_a_retirement_survives_the_reuse_of_the_retired_files() {
    let mut scenario = Scenario::begin(None);
    create_topic(&mut scenario, TopicConfig::new());
    let broker = open_with_journal(&scenario, small_journal());
    let busy = Arc::new(BusyBroker { broker, scenario, acknowledged: Mutex::default(), has_retired: false.into() });
    let disk = &busy.scenario.disk;
    disk.set_observer(Some(Arc::clone(&busy) as _));
    let has_retired = (0..32).any(|_| {
        busy.send(0, 1000);
        Background::of(&busy.broker).flush();
        busy.has_retired.load(Ordering::Relaxed)
    });
    disk.set_observer(None);
    assert!(has_retired, "the journal should have retired its frames");
    assert_eq!(disk.count(SyncPoint::Commit), 0, "the journal should have taken every record");

    // Fill every free file. The direct syncs that follow leave partition 1 alone.
    let retired = busy.scenario.now();
    (0..8).for_each(|_| busy.send(0, WHOLE_FILE));
    assert!((1..=4).contains(&disk.count(SyncPoint::Commit)), "the journal should have reused files, and then be full");
    let acknowledged = busy.acknowledged.lock().unwrap();
    busy.scenario.check_every_cut(retired, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}
