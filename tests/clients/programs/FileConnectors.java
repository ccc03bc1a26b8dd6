import java.io.*;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.sink.*;
import org.apache.kafka.connect.source.*;

/** Connectors that copy lines between the file in the setting `file` and a topic, with one task each. */
public class FileConnectors {
    public static class Source extends SourceConnector {
        Map<String, String> settings;

        @Override public String version() { return "1"; }
        @Override public ConfigDef config() { return new ConfigDef(); }
        @Override public Class<? extends Task> taskClass() { return Reader.class; }
        @Override public List<Map<String, String>> taskConfigs(int maxTasks) { return List.of(settings); }
        @Override public void start(Map<String, String> settings) { this.settings = settings; }
        @Override public void stop() {}

        @Override
        public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> settings) {
            return ExactlyOnceSupport.SUPPORTED;
        }
    }

    /** Follows a growing file. Its source offset is the number of lines read, which only Connect stores. */
    public static class Reader extends SourceTask {
        static final Map<String, String> PARTITION = Map.of("file", "input");
        Map<String, String> settings;
        int position;

        @Override public String version() { return "1"; }
        @Override public void stop() {}

        @Override
        public void start(Map<String, String> settings) {
            this.settings = settings;
            var stored = context.offsetStorageReader().offset(PARTITION);
            position = stored == null ? 0 : ((Number) stored.get("lines")).intValue();
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(20);
            String[] lines;
            try {
                lines = Files.readString(Path.of(settings.get("file"))).split("\n", -1);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
            var records = new ArrayList<SourceRecord>();
            while (position < lines.length - 1) { // The last element is an incomplete line, or empty.
                var line = lines[position++];
                var offset = Map.of("lines", position);
                records.add(new SourceRecord(PARTITION, offset, settings.get("topic"), Schema.STRING_SCHEMA, line));
            }
            return records;
        }
    }

    public static class Sink extends SinkConnector {
        Map<String, String> settings;

        @Override public String version() { return "1"; }
        @Override public ConfigDef config() { return new ConfigDef(); }
        @Override public Class<? extends Task> taskClass() { return Writer.class; }
        @Override public List<Map<String, String>> taskConfigs(int maxTasks) { return List.of(settings); }
        @Override public void start(Map<String, String> settings) { this.settings = settings; }
        @Override public void stop() {}
    }

    /** Appends every record that it receives, so that the file also shows redeliveries. */
    public static class Writer extends SinkTask {
        Path file;

        @Override public String version() { return "1"; }
        @Override public void start(Map<String, String> settings) { file = Path.of(settings.get("file")); }
        @Override public void stop() {}

        @Override
        public void put(Collection<SinkRecord> records) {
            var lines = records.stream().map(record -> (String) record.value()).toList();
            try {
                Files.write(file, lines, StandardOpenOption.APPEND);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }
}
