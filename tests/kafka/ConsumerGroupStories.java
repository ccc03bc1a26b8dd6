package org.apache.kafka.coordinator.group;

import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.stream.Collectors;

import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatRequestData;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatRequestData.TopicPartitions;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Timer;
import org.apache.kafka.coordinator.common.runtime.*;
import org.apache.kafka.coordinator.group.api.assignor.*;
import org.apache.kafka.coordinator.group.generated.*;
import org.apache.kafka.coordinator.group.metrics.GroupCoordinatorMetricsShard;
import org.apache.kafka.coordinator.group.modern.MemberAssignmentImpl;
import org.apache.kafka.coordinator.group.modern.consumer.ConsumerGroup;
import org.apache.kafka.coordinator.group.modern.share.ShareGroupConfig;
import org.apache.kafka.server.authorizer.AuthorizableRequestContext;
import org.apache.kafka.timeline.SnapshotRegistry;

/**
 * Runs random scenarios against Kafka's consumer group coordinator, and prints the
 * events, the responses and the records that the coordinator writes.
 * Usage: ConsumerGroupStories FIRST_SEED END_SEED STEPS
 *
 * `-` stands for null and `=` for an empty list. A partition is printed as the last
 * part of its topic ID and its index. This class is in the coordinator's package so
 * that it can inspect its state.
 */
public class ConsumerGroupStories {
    static final long START = 1_700_000_000_000L, ID_HIGH = 0x1122;
    static final String GROUP = "g";
    static final TopicPartition OFFSETS = new TopicPartition("__consumer_offsets", 0);
    static final int CLIENTS = 5, STATIC_CLIENTS = 2, SIZE_MAX = 5, TOPICS = 4, REBALANCE_TIMEOUT = 20_000;

    /** Assigns partition p of a topic to subscriber p mod n, so that membership changes move many partitions. */
    public static class Modulo implements ConsumerGroupPartitionAssignor {
        public String name() { return "modulo"; }

        public GroupAssignment assign(GroupSpec group, SubscribedTopicDescriber topics) {
            Map<String, Map<Uuid, Set<Integer>>> assigned = new TreeMap<>();
            Map<Uuid, List<String>> subscribers = new HashMap<>();
            for (String member : new TreeSet<>(group.memberIds())) {
                assigned.put(member, new HashMap<>());
                for (Uuid topic : group.memberSubscription(member).subscribedTopicIds())
                    subscribers.computeIfAbsent(topic, __ -> new ArrayList<>()).add(member);
            }
            subscribers.forEach((topic, members) -> {
                for (int p = 0; p < topics.numPartitions(topic); p++)
                    assigned.get(members.get(p % members.size())).computeIfAbsent(topic, __ -> new HashSet<>()).add(p);
            });
            return new GroupAssignment(assigned.entrySet().stream()
                .collect(Collectors.toMap(Map.Entry::getKey, member -> new MemberAssignmentImpl(member.getValue()))));
        }
    }

    record Topic(String name, Uuid id, int partitionCount) implements CoordinatorMetadataImage.TopicMetadata {
        public List<String> partitionRacks(int partition) { return new ArrayList<>(); }
    }

    record Image(Map<String, Topic> topics, long version) implements CoordinatorMetadataImage {
        public Set<Uuid> topicIds() { return topics.values().stream().map(Topic::id).collect(Collectors.toSet()); }
        public Set<String> topicNames() { return topics.keySet(); }
        public Optional<TopicMetadata> topicMetadata(String name) { return Optional.ofNullable(topics.get(name)); }
        public Optional<TopicMetadata> topicMetadata(Uuid id) {
            return topics.values().stream().filter(topic -> topic.id.equals(id))
                .map(topic -> (TopicMetadata) topic).findFirst();
        }
        public CoordinatorMetadataDelta emptyDelta() { return CoordinatorMetadataDelta.EMPTY; }
        public boolean isEmpty() { return topics.isEmpty(); }
    }

    record Delta(Collection<Uuid> changedTopicIds, Set<Uuid> deletedTopicIds, CoordinatorMetadataImage image)
        implements CoordinatorMetadataDelta {
        public Collection<Uuid> createdTopicIds() { return changedTopicIds; }
    }

    static class Clock implements Time {
        long now = START;
        public long milliseconds() { return now; }
        public long nanoseconds() { return now * 1_000_000; }
        public long hiResClockMs() { return now; }
        public void sleep(long ms) { throw new UnsupportedOperationException(); }
        public void waitObject(Object o, Supplier<Boolean> c, long d) { throw new UnsupportedOperationException(); }
        public Timer timer(long ms) { throw new UnsupportedOperationException(); }
    }

