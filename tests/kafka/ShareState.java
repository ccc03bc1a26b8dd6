import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.MessageFormatter;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.AbstractConfig;
import org.apache.kafka.common.errors.CorruptRecordException;
import org.apache.kafka.common.record.FileRecords;
import org.apache.kafka.common.utils.*;
import org.apache.kafka.coordinator.share.*;
import org.apache.kafka.coordinator.share.metrics.ShareCoordinatorMetrics;
import org.apache.kafka.server.share.SharePartitionKey;
import org.apache.kafka.timeline.SnapshotRegistry;
import org.apache.kafka.tools.consumer.ShareGroupMessageFormatter;
import org.apache.kafka.tools.consumer.group.share.ShareGroupStateMessageFormatter;

/**
 * Prints the share groups of a data directory as Kafka reads them: each record through
 * Kafka's formatters, and the share coordinator's state after loading the records.
 * Usage: ShareState.java DIR
 */
public class ShareState {
    static List<Path> logs(Path dir, String topic) throws IOException {
        try (var files = Files.walk(dir)) {
            return files.filter(f -> f.toString().endsWith(".log") && f.getParent().getFileName().toString()
                .startsWith(topic + "-")).sorted().toList();
        }
    }

    static byte[] bytes(ByteBuffer buffer) {
        return buffer == null ? null : Utils.toArray(buffer);
    }

    static void print(TopicPartition partition, org.apache.kafka.common.record.Record record, MessageFormatter formatter) {
        var out = new ByteArrayOutputStream();
        formatter.writeTo(new ConsumerRecord<>(partition.topic(), partition.partition(), record.offset(),
            bytes(record.key()), bytes(record.value())), new PrintStream(out));
        if (out.size() > 0) System.out.println("record\t" + partition + "\t" + out.toString().trim());
    }

    /** Describes the state of a broker that has loaded the partition. */
    static ShareCoordinatorShard shard(TopicPartition partition) {
        var log = new LogContext();
        var builder = new ShareCoordinatorShard.Builder(
            new ShareCoordinatorConfig(new AbstractConfig(ShareCoordinatorConfig.CONFIG_DEF, Map.of(), false)));
        builder.withSnapshotRegistry(new SnapshotRegistry(log)).withLogContext(log).withTime(Time.SYSTEM)
            .withCoordinatorMetrics(new ShareCoordinatorMetrics()).withTopicPartition(partition);
        return builder.build();
    }

    @SuppressWarnings("unchecked")
    static void print(ShareCoordinatorShard shard) throws Exception {
        var field = ShareCoordinatorShard.class.getDeclaredField("shareStateMap");
        field.setAccessible(true);
        for (var entry : ((Map<SharePartitionKey, ShareGroupOffset>) field.get(shard)).entrySet()) {
            var state = entry.getValue();
            String batches = state.stateBatches().stream().map(b -> b.firstOffset() + "-" + b.lastOffset() + ":"
                + b.deliveryState() + ":" + b.deliveryCount()).collect(Collectors.joining(" "));
            System.out.println(String.join("\t", "state", entry.getKey().groupId(), "" + state.startOffset(),
                "" + state.deliveryCompleteCount(), batches));
        }
    }

    public static void main(String[] args) throws Exception {
        Path dir = Path.of(args[0]);
        var serde = new ShareCoordinatorRecordSerde();
        Map<String, ShareCoordinatorShard> shards = new TreeMap<>();
        for (String topic : List.of("__share_group_state", "__consumer_offsets")) {
            boolean isState = topic.equals("__share_group_state");
            MessageFormatter formatter = isState ? new ShareGroupStateMessageFormatter() : new ShareGroupMessageFormatter();
            for (Path path : logs(dir, topic)) {
                String name = path.getParent().getFileName().toString();
                var partition = new TopicPartition(topic, Integer.parseInt(name.substring(topic.length() + 1)));
                try (var file = FileRecords.open(path.toFile(), false)) {
                    for (var record : file.records()) {
                        print(partition, record, formatter);
                        if (isState) shards.computeIfAbsent(name, n -> shard(partition))
                            .replay(record.offset(), -1, (short) -1, serde.deserialize(record.key(), record.value()));
                    }
                } catch (CorruptRecordException e) {
                    // A killed process leaves zeros after its last batch, which a broker truncates.
                }
            }
        }
        for (var shard : shards.values()) print(shard);
    }
}
