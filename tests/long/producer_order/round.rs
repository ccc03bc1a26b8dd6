//! Runs and checks one round.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use thalweg::TopicPartition;
use thalweg::simulation::SimulatedDisk;
use thalweg::{Ack, Acks, Broker, BrokerConfig, Error, ErrorKind, Producer, ProducerRecord, RecordMetadata};

use crate::checker::{RecordId, Reported, SentRecord, check, check_callbacks, read};
use crate::disk::run_background;
use crate::plan::{Disk, RoundPlan};
use crate::random::Random;

const THREADS: usize = 8;

/// Statistics over all rounds.
#[derive(Debug, Default)]
pub(crate) struct RoundStats {
    pub(crate) rounds: usize,
    pub(crate) kills: usize,
    pub(crate) acknowledged: usize,
    pub(crate) failed: usize,
    /// Failed records that may or may not be in the log.
    pub(crate) ambiguous: usize,
    pub(crate) callbacks: usize,
    pub(crate) retries: u64,
}

/// The state that the sending threads of a round share.
struct RoundState<'a> {
    plan: &'a RoundPlan,
    producer: Producer,
    /// Records sent so far.
    sent: AtomicUsize,
    is_killed: AtomicBool,
    /// The records whose callbacks have run, in the order in which they ran.
    called: Arc<Mutex<Vec<RecordId>>>,
}

/// How a thread obtains the result of a record.
enum ResultSource {
    Outcome(Result<i64, Error>),
    Ack(Ack),
    /// The slot into which the record's callback stores the result.
    Callback(Arc<Mutex<Option<Result<i64, Error>>>>),
}

pub(crate) fn run(plan: &RoundPlan, totals: &mut RoundStats) -> Result<(), String> {
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
    let dir = dir.path().join("data");
    let disk = SimulatedDisk::new();
    let open = || match plan.disk {
        Disk::Real => Broker::open(&dir).unwrap(),
        Disk::Simulated => disk.open_broker(&dir, BrokerConfig::new()).unwrap(),
    };
    let broker = open();
    broker.create_topic("t", plan.partitions, plan.topic()).unwrap();
    let round = RoundState {
        plan,
        producer: broker.producer(plan.producer()).unwrap(),
        sent: AtomicUsize::new(0),
        is_killed: AtomicBool::new(false),
        called: Arc::default(),
    };
    let (is_failing, is_over) = (AtomicBool::new(true), AtomicBool::new(false));
    let results = thread::scope(|scope| {
        if plan.disk == Disk::Simulated {
            scope.spawn(|| run_background(&disk, &broker, plan, &is_failing, &is_over));
        }
        let round = &round;
        let senders: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || round.send(thread))).collect();
        let kill_after = Random(plan.seed ^ 0xdead).below(THREADS * plan.records);
        while !senders.iter().all(|sender| sender.is_finished()) {
            if plan.is_killed
                && !round.is_killed.load(Ordering::Relaxed)
                && kill_after <= round.sent.load(Ordering::Relaxed)
            {
                disk.kill();
                round.is_killed.store(true, Ordering::Release);
                // Release the senders that are blocked on buffer memory, which a real kill would have terminated.
                let _ = round.producer.close_timeout(Duration::ZERO);
            }
            thread::yield_now();
        }
        is_failing.store(false, Ordering::Release);
        let results: Vec<_> = senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect();
        let results = round.collect_results(results);
        is_over.store(true, Ordering::Release);
        results
    });
    let sent: Vec<_> = results?;
    let stats = round.producer.stats();
    totals.retries += stats.record_retry_total;
    totals.rounds += 1;
    totals.kills += usize::from(plan.is_killed);
    for SentRecord { reported, .. } in &sent {
        match reported {
            Reported::At(_) | Reported::NoOffset => totals.acknowledged += 1,
            Reported::Absent(_) => totals.failed += 1,
            Reported::Ambiguous => (totals.failed, totals.ambiguous) = (totals.failed + 1, totals.ambiguous + 1),
        }
    }
    if !plan.is_killed {
        check(&sent, &logs(&broker, plan)?, plan.acks != Acks::All)
            .map_err(|wrong| format!("before the kill: {wrong}"))?;
        if stats.buffer_available_bytes != stats.buffer_total_bytes {
            return Err(format!("buffer memory was leaked: {stats:?}"));
        }
        let called = round.called.lock().unwrap();
        totals.callbacks += called.len();
    }
    match plan.disk {
        Disk::Real => drop((round, broker)),
        Disk::Simulated => {
            disk.kill();
            drop(round);
            disk.kill_broker(broker);
        }
    }
    disk.heal();
    disk.set_capacity(None);
    let broker = open();
    // A kill loses nothing that was written, but a failed sync may.
    let may_be_shorter = plan.has_permanent_faults && !plan.syncs_before_ack();
    check(&sent, &logs(&broker, plan)?, may_be_shorter).map_err(|wrong| format!("after reopening: {wrong}"))
}

