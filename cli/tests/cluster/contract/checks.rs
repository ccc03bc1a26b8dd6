//! The checks of the client contract. Each one runs against any store.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thalweg::serialization::{
    AddedHeaders, Schemas, Serializer, SerializerError, StringDeserializer, StringSerializer,
};
use thalweg::{
    AssignmentStrategy, AsyncCommitter, AutoOffsetReset, Consumer, ConsumerConfig, ErrorKind, IsolationLevel,
    ListenerResult, OffsetAndMetadata, Producer, ProducerConfig, ProducerRecord, Rebalance, RebalanceListener,
    RecordPart, TopicPartition, typed,
};

use super::store::{TestStore, group};

/// A description of the expected behaviour, and the function that checks it.
type ContractCheck = (&'static str, fn(&TestStore));

pub(crate) const CHECKS: &[ContractCheck] = &[
    ("consumed records equal the sent records", consumed_records_equal_sent_records),
    ("a new topic is usable immediately", new_topic_is_usable_immediately),
    ("a key determines the partition", key_determines_partition),
    ("a group resumes at its committed offset", group_resumes_at_committed_offset),
    ("auto-commit commits on close", auto_commit_commits_on_close),
    ("seek moves the position", seek_moves_the_position),
    ("partitions can be paused", partitions_can_be_paused),
    ("offsets can be looked up", offsets_can_be_looked_up),
    ("partitions are divided among members", partitions_are_divided_among_members),
    ("an idle member takes over from a leaving member", an_idle_member_takes_over),
    ("partitions stay paused through a rebalance", pause_survives_a_rebalance),
    ("unsubscribe works at any point of a join", unsubscribe_works_during_a_join),
    ("unsubscribe works before the assignment is polled", unsubscribe_works_before_assignment_is_polled),
    ("flush cuts linger.ms short", flush_cuts_linger_short),
    ("try_send returns the record when the buffer is full", try_send_returns_the_record_when_full),
    ("a listener can seek and commit", a_listener_can_seek),
    ("async commits complete and run their callbacks", async_commits_run_their_callbacks),
    ("pending commits complete before unsubscribe returns", pending_commits_complete_before_unsubscribe),
    ("a pattern without a match revokes all partitions", unmatched_pattern_revokes_partitions),
    ("another thread can wake a poll", waker_interrupts_a_poll),
    ("misuse returns the expected error kinds", misuse_returns_expected_errors),
    ("auto.offset.reset selects the start position", auto_offset_reset_selects_the_start),
    ("an out-of-range position follows auto.offset.reset", out_of_range_position_is_reset),
    ("typed records round-trip", typed_records_round_trip),
    ("a serializer can have a schema", a_serializer_can_have_a_schema),
    ("the async API works", async_api_works),
    ("transactions are atomic", transactions_are_atomic),
    ("a topic can be read up to its end, which is a marker", topic_is_read_up_to_its_last_marker),
    ("a new producer fences the old one with the same transactional id", zombies_are_fenced),
];

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Polls until `count` values have arrived, and returns them.
fn values(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let (mut found, until) = (Vec::new(), Instant::now() + TEST_TIMEOUT);
    while found.len() < count {
        assert!(Instant::now() < until, "{found:?}");
        let records = consumer.poll(Duration::from_secs(1)).unwrap();
        found.extend(records.iter().map(|record| String::from_utf8(record.value().unwrap().to_vec()).unwrap()));
    }
    found
}

fn assigned(store: &TestStore, topic: &str) -> (Consumer, TopicPartition) {
    let (mut consumer, partition) = (store.consumer(group(topic)), TopicPartition::new(topic, 0));
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    (consumer, partition)
}

fn consumed_records_equal_sent_records(store: &TestStore) {
    let (topic, producer) = (store.topic(1), store.producer());
    let records = [
        ProducerRecord::new(&topic, "a").timestamp(1_700_000_000_000),
        ProducerRecord::new(&topic, "").key("k").header("h", Some("1")).header("h", None::<&str>),
        ProducerRecord::tombstone(&topic, "k"),
    ];
    let mut offsets = Vec::new();
    for record in &records {
        let sent = producer.send(record.clone()).unwrap().wait().unwrap();
        assert_eq!(sent.partition, TopicPartition::new(topic.as_str(), 0));
        assert_eq!(
            (sent.key_size, sent.value_size),
            (record.get_key().map(<[u8]>::len), record.get_value().map(<[u8]>::len))
        );
        offsets.push(sent.offset);
    }
    assert_eq!(offsets, [0, 1, 2]);
    let (mut consumer, _) = assigned(store, &topic);
    let mut seen = 0;
    while seen < records.len() {
        for record in &consumer.poll(TEST_TIMEOUT).unwrap() {
            let sent = &records[seen];
            assert_eq!(
                (record.offset(), record.key(), record.value()),
                (seen as i64, sent.get_key(), sent.get_value())
            );
            assert!(sent.get_timestamp().is_none_or(|timestamp| timestamp == record.timestamp()));
            let headers: Vec<_> = record.headers().map(|header| (header.key().into_owned(), header.value())).collect();
            assert!(headers.iter().map(|(key, value)| (key.as_str(), *value)).eq(sent.get_headers()));
            seen += 1;
        }
    }
    producer.close().unwrap();
    let closed = producer.send(ProducerRecord::new(&topic, "a")).unwrap_err();
    assert_eq!(*closed.kind(), ErrorKind::Closed);
}

fn new_topic_is_usable_immediately(store: &TestStore) {
    let mut consumer = store.consumer(ConsumerConfig::new());
    for _ in 0..10 {
        let last = [TopicPartition::new(store.topic(8).as_str(), 7)];
        consumer.assign(&last).unwrap();
        assert_eq!(consumer.end_offsets(&last).unwrap(), last.map(|partition| (partition, 0)));
    }
}

fn key_determines_partition(store: &TestStore) {
    let (topic, producer) = (store.topic(12), store.producer());
    for (key, partition) in [("user-1", 8), ("", 9)] {
        let sent = producer.send(ProducerRecord::new(&topic, "v").key(key)).unwrap().wait().unwrap();
        assert_eq!(sent.partition.partition(), partition, "{key}");
    }
    assert_eq!(producer.partitions_for(&topic).unwrap().len(), 12);
    let explicit = producer.send(ProducerRecord::new(&topic, "v").key("user-1").partition(3)).unwrap();
    assert_eq!(explicit.wait().unwrap().partition.partition(), 3);
}

fn group_resumes_at_committed_offset(store: &TestStore) {
    let topic = store.topic_with(&["a", "b", "c", "d"]);
    let config = || group(&topic).enable_auto_commit(false).max_poll_records(2);
    let mut consumer = store.consumer(config());
    consumer.subscribe(&[&topic]).unwrap();
    assert_eq!(values(&mut consumer, 2), ["a", "b"]);
    consumer.commit_sync().unwrap();
    assert_eq!(values(&mut consumer, 2), ["c", "d"]);
    consumer.close().unwrap(); // commits nothing, because auto-commit is off
    let mut next = store.consumer(config());
    next.subscribe(&[&topic]).unwrap();
    assert_eq!(values(&mut next, 2), ["c", "d"]);
    let partition = TopicPartition::new(topic.as_str(), 0);
    let offset = OffsetAndMetadata::new(1).with_metadata("why");
    next.commit_sync_offsets(&[(partition.clone(), offset)]).unwrap();
    let committed = next.committed(&[partition]).unwrap()[0].1.clone().unwrap();
    assert_eq!((committed.offset(), committed.metadata()), (1, "why"));
}

fn auto_commit_commits_on_close(store: &TestStore) {
    let topic = store.topic_with(&["a", "b"]);
    for (expected, next) in [(&["a", "b"][..], "c"), (&["c"], "d"), (&["d"], "e")] {
        let mut consumer = store.consumer(group(&topic));
        consumer.subscribe(&[&topic]).unwrap();
        assert_eq!(values(&mut consumer, expected.len()), expected);
        consumer.close().unwrap();
        store.producer().send(ProducerRecord::new(&topic, next)).unwrap().wait().unwrap();
    }
}

fn seek_moves_the_position(store: &TestStore) {
    let topic = store.topic_with(&["a", "b", "c", "d"]);
    let (mut consumer, partition) = assigned(store, &topic);
    assert_eq!(consumer.position(&partition).unwrap(), 0);
    consumer.seek(&partition, 2).unwrap();
    assert_eq!(values(&mut consumer, 2), ["c", "d"]);
    assert_eq!(consumer.position(&partition).unwrap(), 4);
    assert_eq!(consumer.current_lag(&partition).unwrap(), Some(0));
    consumer.seek(&partition, 1).unwrap();
    assert_eq!(values(&mut consumer, 3), ["b", "c", "d"]);
    consumer.seek_to_beginning(&[]).unwrap();
    assert_eq!(values(&mut consumer, 4), ["a", "b", "c", "d"]);
    consumer.seek_to_beginning(&[]).unwrap();
    consumer.seek_to_end(std::slice::from_ref(&partition)).unwrap();
    assert_eq!(consumer.position(&partition).unwrap(), 4);
    store.producer().send(ProducerRecord::new(&topic, "e")).unwrap().wait().unwrap();
    assert_eq!(values(&mut consumer, 1), ["e"]);
}

fn partitions_can_be_paused(store: &TestStore) {
    let (topic, producer) = (store.topic(2), store.producer());
    let send = |value: &str| {
        for partition in 0..2 {
            let text = format!("{value}{partition}");
            producer.send(ProducerRecord::new(&topic, &text).partition(partition)).unwrap().wait().unwrap();
        }
    };
    send("a");
    let both = [0, 1].map(|number| TopicPartition::new(topic.as_str(), number));
    let mut consumer = store.consumer(group(&topic));
    consumer.assign(&both).unwrap();
    consumer.pause(&both[..1]).unwrap();
    assert_eq!(consumer.paused(), both[..1]);
    send("b");
    assert_eq!(values(&mut consumer, 2), ["a1", "b1"]);
    assert!(consumer.poll(Duration::from_millis(300)).unwrap().is_empty());
    consumer.resume(&both[..1]).unwrap();
    assert_eq!(values(&mut consumer, 2), ["a0", "b0"]);
}

fn offsets_can_be_looked_up(store: &TestStore) {
    let (topic, producer) = (store.topic(2), store.producer());
    for timestamp in [1000, 3000, 2000] {
        let record = ProducerRecord::new(&topic, "v").partition(0).timestamp(1_700_000_000_000 + timestamp);
        producer.send(record).unwrap().wait().unwrap();
    }
    let both = [0, 1].map(|number| TopicPartition::new(topic.as_str(), number));
    let consumer = store.consumer(group(&topic));
    let times = both.clone().map(|partition| (partition, 1_700_000_001_500));
    let found = consumer.offsets_for_times(&times).unwrap();
    assert_eq!(found[0].1.map(|found| (found.offset(), found.timestamp())), Some((1, 1_700_000_003_000)));
    assert!(found[1].1.is_none());
    assert_eq!(consumer.beginning_offsets(&both).unwrap(), both.clone().map(|partition| (partition, 0)));
    assert_eq!(consumer.end_offsets(&both).unwrap(), [(both[0].clone(), 3), (both[1].clone(), 0)]);
    assert_eq!(consumer.partitions_for(&topic).unwrap(), both);
    assert_eq!(consumer.partitions_for("nothing").unwrap(), []);
    let topics = consumer.list_topics().unwrap();
    assert_eq!(topics.iter().find(|described| described.name() == topic).unwrap().partitions(), 2);
}

/// A rebalance listener that records its callbacks.
#[derive(Clone, Default)]
struct RecordingListener(Arc<Mutex<Vec<ListenerCall>>>);

/// The name of a rebalance callback, and the partition numbers passed to it.
type ListenerCall = (&'static str, Vec<i32>);

impl RecordingListener {
    fn record_call(&self, what: &'static str, partitions: &[TopicPartition]) -> ListenerResult {
        let mut numbers: Vec<_> = partitions.iter().map(TopicPartition::partition).collect();
        numbers.sort_unstable();
        self.0.lock().unwrap().push((what, numbers));
        Ok(())
    }

    fn last(&self, what: &str) -> Option<Vec<i32>> {
        self.0.lock().unwrap().iter().rfind(|(of, _)| *of == what).map(|(_, numbers)| numbers.clone())
    }
}

impl RebalanceListener for RecordingListener {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.record_call("revoked", partitions)
    }

    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.record_call("assigned", partitions)
    }
}