    record Timeout(long deadline, CoordinatorTimer.TimeoutOperation<CoordinatorRecord> operation) { }

    class Timeouts implements CoordinatorTimer<CoordinatorRecord> {
        final TreeMap<String, Timeout> byKey = new TreeMap<>();
        public void schedule(String key, long delay, TimeUnit unit, boolean retry,
                TimeoutOperation<CoordinatorRecord> operation) {
            byKey.put(key, new Timeout(clock.now + unit.toMillis(delay), operation));
        }
        public void schedule(String key, long delay, TimeUnit unit, boolean retry, long backoff,
                TimeoutOperation<CoordinatorRecord> operation) {
            schedule(key, delay, unit, retry, operation);
        }
        public void scheduleIfAbsent(String key, long delay, TimeUnit unit, boolean retry,
                TimeoutOperation<CoordinatorRecord> operation) {
            throw new UnsupportedOperationException();
        }
        public void cancel(String key) { byKey.remove(key); }
        public boolean isScheduled(String key) { return byKey.containsKey(key); }
    }

    static class NoExecutor implements CoordinatorExecutor<CoordinatorRecord> {
        public <R> boolean schedule(String key, TaskRunnable<R> task, TaskOperation<CoordinatorRecord, R> operation) {
            throw new UnsupportedOperationException();
        }
        public boolean isScheduled(String key) { return false; }
        public void cancel(String key) { }
    }

    record Context(String clientId) implements AuthorizableRequestContext {
        public String listenerName() { return "l"; }
        public SecurityProtocol securityProtocol() { return SecurityProtocol.PLAINTEXT; }
        public KafkaPrincipal principal() { return KafkaPrincipal.ANONYMOUS; }
        public InetAddress clientAddress() { return InetAddress.getLoopbackAddress(); }
        public int requestType() { return 68; }
        public int requestVersion() { return 1; }
        public int correlationId() { return 0; }
    }

    /** A simulated consumer, with its view of the group, its assignment and the partitions it owns. */
    static class Client {
        String id, instance;
        int epoch;
        boolean saysAll;
        Set<String> topics = Set.of(), granted = new TreeSet<>(), owned = new TreeSet<>();

        void reset() {
            epoch = 0;
            granted = new TreeSet<>();
            owned = new TreeSet<>();
        }
    }

    final Random random;
    final Clock clock = new Clock();
    final Timeouts timeouts = new Timeouts();
    final GroupCoordinatorRecordSerde serde = new GroupCoordinatorRecordSerde();
    final GroupMetadataManager manager;
    Image image = new Image(new TreeMap<>(), 1);
    int lastTopicId, lastMemberId;

    ConsumerGroupStories(long seed) {
        random = new Random(seed);
        GroupCoordinatorConfig config = GroupCoordinatorConfig.fromProps(Map.of(
            "group.consumer.assignors", Modulo.class.getName(), "group.consumer.max.size", SIZE_MAX));
        var log = new org.apache.kafka.common.utils.internals.LogContext();
        SnapshotRegistry registry = new SnapshotRegistry(log);
        manager = new GroupMetadataManager.Builder().withSnapshotRegistry(registry).withLogContext(log).withTime(clock)
            .withTimer(timeouts).withExecutor(new NoExecutor()).withConfig(config)
            .withGroupConfigManager(new GroupConfigManager(config, ShareGroupConfig.fromProps(Map.of())))
            .withGroupCoordinatorMetricsShard(new GroupCoordinatorMetricsShard(registry, Map.of(), OFFSETS) {
                public void record(String sensor) { }
            })
            .build();
    }

    static void print(Object... words) {
        System.out.println(Arrays.stream(words).map(Objects::toString).collect(Collectors.joining(" ")));
    }

    static String list(Collection<String> items) {
        return items == null ? "-" : items.isEmpty() ? "=" : String.join(",", items);
    }

    static String hex(byte[] bytes) { return bytes == null ? "-" : HexFormat.of().formatHex(bytes); }

    static String orNone(Object value) { return value == null ? "-" : value.toString(); }

