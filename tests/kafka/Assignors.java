import java.io.*;
import java.nio.ByteBuffer;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.*;
import org.apache.kafka.common.*;

/**
 * Runs Kafka's assignors. Each input line is ASSIGNOR|TOPIC:PARTITIONS ...|MEMBER|MEMBER..., where a member is
 * ID;TOPIC ...;TOPIC-PARTITION ...;GENERATION;USER DATA. Each output line is ID=TOPIC-PARTITION ...|ID=...
 */
public class Assignors {
    static final Node NODE = new Node(0, "localhost", 1);

    public static void main(String[] args) throws Exception {
        var assignors = Stream.of(new RangeAssignor(), new RoundRobinAssignor(), new StickyAssignor(), new CooperativeStickyAssignor())
            .collect(Collectors.toMap(ConsumerPartitionAssignor::name, assignor -> assignor));
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            List<String> parts = List.of(line.split("\\|"));
            List<PartitionInfo> partitions = words(parts.get(1)).flatMap(topic -> IntStream.range(0, number(topic, ':'))
                .mapToObj(p -> new PartitionInfo(name(topic, ':'), p, NODE, new Node[0], new Node[0]))).toList();
            Map<String, Subscription> members = new HashMap<>();
            for (String member : parts.subList(2, parts.size())) {
                String[] fields = member.split(";", -1);
                members.put(fields[0], new Subscription(words(fields[1]).toList(), ByteBuffer.wrap(HexFormat.of().parseHex(fields[4])),
                    words(fields[2]).map(p -> new TopicPartition(name(p, '-'), number(p, '-'))).toList(),
                    Integer.parseInt(fields[3]), Optional.empty()));
            }
            var cluster = new Cluster("cluster", List.of(NODE), partitions, Set.of(), Set.of());
            var assigned = assignors.get(parts.get(0)).assign(cluster, new GroupSubscription(members)).groupAssignment();
            System.out.println(new TreeMap<>(assigned).entrySet().stream().map(entry -> entry.getKey() + "="
                + entry.getValue().partitions().stream().map(TopicPartition::toString).sorted().collect(Collectors.joining(" ")))
                .collect(Collectors.joining("|")));
        });
    }

    static Stream<String> words(String text) { return Stream.of(text.split(" ")).filter(word -> !word.isEmpty()); }
    static String name(String text, char end) { return text.substring(0, text.lastIndexOf(end)); }
    static int number(String text, char begin) { return Integer.parseInt(text.substring(text.lastIndexOf(begin) + 1)); }
}