fn partitions_are_divided_among_members(store: &TestStore) {
    let (topic, listeners) = (store.topic(2), [RecordingListener::default(), RecordingListener::default()]);
    let mut members = [0, 1].map(|_| store.consumer(group(&topic)));
    let until = Instant::now() + TEST_TIMEOUT;
    members[0].subscribe_with(&[&topic], listeners[0].clone()).unwrap();
    while members[0].assignment().len() < 2 {
        assert!(Instant::now() < until);
        members[0].poll(Duration::from_millis(100)).unwrap();
    }
    members[1].subscribe_with(&[&topic], listeners[1].clone()).unwrap();
    while members.iter().any(|member| member.assignment().len() != 1) {
        assert!(Instant::now() < until);
        members.iter_mut().for_each(|member| drop(member.poll(Duration::from_millis(100)).unwrap()));
    }
    assert!(listeners[0].last("revoked").is_some() && listeners[1].last("assigned").unwrap().len() == 1);
    let producer = store.producer();
    for partition in 0..2 {
        producer.send(ProducerRecord::new(&topic, "v").partition(partition)).unwrap().wait().unwrap();
    }
    members.iter_mut().for_each(|member| assert_eq!(values(member, 1), ["v"]));
    let [first, second] = members;
    first.close().unwrap();
    assert_eq!(listeners[0].last("revoked").unwrap().len(), 1);
    second.close().unwrap();
}

