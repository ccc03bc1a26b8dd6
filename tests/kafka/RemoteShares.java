import static org.apache.kafka.clients.consumer.AcknowledgeType.*;

import java.time.Duration;
import java.util.*;
import kafka.admin.ConfigCommand;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.common.utils.Exit;
import org.apache.kafka.tools.consumer.group.ShareGroupCommand;

/**
 * Runs Kafka's share consumers and its share group tool against thalweg's server, and prints what they see.
 *   RemoteShares.java BOOTSTRAP      topic `t` must have records 0 to 5, the first acquired by another member of group `g`
 */
public class RemoteShares {
    static String server;

    public static void main(String[] args) throws Exception {
        server = args[0];
        new Timer(true).schedule(new TimerTask() {
            public void run() { Runtime.getRuntime().halt(3); }
        }, 120_000);
        Exit.setExitProcedure((status, message) -> { if (status != 0) Runtime.getRuntime().halt(status); });
        oneByOne();
        tool("--describe --group g");
        many();
        tool("--list --state");
        tool("--reset-offsets --group many --topic u --to-earliest --execute");
        tool("--describe --group many");
        tool("--delete-offsets --group many --topic u");
        tool("--delete --group many");
    }

    static void oneByOne() {
        try (var consumer = join("g", "t", Map.of("client.id", "java", "share.acknowledgement.mode", "explicit",
            "share.acquire.mode", "record_limit", "max.poll.records", 4))) {
            take(consumer, "first", ACCEPT, RELEASE, REJECT, RENEW);
            take(consumer, "renewed", ACCEPT);
            take(consumer, "then", ACCEPT, ACCEPT);
            tool("--describe --group g --members");
        }
    }

    static void take(KafkaShareConsumer<String, String> consumer, String label, AcknowledgeType... ends) {
        var taken = new StringJoiner(" ").add(label);
        for (int count = 0; count < ends.length;) {
            for (var record : consumer.poll(Duration.ofMillis(500))) {
                taken.add(record.offset() + ":" + record.deliveryCount().get());
                consumer.acknowledge(record, ends[count++]);
            }
        }
        for (var result : consumer.commitSync().values()) if (result.isPresent()) throw result.get();
        System.out.println(taken);
    }

    /** Reads compressed batches with two default consumers, whose fetches carry the acknowledgements. */
    static void many() throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", server))) {
            admin.createTopics(List.of(new NewTopic("u", 3, (short) 1))).all().get();
            var group = new ConfigResource(ConfigResource.Type.GROUP, "later");
            ConfigCommand.main(line("--alter --group later --add-config share.auto.offset.reset=latest"));
            var entry = admin.describeConfigs(List.of(group)).all().get().get(group).get("share.auto.offset.reset");
            System.out.println(entry.value() + " " + entry.source());
            ConfigCommand.main(line("--describe --group later"));
        }
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", server, "compression.type", "gzip"), text, text)) {
            for (int n = 0; n < 3000; n++) producer.send(new ProducerRecord<>("u", n % 3, null, "" + n));
        }
        var values = new ArrayList<String>();
        try (var one = join("many", "u", Map.of()); var other = join("many", "u", Map.of())) {
            while (values.size() < 3000) {
                for (var consumer : List.of(one, other)) consumer.poll(Duration.ofMillis(50)).forEach(record -> values.add(record.value()));
            }
            one.commitSync();
            other.commitSync();
        }
        System.out.println(values.size() + " records, " + new HashSet<>(values).size() + " different");
    }

    static KafkaShareConsumer<String, String> join(String group, String topic, Map<String, Object> more) {
        var settings = new HashMap<>(more);
        settings.putAll(Map.of("bootstrap.servers", server, "group.id", group));
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    static void tool(String arguments) {
        ShareGroupCommand.main(line(arguments));
    }

    static String[] line(String arguments) {
        return ("--bootstrap-server " + server + " " + arguments).split(" ");
    }
}
