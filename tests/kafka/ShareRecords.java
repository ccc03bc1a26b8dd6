import java.io.*;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.MessageFormatter;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.protocol.types.RawTaggedField;
import org.apache.kafka.coordinator.common.runtime.*;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.generated.*;
import org.apache.kafka.coordinator.share.ShareCoordinatorRecordSerde;
import org.apache.kafka.coordinator.share.generated.*;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.tools.consumer.ShareGroupMessageFormatter;
import org.apache.kafka.tools.consumer.group.share.ShareGroupStateMessageFormatter;

/**
 * Prints a fixed set of share group records as Kafka serializes them. Each line says
 * whether the record has fields from a later version, and has the key and value in
 * hexadecimal and the output of Kafka's formatters.
 */
public class ShareRecords {
    static final Random RANDOM = new Random(20);
    static final String[] GROUPS = {"g", "mail", "\u03b1\u03b2", "a-long-name"};

    static <T> T one(T[] of) {
        return of[RANDOM.nextInt(of.length)];
    }

    static int epoch() {
        return RANDOM.nextInt(4) == 0 ? RANDOM.nextInt() : RANDOM.nextInt(3);
    }

    static Uuid topic() {
        return new Uuid(RANDOM.nextLong(), RANDOM.nextLong());
    }

    static long offset() {
        return RANDOM.nextLong() >>> (2 + RANDOM.nextInt(60));
    }

    static <T> List<T> some(int most, java.util.function.Supplier<T> one) {
        return Stream.generate(one).limit(RANDOM.nextInt(most + 1)).collect(Collectors.toList());
    }

    /** Adds fields such as a later version might add. */
    static <T extends Message> T later(boolean is, T message) {
        if (is) message.unknownTaggedFields().add(new RawTaggedField(3 + RANDOM.nextInt(50), new byte[RANDOM.nextInt(9)]));
        return message;
    }

    static CoordinatorRecord snapshot(boolean later) {
        var key = new ShareSnapshotKey().setGroupId(one(GROUPS)).setTopicId(topic()).setPartition(RANDOM.nextInt(99));
        if (RANDOM.nextInt(8) == 0) return CoordinatorRecord.tombstone(key);
        var value = new ShareSnapshotValue().setSnapshotEpoch(epoch()).setStateEpoch(epoch()).setLeaderEpoch(epoch())
            .setStartOffset(RANDOM.nextInt(3) == 0 ? -1 : offset()).setCreateTimestamp(offset()).setWriteTimestamp(offset())
            .setDeliveryCompleteCount(RANDOM.nextInt(3) - 1).setStateBatches(some(4, () -> {
                long first = offset();
                return later(later, new ShareSnapshotValue.StateBatch().setFirstOffset(first)
                    .setLastOffset(first + RANDOM.nextInt(9)).setDeliveryState((byte) RANDOM.nextInt(5))
                    .setDeliveryCount((short) RANDOM.nextInt(1 << 15)));
            }));
        return CoordinatorRecord.record(key, new ApiMessageAndVersion(later(later, value), (short) 0));
    }

    static CoordinatorRecord update(boolean later) {
        var key = new ShareUpdateKey().setGroupId(one(GROUPS)).setTopicId(topic()).setPartition(RANDOM.nextInt(99));
        var value = new ShareUpdateValue().setSnapshotEpoch(epoch()).setLeaderEpoch(epoch())
            .setStartOffset(RANDOM.nextInt(3) == 0 ? -1 : offset())
            .setDeliveryCompleteCount(RANDOM.nextInt(3) - 1).setStateBatches(some(4, () -> {
                long first = offset();
                return later(later, new ShareUpdateValue.StateBatch().setFirstOffset(first)
                    .setLastOffset(first + RANDOM.nextInt(9)).setDeliveryState((byte) RANDOM.nextInt(5))
                    .setDeliveryCount((short) RANDOM.nextInt(1 << 15)));
            }));
        return CoordinatorRecord.record(key, new ApiMessageAndVersion(later(later, value), (short) 0));
    }

    static CoordinatorRecord epochOfGroup(boolean later) {
        var key = new ShareGroupMetadataKey().setGroupId(one(GROUPS));
        if (RANDOM.nextInt(8) == 0) return CoordinatorRecord.tombstone(key);
        var value = new ShareGroupMetadataValue().setEpoch(epoch()).setMetadataHash(RANDOM.nextLong());
        return CoordinatorRecord.record(key, new ApiMessageAndVersion(later(later, value), (short) 0));
    }

    static CoordinatorRecord partitions(boolean later) {
        var key = new ShareGroupStatePartitionMetadataKey().setGroupId(one(GROUPS));
        if (RANDOM.nextInt(8) == 0) return CoordinatorRecord.tombstone(key);
        java.util.function.Supplier<ShareGroupStatePartitionMetadataValue.TopicPartitionsInfo> shared = () ->
            later(later, new ShareGroupStatePartitionMetadataValue.TopicPartitionsInfo().setTopicId(topic())
                .setTopicName(one(GROUPS)).setPartitions(some(5, () -> RANDOM.nextInt(1000))));
        var value = new ShareGroupStatePartitionMetadataValue().setInitializingTopics(some(2, shared))
            .setInitializedTopics(some(3, shared)).setDeletingTopics(some(2, () -> later(later,
                new ShareGroupStatePartitionMetadataValue.TopicInfo().setTopicId(topic()).setTopicName(one(GROUPS)))));
        return CoordinatorRecord.record(key, new ApiMessageAndVersion(later(later, value), (short) 0));
    }

    static void print(PrintStream to, boolean later, CoordinatorRecord record, CoordinatorRecordSerde serde,
                      MessageFormatter formatter) {
        byte[] key = serde.serializeKey(record), value = serde.serializeValue(record);
        var text = new ByteArrayOutputStream();
        formatter.writeTo(new ConsumerRecord<>("", 0, 0, key, value), new PrintStream(text));
        var hex = HexFormat.of();
        to.println(String.join("\t", later ? "later" : "now", hex.formatHex(key), value == null ? "-" : hex.formatHex(value),
            text.toString(java.nio.charset.StandardCharsets.UTF_8).trim()));
    }

    public static void main(String[] args) throws Exception {
        var to = new PrintStream(System.out, true, "UTF-8");
        to.println("#version\tkey\tvalue\trecord");
        for (int i = 0; i < 20; i++) {
            boolean later = i % 4 == 3;
            var state = new ShareCoordinatorRecordSerde();
            print(to, later, snapshot(later), state, new ShareGroupStateMessageFormatter());
            print(to, later, update(later), state, new ShareGroupStateMessageFormatter());
            var group = new GroupCoordinatorRecordSerde();
            print(to, later, epochOfGroup(later), group, new ShareGroupMessageFormatter());
            print(to, later, partitions(later), group, new ShareGroupMessageFormatter());
        }
    }
}