/// Polls all members in turn until `is_done`.
fn poll_until(members: &mut [Consumer], mut is_done: impl FnMut(&mut [Consumer]) -> bool) {
    let until = Instant::now() + TEST_TIMEOUT;
    while !is_done(members) {
        assert!(Instant::now() < until, "{members:?}");
        members.iter_mut().for_each(|member| drop(member.poll(Duration::from_millis(50)).unwrap()));
    }
}

fn an_idle_member_takes_over(store: &TestStore) {
    for strategy in [AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky] {
        let topic = store.topic(1);
        let mut members: Vec<_> = (0..2)
            .map(|_| {
                let mut member = store.consumer(group(&topic).partition_assignment_strategy([strategy.clone()]));
                member.subscribe(&[&topic]).unwrap();
                member
            })
            .collect();
        let has_one = |members: &mut [Consumer]| members.iter().any(|member| member.assignment().len() == 1);
        poll_until(&mut members, has_one);
        let busy = members.iter().position(|member| member.assignment().len() == 1).unwrap();
        members.remove(busy).close().unwrap();
        poll_until(&mut members, has_one);
        store.producer().send(ProducerRecord::new(&topic, "v")).unwrap().wait().unwrap();
        assert_eq!(values(&mut members[0], 1), ["v"]);
    }
}