fn logs(broker: &Broker, plan: &RoundPlan) -> Result<Vec<Vec<RecordId>>, String> {
    let read = |number| read(&broker.partition(&TopicPartition::new("t", number)).unwrap());
    (0..plan.partitions).map(read).collect()
}

fn offset(outcome: thalweg::Result<RecordMetadata>) -> Result<i64, Error> {
    outcome.map(|metadata| metadata.offset)
}

impl RoundState<'_> {
    /// Sends one thread's records, and waits for some of them.
    fn send(&self, thread: usize) -> Vec<(RecordId, ResultSource)> {
        let mut random = Random(self.plan.seed.wrapping_mul(31).wrapping_add(thread as u64));
        let mut numbers = vec![0; self.plan.partitions as usize];
        let mut results = Vec::new();
        // A thread uses callbacks for all its records or for none, because the order check needs an unbroken sequence.
        let has_callbacks = thread.is_multiple_of(2);
        for _ in 0..self.plan.records {
            if self.is_killed.load(Ordering::Acquire) {
                break;
            }
            let partition = random.below(numbers.len());
            let id = RecordId { thread, partition: partition as i32, number: numbers[partition] };
            numbers[partition] += 1;
            let padding = random.pick(&[0, 10, 100, 400]);
            let value = id.value(padding);
            let record = ProducerRecord::new("t", &value).partition(id.partition);
            let sent = self.producer.send(record);
            self.sent.fetch_add(1, Ordering::Relaxed);
            let ack = match sent {
                Ok(ack) => ack,
                Err(error) => {
                    results.push((id, ResultSource::Outcome(Err(error))));
                    continue;
                }
            };
            results.push((id, self.track(ack, id, has_callbacks, &mut random)));
        }
        results
    }

    fn track(&self, ack: Ack, id: RecordId, has_callbacks: bool, random: &mut Random) -> ResultSource {
        if has_callbacks {
            let slot = Arc::new(Mutex::new(None));
            let (callback_slot, called) = (Arc::clone(&slot), Arc::clone(&self.called));
            ack.on_complete(move |outcome| {
                called.lock().unwrap().push(id);
                let before = callback_slot.lock().unwrap().replace(offset(outcome));
                assert!(before.is_none());
            });
            ResultSource::Callback(slot)
        } else if !self.plan.is_killed && random.percent(10) {
            ResultSource::Outcome(offset(ack.wait()))
        } else {
            ResultSource::Ack(ack)
        }
    }

    /// Collects the final result of every record, and checks the callbacks.
    fn collect_results(&self, results: Vec<(RecordId, ResultSource)>) -> Result<Vec<SentRecord>, String> {
        if !self.plan.is_killed {
            let _ = self.producer.flush(); // the acknowledgements report any error too
        }
        let mut expected = 0;
        let mut sent = Vec::new();
        for (id, results) in results {
            let outcome = match results {
                ResultSource::Outcome(outcome) => Some(outcome),
                ResultSource::Ack(ack) if self.plan.is_killed => ack.try_wait().map(offset),
                ResultSource::Ack(ack) => Some(offset(ack.wait())),
                ResultSource::Callback(slot) => {
                    expected += 1;
                    let slot = slot.lock().unwrap().take();
                    if slot.is_none() && !self.plan.is_killed {
                        return Err(format!("the callback of {id} had not run after the flush"));
                    }
                    slot
                }
            };
            if let Some(Err(error)) = &outcome
                && matches!(error.kind(), ErrorKind::IllegalState { .. } | ErrorKind::IllegalArgument { .. })
            {
                return Err(format!("{id}: {error}"));
            }
            let reported = outcome.map_or(Reported::Ambiguous, |outcome| Reported::of(&outcome, self.plan.acks));
            sent.push(SentRecord { id, reported });
        }
        let called = self.called.lock().unwrap();
        let is_all = !self.plan.is_killed;
        check_callbacks(&called, if is_all { expected } else { called.len() })?;
        if self.plan.acks == Acks::None && sent.iter().any(|sent| matches!(sent.reported, Reported::At(_))) {
            return Err("an offset was reported although acks=0".to_owned());
        }
        Ok(sent)
    }
}
