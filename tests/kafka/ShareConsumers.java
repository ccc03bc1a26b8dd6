import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.serialization.*;

/**
 * Runs Kafka's share consumers on the topic `jobs`.
 *   ShareConsumers.java BOOTSTRAP fill COUNT              creates the topic, with the records 0, 1, ...
 *   ShareConsumers.java BOOTSTRAP take GROUP [OFFSET=accept|release|reject ...]
 *                 acquires the available records, prints OFFSET:DELIVERIES for each, and releases those not listed
 *   ShareConsumers.java BOOTSTRAP drain GROUP COUNT       accepts COUNT records, and prints OFFSET:DELIVERIES for each
 *   ShareConsumers.java BOOTSTRAP stay GROUP RESET        waits for an assignment, then exits without leaving the group
 */
public class ShareConsumers {
    static final String TOPIC = "jobs";
    /** How long the broker may take to start a group. */
    static final long LIMIT = 30_000;

    static void fill(String server, int count) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", server))) {
            admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) 1))).all().get();
        }
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", server), text, text)) {
            for (int n = 0; n < count; n++) producer.send(new ProducerRecord<>(TOPIC, 0, null, "" + n)).get();
        }
    }

    static KafkaShareConsumer<String, String> join(String server, String group, String reset) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", server))) {
            var begin = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", reset), AlterConfigOp.OpType.SET);
            var of = new ConfigResource(ConfigResource.Type.GROUP, group);
            admin.incrementalAlterConfigs(Map.of(of, List.of(begin))).all().get();
        }
        var text = new StringDeserializer();
        var consumer = new KafkaShareConsumer<>(Map.<String, Object>of("bootstrap.servers", server, "group.id", group,
            "share.acknowledgement.mode", "explicit"), text, text);
        consumer.subscribe(List.of(TOPIC));
        return consumer;
    }

    static ConsumerRecords<String, String> poll(KafkaShareConsumer<String, String> consumer) {
        long end = System.currentTimeMillis() + LIMIT;
        ConsumerRecords<String, String> records;
        do records = consumer.poll(Duration.ofMillis(500));
        while (records.isEmpty() && System.currentTimeMillis() < end);
        return records;
    }

    /** The broker can spread the records over several polls, as it does with those that near the delivery limit. */
    static void drain(String server, String group, int count) throws Exception {
        var taken = new TreeMap<Long, String>();
        try (var consumer = join(server, group, "earliest")) {
            while (taken.size() < count) {
                var records = poll(consumer);
                if (records.isEmpty()) break;
                for (var record : records) {
                    taken.putIfAbsent(record.offset(), record.offset() + ":" + record.deliveryCount().get());
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                }
            }
        }
        System.out.println(String.join(" ", taken.values()));
    }

    static boolean hasPartition(Admin admin, String group) throws Exception {
        try {
            return admin.describeShareGroups(List.of(group)).all().get().get(group).members().stream()
                .anyMatch(member -> !member.assignment().topicPartitions().isEmpty());
        } catch (ExecutionException error) {
            // The group exists only after the consumer's first heartbeat.
            if (error.getCause() instanceof GroupIdNotFoundException) return false;
            throw error;
        }
    }

    static void stay(String server, String group, String reset) throws Exception {
        var consumer = join(server, group, reset);
        try (var admin = Admin.create(Map.of("bootstrap.servers", server))) {
            do consumer.poll(Duration.ofMillis(100));
            while (!hasPartition(admin, group));
        }
        Runtime.getRuntime().halt(0);
    }

    public static void main(String[] args) throws Exception {
        String server = args[0];
        if (args[1].equals("fill")) {
            fill(server, Integer.parseInt(args[2]));
            return;
        }
        if (args[1].equals("drain")) {
            drain(server, args[2], Integer.parseInt(args[3]));
            return;
        }
        if (args[1].equals("stay")) stay(server, args[2], args[3]);
        var consumer = join(server, args[2], "earliest");
        var records = poll(consumer);
        Map<String, AcknowledgeType> ends = new HashMap<>();
        for (String end : List.of(args).subList(3, args.length)) {
            String[] pair = end.split("=");
            ends.put(pair[0], AcknowledgeType.valueOf(pair[1].toUpperCase(Locale.ROOT)));
        }
        var taken = new StringJoiner(" ");
        for (var record : records) {
            taken.add(record.offset() + ":" + record.deliveryCount().get());
            consumer.acknowledge(record, ends.getOrDefault("" + record.offset(), AcknowledgeType.RELEASE));
        }
        for (var result : consumer.commitSync().values()) if (result.isPresent()) throw result.get();
        System.out.println(taken);
        consumer.close();
    }
}