    void apply(List<CoordinatorRecord> records) {
        for (CoordinatorRecord record : records) {
            print("record", hex(serde.serializeKey(record)), hex(serde.serializeValue(record)));
            Object key = record.key(), value = record.value() == null ? null : record.value().message();
            if (key instanceof ConsumerGroupMemberMetadataKey k)
                manager.replay(k, (ConsumerGroupMemberMetadataValue) value);
            else if (key instanceof ConsumerGroupMetadataKey k)
                manager.replay(k, (ConsumerGroupMetadataValue) value);
            else if (key instanceof ConsumerGroupTargetAssignmentMemberKey k)
                manager.replay(k, (ConsumerGroupTargetAssignmentMemberValue) value);
            else if (key instanceof ConsumerGroupTargetAssignmentMetadataKey k)
                manager.replay(k, (ConsumerGroupTargetAssignmentMetadataValue) value);
            else if (key instanceof ConsumerGroupCurrentMemberAssignmentKey k)
                manager.replay(k, (ConsumerGroupCurrentMemberAssignmentValue) value);
            else throw new IllegalStateException(record.toString());
        }
        ConsumerGroup group = manager.consumerGroup(GROUP);
        print("state", group.stateAsString(), group.groupEpoch(), group.assignmentEpoch());
    }

    void setTopic(String name, int partitions) {
        Topic old = image.topics.get(name);
        Topic topic = new Topic(name, old == null ? new Uuid(ID_HIGH, ++lastTopicId) : old.id, partitions);
        ByteBuffer id = ByteBuffer.allocate(16).putLong(ID_HIGH).putLong(topic.id.getLeastSignificantBits());
        print("topic", name, hex(id.array()), partitions);
        Map<String, Topic> topics = new TreeMap<>(image.topics);
        topics.put(name, topic);
        image = new Image(topics, image.version + 1);
        manager.onMetadataUpdate(new Delta(Set.of(topic.id), Set.of(), image), image);
    }

    void deleteTopic(String name) {
        print("delete", name);
        Image before = image;
        Map<String, Topic> topics = new TreeMap<>(image.topics);
        Uuid id = topics.remove(name).id;
        image = new Image(topics, image.version + 1);
        manager.onMetadataUpdate(new Delta(Set.of(), Set.of(id), before), image);
    }

    static List<TopicPartitions> byTopic(Set<String> partitions) {
        Map<Long, List<Integer>> byTopic = new TreeMap<>();
        for (String partition : partitions) {
            String[] parts = partition.split(":");
            byTopic.computeIfAbsent(Long.valueOf(parts[0]), __ -> new ArrayList<>()).add(Integer.valueOf(parts[1]));
        }
        return byTopic.entrySet().stream().map(topic -> new TopicPartitions()
            .setTopicId(new Uuid(ID_HIGH, topic.getKey())).setPartitions(topic.getValue())).toList();
    }

    static Set<String> names(ConsumerGroupHeartbeatResponseData.Assignment assignment) {
        if (assignment == null) return null;
        Set<String> names = new TreeSet<>();
        for (var topic : assignment.topicPartitions())
            for (int p : topic.partitions())
                names.add(String.format("%d:%02d", topic.topicId().getLeastSignificantBits(), p));
        return names;
    }

    /** Sends a heartbeat. With `isFull`, the request has every field set. */
    void beat(Client client, int epoch, boolean isFull, Set<String> owned, boolean isAnswerLost) {
        Set<String> topics = isFull ? client.topics : null;
        print("beat", client.id, epoch, orNone(client.instance), isFull ? REBALANCE_TIMEOUT : "-", list(topics),
            list(owned));
        ConsumerGroupHeartbeatRequestData request = new ConsumerGroupHeartbeatRequestData().setGroupId(GROUP)
            .setMemberId(client.id).setMemberEpoch(epoch).setInstanceId(client.instance)
            .setRebalanceTimeoutMs(isFull ? REBALANCE_TIMEOUT : -1)
            .setSubscribedTopicNames(isFull ? new ArrayList<>(topics) : null)
            .setTopicPartitions(owned == null ? null : byTopic(owned));
        try {
            var result = manager.consumerGroupHeartbeat(new Context("c-" + client.id), request);
            ConsumerGroupHeartbeatResponseData answer = result.response();
            Set<String> assignment = names(answer.assignment());
            print("answer", answer.memberEpoch(), list(assignment));
            apply(result.records());
            if (epoch < 0) client.reset();
            else if (isAnswerLost) client.saysAll = true;
            else {
                client.epoch = answer.memberEpoch();
                client.saysAll = false;
                if (assignment != null) client.granted = assignment;
            }
        } catch (ApiException e) {
            Errors error = Errors.forException(e);
            print("refused", error);
            if (epoch < 0 || error == Errors.FENCED_MEMBER_EPOCH || error == Errors.UNKNOWN_MEMBER_ID)
                client.reset();
        }
    }

