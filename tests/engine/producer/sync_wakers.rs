//! Application wakers run inside the call that wakes them. A sync of several partitions must therefore not hold the
//! sync leadership of one partition while it wakes the waiters of another.

use std::future::Future;
use std::pin::pin;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{BrokerConfig, Producer, ProducerConfig, ProducerRecord, TopicConfig};

/// A waker that runs its task inline. The task sends to topic `to` and waits for the acknowledgement.
struct InlineWaker {
    producer: Mutex<Option<Arc<Producer>>>,
    to: &'static str,
}

impl Wake for InlineWaker {
    fn wake(self: Arc<Self>) {
        let producer = self.producer.lock().unwrap().take();
        if let Some(producer) = producer {
            producer.send(ProducerRecord::new(self.to, "from the waker")).unwrap().wait().unwrap();
        }
    }
}

#[test]
fn ack_waker_can_send_to_another_topic_without_deadlock() {
    let (ended, has_ended) = channel();
    // A separate thread turns a deadlock into a test failure.
    thread::spawn(move || {
        let dir = tempfile::tempdir().unwrap();
        let disk = SimulatedDisk::new();
        let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
        let producer = Arc::new(broker.producer(ProducerConfig::new()).unwrap());
        let mut acks = Vec::new();
        for (topic, other) in [("a", "b"), ("b", "a")] {
            broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
            let waker = InlineWaker { producer: Mutex::new(Some(Arc::clone(&producer))), to: other };
            acks.push((producer.send(ProducerRecord::new(topic, "v")).unwrap(), Waker::from(Arc::new(waker))));
        }
        for (ack, waker) in &mut acks {
            assert!(matches!(pin!(ack).poll(&mut Context::from_waker(waker)), Poll::Pending));
        }
        Background::of(&broker).flush();
        ended.send(()).unwrap();
    });
    has_ended.recv_timeout(Duration::from_secs(20)).expect("the sync of both partitions should not deadlock");
}
