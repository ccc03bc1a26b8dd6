//! Wakers of acknowledgements that call back into the broker, and many threads waiting for acknowledgements.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Ack, Broker, BrokerConfig, Durability, Producer, ProducerConfig, ProducerRecord, TopicConfig};

use crate::search_size::{is_full_search, search_size};
use crate::support::{Watchdog, block_on, with_schedules};

/// A waker that runs a closure once, on the thread that wakes it.
struct RunOnce(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Wake for RunOnce {
    fn wake(self: Arc<Self>) {
        let run = self.0.lock().unwrap().take();
        if let Some(run) = run {
            run();
        }
    }
}

/// The waker runs its task inline, and the task waits for another partition of the same group commit.
#[test]
fn ack_waker_can_send_to_another_partition_without_deadlock() {
    let _watchdog = Watchdog::new("Ack::wait inside a waker, for another partition of the same group commit");
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    let producer = Arc::new(broker.producer(ProducerConfig::new().retries(0)).unwrap());
    let done = Arc::new(AtomicUsize::new(0));
    let mut acks: Vec<Ack> =
        (0..2).map(|number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap()).collect();
    for (number, ack) in acks.iter_mut().enumerate() {
        let (producer, done) = (Arc::clone(&producer), Arc::clone(&done));
        let run = move || {
            let other = 1 - number as i32;
            producer.send(ProducerRecord::new("t", "w").partition(other)).unwrap().wait().unwrap();
            done.fetch_add(1, Ordering::Relaxed);
        };
        let waker = Waker::from(Arc::new(RunOnce(Mutex::new(Some(Box::new(run))))));
        assert!(Pin::new(ack).poll(&mut Context::from_waker(&waker)).is_pending());
    }
    Background::of(&broker).flush();
    assert_eq!(done.load(Ordering::Relaxed), 2);
}

/// 64 threads wait for acknowledgements while the topic is altered or deleted, the producer is dropped, or a backup
/// runs. Then the broker closes.
#[test]
fn ack_waiters_never_hang_during_topic_changes_and_close() {
    with_schedules(1, wait_for_acks_during_changes);
}

fn wait_for_acks_during_changes() {
    // The sample runs each of the four changes once.
    for round in (0..8).filter(|round| is_full_search() || [0, 3, 5, 6].contains(round)) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new().max_open_files(Some(1))).unwrap();
        let small = || TopicConfig::new().internal_segment_bytes(2000);
        broker.create_topic("t", 8, small()).unwrap();
        let linger = if round % 2 == 0 { Duration::ZERO } else { Duration::from_millis(5) };
        let producer =
            Mutex::new(Some(Arc::new(broker.producer(ProducerConfig::new().retries(0).linger(linger)).unwrap())));
        let (acked, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
        let get = || producer.lock().unwrap().clone();
        thread::scope(|scope| {
            for thread in 0..64 {
                let (acked, stop) = (&acked, &stop);
                scope.spawn(move || {
                    let mut number = thread;
                    while !stop.load(Ordering::Relaxed) {
                        let Some(producer) = get() else { return };
                        number += 1;
                        let partition = if thread < 32 { 0 } else { number % 8 };
                        let requested = if number % 3 == 0 { Durability::Fsync } else { Durability::Os };
                        let record = ProducerRecord::new("t", "some value").partition(partition).durability(requested);
                        let Ok(ack) = producer.send(record) else { return };
                        let result = match number % 5 {
                            0 => block_on(ack),
                            1 => {
                                ack.detach();
                                producer.flush().ok();
                                continue;
                            }
                            _ => ack.wait(),
                        };
                        if result.is_ok() {
                            acked.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                });
            }
            let until = |count: usize| {
                let from = acked.load(Ordering::Relaxed);
                while acked.load(Ordering::Relaxed) < from + count {
                    thread::sleep(Duration::from_micros(100));
                }
            };
            until(search_size(50, 200));
            match round / 2 {
                0 => {
                    for mode in [Durability::Os, Durability::Fsync, Durability::Interval, Durability::Fsync] {
                        broker.alter_topic("t", small().durability(mode)).unwrap();
                        until(search_size(25, 100));
                    }
                }
                1 => {
                    broker.delete_topic("t").unwrap();
                    broker.create_topic("t", 8, small()).unwrap();
                    until(search_size(25, 100));
                }
                2 => {
                    let taken = producer.lock().unwrap().take();
                    drop(taken); // after the unlock, because it can block
                }
                _ => broker.checkpoint(dir.path().join("backup")).map(drop).unwrap_or_default(),
            }
            if round % 2 == 0 {
                drop(broker);
            } else {
                broker.close().unwrap();
            }
            stop.store(true, Ordering::Relaxed);
        });
        let leftover: Option<Arc<Producer>> = producer.into_inner().unwrap();
        drop(leftover);
        let broker = Broker::open(dir.path()).unwrap();
        assert!(broker.recovery().is_whole());
    }
}

/// The waker runs its task inline, and the task drops the last handle of the broker.
#[test]
fn ack_waker_can_drop_the_broker() {
    let _watchdog = Watchdog::new("dropping the broker inside a waker, during a group commit with another partition");
    for _ in 0..search_size(2, 20) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 8, TopicConfig::new()).unwrap();
        let producer =
            Arc::new(broker.producer(ProducerConfig::new().retries(0).linger(Duration::from_secs(1))).unwrap());
        let send = |number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap();
        let mut acks: Vec<Ack> = (0..8).map(send).collect();
        let (ended, end) = channel();
        let holder = Arc::new(Mutex::new(Some(broker)));
        for ack in &mut acks[..2] {
            // These two keep the sync thread busy while the other acknowledgements register.
            let _ = Pin::new(ack).poll(&mut Context::from_waker(Waker::noop()));
        }
        for ack in &mut acks[2..] {
            let (holder, ended, producer) = (Arc::clone(&holder), ended.clone(), Arc::clone(&producer));
            let run = move || {
                (0..8).for_each(|number| {
                    producer.send(ProducerRecord::new("t", "w").partition(number)).map(Ack::detach).unwrap_or_default();
                });
                let last = holder.lock().unwrap().take();
                drop(last);
                ended.send(()).unwrap();
            };
            let waker = Waker::from(Arc::new(RunOnce(Mutex::new(Some(Box::new(run))))));
            if Pin::new(ack).poll(&mut Context::from_waker(&waker)).is_ready() {
                waker.wake_by_ref();
            }
        }
        for _ in 2..8 {
            end.recv().unwrap();
        }
    }
}

/// Syncs run back to back, so a broker thread leads the sync and also runs the waker. It must not wait for itself.
#[test]
fn ack_waker_can_block_on_contended_partition_without_deadlock() {
    let _watchdog = Watchdog::new("Ack::wait inside a waker, for a partition that other threads wait for");
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = Arc::new(broker.producer(ProducerConfig::new().retries(0).linger(Duration::ZERO)).unwrap());
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            let (producer, stop) = (&producer, &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
                }
            });
        }
        for _ in 0..100 {
            let (ended, end) = channel();
            let mut ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
            let sender = Arc::clone(&producer);
            let run = move || {
                sender.send(ProducerRecord::new("t", "w")).unwrap().wait().unwrap();
                ended.send(()).unwrap();
            };
            let waker = Waker::from(Arc::new(RunOnce(Mutex::new(Some(Box::new(run))))));
            if Pin::new(&mut ack).poll(&mut Context::from_waker(&waker)).is_pending() {
                end.recv().unwrap();
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
}