    void commit(Client client) {
        int epoch = random.nextInt(9) == 0 ? -1 : Math.max(0, client.epoch - random.nextInt(6) + 1);
        String member = epoch < 0 ? "" : client.id;
        Uuid topic = new Uuid(ID_HIGH, 1 + random.nextInt(lastTopicId));
        int partition = random.nextInt(5);
        String verdict = "ok";
        try {
            manager.consumerGroup(GROUP).validateOffsetCommit(member, null, epoch, false, 9)
                .validate("t", topic, partition);
        } catch (ApiException e) {
            verdict = Errors.forException(e).name();
        }
        print("commit", epoch < 0 ? "-" : member, epoch, topic.getLeastSignificantBits() + ":" + partition, verdict);
    }

    void pass(long ms) {
        clock.now += ms;
        print("now", clock.now);
        List<String> due = timeouts.byKey.entrySet().stream()
            .filter(timeout -> timeout.getValue().deadline <= clock.now).map(Map.Entry::getKey).toList();
        for (String key : due) {
            Timeout timeout = timeouts.byKey.remove(key);
            if (timeout == null) continue;
            List<CoordinatorRecord> records = timeout.operation.generateRecords().records();
            if (records.isEmpty()) continue;
            print("fence", key.substring(key.lastIndexOf('-') + 1));
            apply(records);
        }
    }

    Set<String> someTopics() {
        Set<String> topics = new TreeSet<>(Set.of("t" + random.nextInt(TOPICS)));
        for (int i = 0; i < TOPICS; i++) if (random.nextBoolean()) topics.add("t" + i);
        return topics;
    }

    void act(Client client) {
        int what = random.nextInt(100);
        boolean isAnswerLost = random.nextInt(10) == 0;
        if (client.epoch == 0) {
            if (what < 10) {
                beat(client, 1 + what, false, null, false);
                return;
            }
            if (client.instance != null) client.id = "m" + ++lastMemberId;
            client.topics = someTopics();
            beat(client, 0, true, Set.of(), isAnswerLost);
        } else if (what < 6) {
            beat(client, client.instance != null && what < 4 ? -2 : -1, false, null, false);
        } else if (what < 9) { // another client that claims to be this one
            int epoch = Math.max(1, client.epoch + random.nextInt(5) - 2);
            beat(client, epoch, random.nextBoolean(), random.nextBoolean() ? client.owned : null, true);
        } else if (what < 11) {
            client.owned.clear();
            beat(client, 0, true, Set.of(), isAnswerLost);
        } else {
            if (what < 16) {
                client.topics = someTopics();
                client.saysAll = true;
            }
            boolean hasNews = !client.owned.equals(client.granted);
            if (what < 80) { // revoke first, and take the new partitions later
                if (client.granted.containsAll(client.owned)) client.owned = new TreeSet<>(client.granted);
                else client.owned.retainAll(client.granted);
            }
            Set<String> owned = hasNews || client.saysAll ? client.owned : null;
            beat(client, client.epoch, client.saysAll, owned, isAnswerLost);
        }
    }

    void tell(int steps) {
        for (int i = 0; i < TOPICS - 1; i++) setTopic("t" + i, 1 + random.nextInt(5));
        List<Client> clients = new ArrayList<>();
        for (int i = 0; i < CLIENTS; i++) {
            Client client = new Client();
            client.id = "m" + ++lastMemberId;
            client.instance = i < STATIC_CLIENTS ? "i" + i : null;
            clients.add(client);
        }
        beat(clients.get(0), 1, false, null, false);
        beat(clients.get(CLIENTS - 1), 0, true, Set.of(), false);
        for (int step = 0; step < steps; step++) {
            int what = random.nextInt(100);
            if (what < 25) pass(random.nextInt(2500));
            else if (what < 27) pass(random.nextInt(50_000));
            else if (what < 29) {
                String name = "t" + random.nextInt(TOPICS);
                setTopic(name, image.topics.containsKey(name) ? image.topics.get(name).partitionCount + 1 : 2);
            } else if (what == 29) {
                if (2 < image.topics.size()) deleteTopic(image.topics.keySet().iterator().next());
            } else if (what < 38) commit(clients.get(random.nextInt(CLIENTS)));
            else act(clients.get(random.nextInt(CLIENTS)));
        }
    }

    public static void main(String[] args) {
        for (int seed = Integer.parseInt(args[0]); seed < Integer.parseInt(args[1]); seed++) {
            print("story", seed);
            new ConsumerGroupStories(seed).tell(Integer.parseInt(args[2]));
        }
    }
}