fn pause_survives_a_rebalance(store: &TestStore) {
    let (topic, other) = (store.topic(1), store.topic(1));
    let mut first = store.consumer(group(&topic));
    first.subscribe(&[&topic]).unwrap();
    let mut members = vec![first];
    poll_until(&mut members, |members| members[0].assignment().len() == 1);
    let partition = members[0].assignment();
    members[0].pause(&partition).unwrap();
    let mut second = store.consumer(group(&topic));
    second.subscribe(&[&other]).unwrap();
    members.push(second);
    poll_until(&mut members, |members| members.iter().all(|member| member.assignment().len() == 1));
    assert_eq!(members[0].paused(), partition);
    store.producer().send(ProducerRecord::new(&topic, "v")).unwrap().wait().unwrap();
    assert!(members[0].poll(Duration::from_millis(300)).unwrap().is_empty());
    members[0].resume(&partition).unwrap();
    assert_eq!(values(&mut members[0], 1), ["v"]);
}

fn unsubscribe_works_during_a_join(store: &TestStore) {
    let (topic, other) = (store.topic_with(&["a"]), store.topic_with(&["b"]));
    let mut consumer = store.consumer(group(&topic));
    for wait in [0, 1, 10, 100, 1000] {
        consumer.subscribe(&[&topic]).unwrap();
        let _ = consumer.poll(Duration::from_millis(wait)).unwrap();
        consumer.unsubscribe().unwrap();
        assert_eq!(consumer.assignment(), []);
        consumer.assign(&[TopicPartition::new(other.as_str(), 0)]).unwrap();
        consumer.seek_to_beginning(&[]).unwrap();
        assert_eq!(values(&mut consumer, 1), ["b"]);
        consumer.unsubscribe().unwrap();
    }
    consumer.close().unwrap();
}

