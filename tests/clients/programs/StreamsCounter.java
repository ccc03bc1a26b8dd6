import java.io.FileReader;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.state.Stores;

/**
 * A Kafka Streams application that counts records by their value. Its argument is a file of settings.
 *
 * <p>For each input record, it writes a record whose key is the input's value, and whose value is the new count
 * followed by the input's key. An error that Streams does not recover from ends the program.
 */
public class StreamsCounter {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        try (var file = new FileReader(arguments[0])) {
            settings.load(file);
        }
        var name = settings.getProperty(StreamsConfig.APPLICATION_ID_CONFIG);
        var text = Serdes.String();

        var store = Materialized.<String, String>as(Stores.persistentKeyValueStore("counts"));
        var builder = new StreamsBuilder();
        builder.stream(name + "-input", Consumed.with(text, text))
                .map((id, word) -> KeyValue.pair(word, id))
                .groupByKey(Grouped.with("words", text, text))
                .aggregate(() -> "0", (word, id, previous) -> Long.parseLong(previous.split(" ")[0]) + 1 + " " + id,
                        store.withKeySerde(text).withValueSerde(text))
                .toStream()
                .to(name + "-output", Produced.with(text, text));

        var streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return null;
        });
        streams.start();
    }
}
