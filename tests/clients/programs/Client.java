import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.common.utils.Exit;

/** The test driver for Kafka's Java client. It also runs Kafka's tools in this JVM. An error ends the program. */
public class Client {
    record Request(String verb, String address, String mechanism, String password, String ca, String topic,
            List<String> values, String compression, String transaction, boolean singly, String protocol, int count,
            String main, String[] arguments, String text) {}

    static final ByteArrayOutputStream printed = new ByteArrayOutputStream();
    static Map<String, Object> settings;
    static KafkaConsumer<String, String> consumer;

    public static void main(String[] arguments) throws Exception {
        var json = new ObjectMapper();
        var in = new BufferedReader(new InputStreamReader(System.in));
        var out = System.out;
        System.setOut(new PrintStream(printed));
        for (String line; (line = in.readLine()) != null; ) {
            var r = json.readValue(line, Request.class);
            Object answer = null;
            switch (r.verb) {
                case "connect" -> connect(r);
                case "produce" -> answer = produce(r);
                case "join" -> join(r);
                case "poll" -> answer = poll(r.count);
                case "leave" -> consumer.close();
                case "tool" -> answer = tool(r);
                default -> answer = administer(r.verb, r.topic);
            }
            out.println(json.writeValueAsString(answer));
        }
    }

    static void connect(Request r) {
        settings = Map.of("bootstrap.servers", r.address);
        if (r.mechanism.isEmpty()) return;
        var login = "org.apache.kafka.common.security.%sLoginModule required username=alice password=\"%s\";"
                .formatted(r.mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram", r.password);
        settings = with(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", r.mechanism,
                "sasl.jaas.config", login, "ssl.truststore.type", "PEM", "ssl.truststore.location", r.ca));
    }

    static long produce(Request r) throws Exception {
        var config = with(Map.of("compression.type", r.compression, "max.request.size", 8 << 20));
        if (!r.transaction.isEmpty()) config.put("transactional.id", r.topic);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            if (!r.transaction.isEmpty()) {
                producer.initTransactions();
                producer.beginTransaction();
            }
            var sent = new ArrayList<Future<RecordMetadata>>();
            for (var value : r.values) {
                var record = new ProducerRecord<>(r.topic, 0, "key", value);
                record.headers().add("h", "header".getBytes());
                sent.add(producer.send(record));
                if (r.singly) producer.flush();
            }
            for (var future : sent) future.get();
            if (r.transaction.equals("commit")) producer.commitTransaction();
            if (r.transaction.equals("abort")) producer.abortTransaction();
            return sent.get(0).get().offset();
        }
    }

    static void join(Request r) {
        var config = with(Map.of("group.id", r.topic, "group.protocol", r.protocol, "auto.offset.reset", "earliest",
                "enable.auto.commit", false, "isolation.level", "read_committed", "fetch.max.wait.ms", 100));
        if (r.protocol.equals("classic")) {
            config.put("partition.assignment.strategy", "org.apache.kafka.clients.consumer.RoundRobinAssignor");
            config.put("heartbeat.interval.ms", 200);
        }
        consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(r.topic));
    }

    static Object poll(int count) {
        var rows = new ArrayList<Object>();
        while (rows.size() < count) {
            for (var r : consumer.poll(Duration.ofMillis(100))) {
                var header = new String(r.headers().lastHeader("h").value());
                rows.add(List.of(r.partition(), r.offset(), r.key(), header, r.value()));
            }
        }
        consumer.commitSync();
        return rows;
    }

    static Object administer(String verb, String topic) throws Exception {
        var names = List.of(topic);
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var first = new TopicPartition(topic, 0);
        try (var admin = Admin.create(settings)) {
            switch (verb) {
                case "create":
                    var wanted = new NewTopic(topic, 2, (short) 1).configs(Map.of("retention.ms", "3600000"));
                    return admin.createTopics(List.of(wanted)).all().get();
                case "alter":
                    var set = new AlterConfigOp(new ConfigEntry("retention.ms", "7200000"), AlterConfigOp.OpType.SET);
                    admin.incrementalAlterConfigs(Map.of(resource, List.of(set))).all().get();
                    admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3))).all().get();
                    return admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(4))).all().get();
                case "describe":
                    return List.of(
                        admin.describeTopics(names).allTopicNames().get().get(topic).partitions().size(),
                        admin.describeConfigs(List.of(resource)).all().get().get(resource).get("retention.ms").value(),
                        admin.describeConsumerGroups(names).all().get().get(topic).members().size(),
                        admin.listConsumerGroupOffsets(topic).all().get().get(topic).get(first).offset());
                case "delete":
                    admin.deleteConsumerGroups(names).all().get();
                    return admin.deleteTopics(names).all().get();
                default:
                    throw new IllegalArgumentException(verb);
            }
        }
    }

    /** Runs a tool with the text as its input. Returns its exit status and what it printed. */
    static Object tool(Request r) throws Exception {
        var statuses = new ArrayList<Integer>();
        var hooks = new ArrayList<Runnable>();
        Exit.setShutdownHookAdder((name, hook) -> hooks.add(hook));
        Exit.setExitProcedure((status, message) -> {
            statuses.add(status);
            throw new Error("exit");
        });
        System.setIn(new ByteArrayInputStream(r.text.getBytes()));
        printed.reset();
        try {
            Class.forName(r.main).getMethod("main", String[].class).invoke(null, (Object) r.arguments);
        } catch (InvocationTargetException error) {
            if (statuses.isEmpty()) throw error;
        }
        hooks.forEach(Runnable::run);
        return List.of(statuses.isEmpty() ? 0 : statuses.get(0), printed.toString());
    }

    static Map<String, Object> with(Map<String, Object> more) {
        var all = new HashMap<>(settings);
        all.putAll(more);
        return all;
    }
}