fn unsubscribe_works_before_assignment_is_polled(store: &TestStore) {
    let (topic, other) = (store.topic(1), store.topic_with(&["b"]));
    for strategy in [AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky] {
        let config = group(&format!("{topic}-{}", strategy.name())).partition_assignment_strategy([strategy]);
        let mut consumer = store.consumer(config.clone());
        consumer.subscribe(&[&topic]).unwrap();
        let _ = consumer.poll(Duration::ZERO).unwrap();
        std::thread::sleep(Duration::from_millis(300)); // the cluster usually responds meanwhile
        consumer.unsubscribe().unwrap();
        consumer.assign(&[TopicPartition::new(other.as_str(), 0)]).unwrap();
        assert_eq!(values(&mut consumer, 1), ["b"]);
        let mut next = [store.consumer(config)];
        next[0].subscribe(&[&topic]).unwrap();
        poll_until(&mut next, |members| members[0].assignment().len() == 1);
    }
}

fn flush_cuts_linger_short(store: &TestStore) {
    let topic = store.topic(1);
    let config = ProducerConfig::new().linger(TEST_TIMEOUT * 2).delivery_timeout(TEST_TIMEOUT * 10);
    let began = Instant::now();
    let producer = store.try_producer(config.clone()).unwrap();
    let sent = producer.send(ProducerRecord::new(&topic, "a")).unwrap();
    producer.flush().unwrap();
    assert_eq!(sent.try_wait().unwrap().unwrap().offset, 0);
    store.try_producer(config).unwrap().send(ProducerRecord::new(&topic, "b")).unwrap().detach(); // dropping the producer flushes it
    let (mut consumer, _) = assigned(store, &topic);
    assert_eq!(values(&mut consumer, 2), ["a", "b"]);
    assert!(began.elapsed() < TEST_TIMEOUT, "flush and drop should not wait for linger.ms");
    let small = store.try_producer(ProducerConfig::new().buffer_memory(20_000)).unwrap();
    let large = small.send(ProducerRecord::new(&topic, &vec![7; 30_000])).unwrap().wait().unwrap_err();
    assert!(matches!(large.kind(), ErrorKind::BufferExhausted { .. } | ErrorKind::RecordTooLarge { .. }), "{large}");
}

fn try_send_returns_the_record_when_full(store: &TestStore) {
    let (topic, value) = (store.topic(1), [7; 1000]);
    let config = ProducerConfig::new().buffer_memory(40_000).linger(Duration::from_secs(20));
    let producer = store.try_producer(config.transactional_id(&topic)).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    let mut taken = Vec::new();
    for _ in 0..200 {
        match producer.try_send(ProducerRecord::new(&topic, &value)) {
            Ok(ack) => taken.push(ack),
            Err(full) => {
                assert!(matches!(full.error.kind(), ErrorKind::BufferExhausted { .. }), "{}", full.error);
                assert_eq!(full.record.get_value(), Some(&value[..]));
            }
        }
    }
    producer.commit_transaction().unwrap();
    assert!(!taken.is_empty() && taken.into_iter().all(|ack| ack.wait().is_ok()));
}

fn pending_commits_complete_before_unsubscribe(store: &TestStore) {
    let topic = store.topic_with(&["a"]);
    let (mut consumer, partition) = assigned(store, &topic);
    assert_eq!(values(&mut consumer, 1), ["a"]);
    let commits: Vec<_> = (0..5).map(|_| consumer.commit_async()).collect();
    consumer.unsubscribe().unwrap();
    assert!(commits.into_iter().all(|commit| commit.wait().is_ok()));
    assert_eq!(consumer.committed(&[partition]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset), Some(1));
}

fn unmatched_pattern_revokes_partitions(store: &TestStore) {
    let topic = store.topic_with(&["a", "b"]);
    let (mut consumer, positions) = (store.consumer(group(&topic)), Arc::default());
    consumer.subscribe_pattern(&topic, SeekingListener(Arc::clone(&positions))).unwrap();
    assert_eq!(values(&mut consumer, 1), ["b"]);
    consumer.subscribe_pattern("no-such-topic", SeekingListener(Arc::clone(&positions))).unwrap();
    poll_until(&mut [consumer], |members| members[0].assignment().is_empty());
    assert_eq!(positions.lock().unwrap().first(), Some(&2));
}

/// A serializer that registers a schema, as the Avro serializer does.
struct WithSchema;

impl Serializer<str> for WithSchema {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &str, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        out.extend_from_slice(value.as_bytes());
        Ok(())
    }

    fn use_schemas(&mut self, _: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        schemas.add(b"id", "\"string\"", &|_| Ok(()))
    }
}

fn a_serializer_can_have_a_schema(store: &TestStore) {
    let topic = store.topic(1);
    let producer = typed::Producer::<str, str>::checked(store.producer(), StringSerializer, WithSchema).unwrap();
    producer.send(typed::Record::new(&topic, "figs")).unwrap().wait().unwrap();
}

/// A rebalance listener that seeks to offset 1 on assignment, and commits and records its position on revocation.
struct SeekingListener(Arc<Mutex<Vec<i64>>>);

impl RebalanceListener for SeekingListener {
    fn on_partitions_assigned(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        assert_eq!(rebalance.assignment(), partitions);
        partitions.iter().try_for_each(|partition| rebalance.seek(partition, 1))?;
        Ok(())
    }

    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        rebalance.commit_sync()?;
        for partition in partitions {
            self.0.lock().unwrap().push(rebalance.position(partition)?);
        }
        Ok(())
    }
}

fn a_listener_can_seek(store: &TestStore) {
    let topic = store.topic_with(&["a", "b", "c"]);
    let (mut consumer, positions) = (store.consumer(group(&topic).enable_auto_commit(false)), Arc::default());
    consumer.subscribe_with(&[&topic], SeekingListener(Arc::clone(&positions))).unwrap();
    assert_eq!(values(&mut consumer, 2), ["b", "c"]);
    consumer.unsubscribe().unwrap();
    assert_eq!(*positions.lock().unwrap(), [3]);
    let partition = TopicPartition::new(topic.as_str(), 0);
    assert_eq!(consumer.committed(&[partition]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset), Some(3));
    let error = consumer.poll(Duration::ZERO).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
}

fn async_commits_run_their_callbacks(store: &TestStore) {
    let topic = store.topic_with(&["a", "b"]);
    let (mut consumer, partition) = assigned(store, &topic);
    assert_eq!(values(&mut consumer, 2), ["a", "b"]);
    consumer.commit_async().wait().unwrap();
    let callbacks = Arc::<Mutex<Vec<_>>>::default();
    let own = Arc::clone(&callbacks);
    let offsets = [(partition.clone(), OffsetAndMetadata::new(1))];
    consumer.commit_async_offsets(&offsets).on_complete(move |consumer, offsets, outcome| {
        own.lock().unwrap().push((consumer.assignment().len(), offsets[0].1.offset(), outcome.is_ok()));
    });
    consumer.commit_sync_offsets(&offsets).unwrap();
    assert_eq!(
        *callbacks.lock().unwrap(),
        [(1, 1, true)],
        "the callback should run during the next synchronous commit"
    );
    let mut committer = AsyncCommitter::new();
    committer.commit(&mut consumer).unwrap();
    committer.finish(&mut consumer).unwrap();
    assert_eq!(consumer.committed(&[partition]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset), Some(2));
}

fn waker_interrupts_a_poll(store: &TestStore) {
    let topic = store.topic(1);
    let (mut consumer, _) = assigned(store, &topic);
    let waker = consumer.waker();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(300));
            waker.wake();
        });
        assert_eq!(*consumer.poll(TEST_TIMEOUT).unwrap_err().kind(), ErrorKind::Wakeup);
    });
    assert!(consumer.poll(Duration::from_millis(10)).unwrap().is_empty());
}

fn misuse_returns_expected_errors(store: &TestStore) {
    let topic = store.topic(1);
    let again = store.create(&topic, 1).unwrap_err();
    assert!(matches!(again.kind(), ErrorKind::TopicAlreadyExists { .. }), "{again}");
    let config = ProducerConfig::new().max_block(Duration::from_millis(200));
    let producer = store.try_producer(config).unwrap();
    let missing = producer.send(ProducerRecord::new("nowhere", "v")).unwrap().wait().unwrap_err();
    assert!(matches!(missing.kind(), ErrorKind::Timeout { .. }), "{missing}");
    let beyond = producer.send(ProducerRecord::new(&topic, "v").partition(7)).unwrap().wait().unwrap_err();
    assert!(matches!(beyond.kind(), ErrorKind::Timeout { .. }), "{beyond}");
    let producer = store.try_producer(ProducerConfig::new().max_request_size(10_000)).unwrap(); // the default max.block.ms allows the topic lookup
    let large = producer.send(ProducerRecord::new(&topic, &vec![7; 20_000])).unwrap().wait().unwrap_err();
    assert!(matches!(large.kind(), ErrorKind::RecordTooLarge { limit: 10_000, .. }), "{large}");
    let negative = producer.send(ProducerRecord::new(&topic, "v").partition(-1)).unwrap_err();
    assert!(matches!(negative.kind(), ErrorKind::IllegalArgument { .. }), "{negative}");
    let (mut consumer, partition) = assigned(store, &topic);
    let mixed = consumer.subscribe(&[&topic]).unwrap_err();
    assert!(matches!(mixed.kind(), ErrorKind::IllegalState { .. }), "{mixed}");
    let foreign = consumer.seek(&TopicPartition::new(topic.as_str(), 5), 0).unwrap_err();
    assert!(matches!(foreign.kind(), ErrorKind::IllegalState { .. }), "{foreign}");
    let negative = consumer.seek(&partition, -1).unwrap_err();
    assert!(matches!(negative.kind(), ErrorKind::IllegalArgument { .. }), "{negative}");
    let unknown = consumer.assign(&[TopicPartition::new("nowhere", 0)]).unwrap_err();
    assert!(matches!(unknown.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{unknown}");
    let groupless = store.consumer(ConsumerConfig::new()).subscribe(&[&topic]).unwrap_err();
    assert_eq!(*groupless.kind(), ErrorKind::InvalidGroupId);
}

fn auto_offset_reset_selects_the_start(store: &TestStore) {
    let topic = store.topic_with(&["a"]);
    let consumer = |policy| {
        let mut consumer = store.consumer(ConsumerConfig::new().auto_offset_reset(policy));
        consumer.assign(&[TopicPartition::new(topic.as_str(), 0)]).unwrap();
        consumer
    };
    assert_eq!(values(&mut consumer(AutoOffsetReset::Earliest), 1), ["a"]);
    let mut latest = consumer(AutoOffsetReset::Latest);
    assert!(latest.poll(Duration::from_millis(300)).unwrap().is_empty());
    // On a slow cluster, the poll returns before it has looked up the end.
    assert_eq!(latest.position(&TopicPartition::new(topic.as_str(), 0)).unwrap(), 1);
    store.producer().send(ProducerRecord::new(&topic, "b")).unwrap().wait().unwrap();
    assert_eq!(values(&mut latest, 1), ["b"]);
    let error = consumer(AutoOffsetReset::None).poll(TEST_TIMEOUT).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::NoOffsetForPartition { .. }), "{error}");
    assert_eq!(values(&mut consumer(AutoOffsetReset::ByDuration(TEST_TIMEOUT * 10)), 2), ["a", "b"]);
}

fn out_of_range_position_is_reset(store: &TestStore) {
    let topic = store.topic_with(&["a", "b"]);
    let (mut consumer, partition) = assigned(store, &topic);
    assert_eq!(values(&mut consumer, 2), ["a", "b"]);
    consumer.seek(&partition, 100).unwrap();
    assert_eq!(values(&mut consumer, 2), ["a", "b"]);
    let strict = group(&topic).auto_offset_reset(AutoOffsetReset::None).enable_auto_commit(false);
    let mut consumer = store.consumer(strict);
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    consumer.seek(&partition, 100).unwrap();
    let until = Instant::now() + TEST_TIMEOUT;
    let error = loop {
        assert!(Instant::now() < until);
        match consumer.poll(Duration::from_secs(1)) {
            Ok(records) => assert!(records.is_empty()),
            Err(error) => break error,
        }
    };
    assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { requested: 100, log_end: 2, .. }), "{error}");
}

fn typed_records_round_trip(store: &TestStore) {
    let topic = store.topic(1);
    let producer = typed::Producer::<str, str>::new(store.producer(), StringSerializer, StringSerializer);
    producer.send(typed::Record::new(&topic, "two pears").key("alice")).unwrap().wait().unwrap();
    let (consumer, _) = assigned(store, &topic);
    let mut consumer = typed::Consumer::<str, str>::new(consumer, StringDeserializer, StringDeserializer);
    let records = consumer.poll(TEST_TIMEOUT).unwrap();
    let found: Vec<_> = records.iter().map(|record| (record.key(), record.value())).collect();
    assert_eq!(found, [(Some("alice"), Some("two pears"))]);
}

fn async_api_works(store: &TestStore) {
    let (topic, producer) = (store.topic(1), store.producer());
    let (mut consumer, _) = assigned(store, &topic);
    pollster::block_on(async {
        assert!(consumer.poll_async(Duration::from_millis(100)).await.unwrap().is_empty());
        let sent = producer.send_async(ProducerRecord::new(&topic, "a")).await.unwrap().await.unwrap();
        assert_eq!(sent.offset, 0);
        let records = consumer.poll_async(TEST_TIMEOUT).await.unwrap();
        assert_eq!(records.iter().map(|record| record.value()).collect::<Vec<_>>(), [Some(&b"a"[..])]);
        consumer.commit_async().await.unwrap();
        consumer.close_async().await.unwrap();
    });
}

fn transactional(store: &TestStore, id: &str) -> Producer {
    let producer = store.try_producer(ProducerConfig::new().transactional_id(id)).unwrap();
    assert!(matches!(producer.begin_transaction().unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    producer.init_transactions().unwrap();
    producer
}

fn reading_committed(store: &TestStore, topic: &str) -> Consumer {
    let config = group(topic).isolation_level(IsolationLevel::ReadCommitted).enable_auto_commit(false);
    let mut consumer = store.consumer(config);
    consumer.subscribe(&[topic]).unwrap();
    consumer
}

fn topic_is_read_up_to_its_last_marker(store: &TestStore) {
    let topic = store.topic(2);
    let producer = transactional(store, &topic);
    for (value, commits) in [("kept", true), ("aborted", false)] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new(&topic, value).partition(1)).unwrap().wait().unwrap();
        if commits { producer.commit_transaction() } else { producer.abort_transaction() }.unwrap();
    }
    let mut consumer = store.consumer(ConsumerConfig::new().isolation_level(IsolationLevel::ReadCommitted));
    let mut ends = consumer.assign_from_beginning(&topic).unwrap();
    ends[1].1 = 4; // a cluster writes the last marker a moment later
    let polls = std::iter::from_fn(|| consumer.poll_until(&ends).unwrap());
    let values = polls.flat_map(|records| records.iter().map(|record| record.text().into_owned()).collect::<Vec<_>>());
    assert_eq!(values.collect::<Vec<_>>(), ["kept"]);
}

fn transactions_are_atomic(store: &TestStore) {
    let (input, output) = (store.topic_with(&["a", "b", "c"]), store.topic(1));
    let (producer, mut consumer) = (transactional(store, &input), reading_committed(store, &input));
    let read = [TopicPartition::new(input.as_str(), 0)];
    for (value, next) in values(&mut consumer, 3).iter().zip(1..) {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new(&output, value)).unwrap().wait().unwrap();
        let offsets = [(read[0].clone(), OffsetAndMetadata::new(next))];
        producer.send_offsets_to_transaction(&offsets, &consumer.group_metadata().unwrap()).unwrap();
        if value == "b" {
            producer.send(ProducerRecord::new(&output, &vec![0; 2 << 20])).unwrap().detach();
            let error = producer.commit_transaction().unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::TransactionAbortable { .. }), "{error}");
            producer.abort_transaction().unwrap();
        } else {
            producer.commit_transaction().unwrap();
        }
        let committed = consumer.committed(&read).unwrap().remove(0).1.unwrap().offset();
        assert_eq!(committed, if value == "b" { 1 } else { next });
    }
    let error = producer.send(ProducerRecord::new(&output, "outside")).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    assert_eq!(values(&mut reading_committed(store, &output), 2), ["a", "c"]);
}

fn zombies_are_fenced(store: &TestStore) {
    let topic = store.topic(1);
    let [zombie, newest] = ["zombie", "newest"].map(|value| {
        let producer = transactional(store, &topic);
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new(&topic, value)).unwrap().wait().unwrap();
        producer
    });
    let error = zombie.commit_transaction().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::ProducerFenced { .. }), "{error}");
    newest.commit_transaction().unwrap();
    assert_eq!(values(&mut reading_committed(store, &topic), 1), ["newest"]);
}
