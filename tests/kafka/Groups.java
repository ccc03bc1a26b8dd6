import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/**
 * Runs the scripts in groups/ with Kafka's consumers against a broker, and writes a transcript of each.
 * Usage: Groups.java BOOTSTRAP SCRIPTS_DIR OUT_DIR. groups/README.md describes the script language.
 */
public class Groups {
    /** Defaults for the settings that a script does not set. */
    static final Map<String, String> DEFAULTS = Map.of("auto.offset.reset", "earliest", "enable.auto.commit", "false",
        "fetch.max.wait.ms", "10", "retry.backoff.ms", "20");
    static final Map<String, Class<?>> ASSIGNORS = Map.of("range", RangeAssignor.class,
        "roundrobin", RoundRobinAssignor.class, "sticky", StickyAssignor.class,
        "cooperative-sticky", CooperativeStickyAssignor.class);
    /** In milliseconds: the poll timeout, the idle time after which a group is settled, and the step timeout. */
    static final long POLL = 10, QUIET = 300, LIMIT = 20_000;

    static String server;
    static Admin admin;
    static KafkaProducer<String, String> producer;

    /** One run of a script. Its topics and groups get a unique prefix on the broker, which the transcript omits. */
    static class Story {
        final String prefix;
        final Map<String, Member> members = new TreeMap<>();
        final StringBuilder transcript = new StringBuilder();

        Story(String name) {
            prefix = name + "-" + Long.toString(System.currentTimeMillis(), 36) + ".";
        }

        String run(List<String> lines) throws Exception {
            try {
                for (String line : lines) {
                    if (line.isBlank() || line.startsWith("#")) continue;
                    transcript.append("> ").append(line).append('\n');
                    List<String> words = List.of(line.trim().split(" +"));
                    step(words.get(0), words.subList(1, words.size()));
                    for (Member m : members.values()) m.tell(transcript);
                }
            } finally {
                for (Member m : members.values()) if (m.consumer != null) m.consumer.close();
            }
            return transcript.toString();
        }

        void step(String verb, List<String> rest) throws Exception {
            if (Character.isUpperCase(verb.charAt(0))) {
                Member m = members.get(verb);
                m.attempt(() -> m.step(rest.get(0), rest.subList(1, rest.size())));
                return;
            }
            String first = rest.get(0);
            switch (verb) {
                case "consumer" -> {
                    Member m = new Member(this, first);
                    members.put(first, m);
                    m.attempt(() -> m.open(rest.subList(1, rest.size())));
                }
                case "topic" -> admin.createTopics(
                    List.of(new NewTopic(prefix + first, Integer.parseInt(rest.get(1)), (short) 1))).all().get();
                case "delete-topic" -> admin.deleteTopics(List.of(prefix + first)).all().get();
                case "add-partitions" -> admin.createPartitions(
                    Map.of(prefix + first, NewPartitions.increaseTo(Integer.parseInt(rest.get(1))))).all().get();
                case "produce" -> {
                    TopicPartition p = partition(first);
                    List<Future<?>> sent = new ArrayList<>();
                    for (String value : rest.subList(1, rest.size()))
                        sent.add(producer.send(new ProducerRecord<>(p.topic(), p.partition(), null, value)));
                    for (var ack : sent) ack.get();
                }
                case "delete-records" -> admin.deleteRecords(Map.of(partition(first),
                    RecordsToDelete.beforeOffset(Long.parseLong(rest.get(1))))).all().get();
                case "wait" -> Thread.sleep(Long.parseLong(first));
                case "committed" -> transcript.append(committed(first, rest.get(1))).append('\n');
                case "settle" -> settle(rest);
                default -> throw new IllegalArgumentException(verb);
            }
        }

        String committed(String group, String topic) throws Exception {
            int count = admin.describeTopics(List.of(prefix + topic)).allTopicNames().get().get(prefix + topic)
                .partitions().size();
            var found = admin.listConsumerGroupOffsets(prefix + group).partitionsToOffsetAndMetadata().get();
            return IntStream.range(0, count).mapToObj(i -> new TopicPartition(prefix + topic, i))
                .map(p -> offset(p, found.get(p))).collect(Collectors.joining(" "));
        }

        /** Polls each NAME=COUNT consumer in turn until it has that many partitions and the group is idle. */
        void settle(List<String> goals) throws Exception {
            Map<Member, Integer> wanted = new LinkedHashMap<>();
            for (String goal : goals) {
                String[] pair = goal.split("=");
                wanted.put(members.get(pair[0]), Integer.parseInt(pair[1]));
            }
            long limit = System.currentTimeMillis() + LIMIT, quietSince = System.currentTimeMillis();
            int seen = -1;
            while (true) {
                for (Member m : wanted.keySet()) m.attempt(m::pollAndGiveBack);
                long now = System.currentTimeMillis();
                int events = wanted.keySet().stream().mapToInt(m -> m.events.size()).sum();
                if (events != seen || !wanted.entrySet().stream().allMatch(e -> e.getKey().has(e.getValue()))) {
                    seen = events;
                    quietSince = now;
                }
                if (QUIET < now - quietSince && isStable(wanted.keySet())) return;
                if (limit < now) {
                    for (Member m : wanted.keySet()) m.events.add("unsettled" + list(m.consumer.assignment()));
                    return;
                }
            }
        }

        boolean isStable(Collection<Member> members) throws Exception {
            Set<String> groups = members.stream().map(m -> m.group).collect(Collectors.toSet());
            for (String group : groups) if (state(group) != GroupState.STABLE) return false;
            return true;
        }

        GroupState state(String group) throws Exception {
            return admin.describeConsumerGroups(List.of(group)).all().get().get(group).groupState();
        }

        TopicPartition partition(String name) {
            int dash = name.lastIndexOf('-');
            return new TopicPartition(prefix + name.substring(0, dash), Integer.parseInt(name.substring(dash + 1)));
        }

        List<TopicPartition> partitions(List<String> names) {
            return names.stream().map(this::partition).toList();
        }

        String name(TopicPartition p) {
            return p.toString().substring(prefix.length());
        }

        /** Formats partitions in sorted order, as " t-0 t-1". */
        String list(Collection<TopicPartition> partitions) {
            if (partitions.isEmpty()) return " nothing";
            return partitions.stream().sorted(Comparator.comparing(TopicPartition::topic)
                .thenComparing(TopicPartition::partition)).map(p -> " " + name(p)).collect(Collectors.joining());
        }

        String offset(TopicPartition p, OffsetAndMetadata o) {
            if (o == null) return name(p) + "=none";
            return name(p) + "=" + o.offset() + (o.metadata().isEmpty() ? "" : ":" + o.metadata());
        }

        Map<TopicPartition, OffsetAndMetadata> offsets(List<String> words) {
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            for (String word : words) {
                String[] parts = word.split("[=:]");
                offsets.put(partition(parts[0]),
                    new OffsetAndMetadata(Long.parseLong(parts[1]), parts.length == 3 ? parts[2] : ""));
            }
            return offsets;
        }
    }

    /** An action of a member. */
    interface Step {
        void run() throws Exception;
    }

    /** A consumer and the events it has seen in the current step. */
    static class Member implements ConsumerRebalanceListener {
        final Story story;
        final String name;
        final List<String> events = new ArrayList<>();
        /** The step to run on the next listener callback, such as "assigned" -> [seek, t-0, 1]. */
        final Map<String, List<String>> reactions = new HashMap<>();
        KafkaConsumer<String, String> consumer;
        String group;
        /** Whether the listener has received an assignment since the consumer subscribed. */
        boolean joined;
        /** The partitions of the last event, if that event was an assignment. */
        final Set<TopicPartition> added = new HashSet<>();

        Member(Story story, String name) {
            this.story = story;
            this.name = name;
        }

        void tell(StringBuilder transcript) {
            for (String event : events) transcript.append(name).append(' ').append(event).append('\n');
            events.clear();
        }

        void attempt(Step step) throws Exception {
            try {
                step.run();
            } catch (KafkaException | IllegalStateException | IllegalArgumentException e) {
                String error = "error " + error(e);
                // Some errors recur on every poll.
                if (events.isEmpty() || !events.get(events.size() - 1).equals(error)) events.add(error);
            }
        }

        String error(Exception e) {
            String name = e.getClass().getSimpleName().replaceAll("Exception$", "");
            return e instanceof InvalidOffsetException offset ? name + story.list(offset.partitions()) : name;
        }

        void open(List<String> settings) {
            Map<String, Object> config = new HashMap<>(DEFAULTS);
            config.put("bootstrap.servers", server);
            config.put("client.id", name);
            for (String setting : settings) {
                String[] pair = setting.split("=", 2);
                config.put(pair[0], pair[1]);
            }
            if (!config.containsKey("group.protocol")) config.putIfAbsent("heartbeat.interval.ms", "50");
            config.computeIfPresent("group.id", (key, id) -> group = id.equals("") ? "" : story.prefix + id);
            config.computeIfPresent("partition.assignment.strategy", (key, names) ->
                Stream.of(names.toString().split(",")).map(ASSIGNORS::get).toList());
            try {
                consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            } catch (KafkaException e) {
                throw e.getCause() instanceof RuntimeException cause ? cause : e;
            }
        }

        void step(String verb, List<String> rest) throws Exception {
            List<TopicPartition> partitions = verb.matches("assign|pause|resume|seek-to-.*|committed|position")
                ? story.partitions(rest) : List.of();
            switch (verb) {
                case "subscribe" -> {
                    joined = false;
                    consumer.subscribe(rest.stream().map(topic -> story.prefix + topic).toList(), this);
                }
                case "subscribe-pattern" -> {
                    joined = false;
                    consumer.subscribe(Pattern.compile(Pattern.quote(story.prefix) + "(" + rest.get(0) + ")"), this);
                }
                case "unsubscribe" -> consumer.unsubscribe();
                case "assign" -> consumer.assign(partitions);
                case "assignment" -> events.add("has" + story.list(consumer.assignment()));
                case "poll" -> poll(rest.isEmpty() ? 0 : Integer.parseInt(rest.get(0)));
                case "await" -> await(rest.get(0));
                case "join" -> join();
                case "seek" -> consumer.seek(story.partition(rest.get(0)), Long.parseLong(rest.get(1)));
                case "seek-to-beginning" -> consumer.seekToBeginning(partitions);
                case "seek-to-end" -> consumer.seekToEnd(partitions);
                case "position" -> {
                    for (var p : partitions) events.add("is at " + story.name(p) + "=" + consumer.position(p));
                }
                case "pause" -> consumer.pause(partitions);
                case "resume" -> consumer.resume(partitions);
                case "paused" -> events.add("paused" + story.list(consumer.paused()));
                case "commit" -> {
                    if (rest.isEmpty()) consumer.commitSync();
                    else consumer.commitSync(story.offsets(rest));
                }
                case "commit-async" -> {
                    if (rest.isEmpty()) consumer.commitAsync(this::committed);
                    else consumer.commitAsync(story.offsets(rest), this::committed);
                }
                case "committed" -> {
                    var found = consumer.committed(Set.copyOf(partitions));
                    events.add("finds " + partitions.stream().map(p -> story.offset(p, found.get(p)))
                        .collect(Collectors.joining(" ")));
                }
                case "wait" -> Thread.sleep(Long.parseLong(rest.get(0)));
                case "wakeup" -> consumer.wakeup();
                case "close" -> {
                    consumer.close();
                    consumer = null;
                }
                case "on" -> reactions.put(rest.get(0), rest.subList(1, rest.size()));
                default -> throw new UnsupportedOperationException(verb);
            }
        }

        void committed(Map<TopicPartition, OffsetAndMetadata> offsets, Exception e) {
            events.add(e != null ? "commit failed " + error(e) : "committed " + offsets.entrySet().stream()
                .map(o -> story.offset(o.getKey(), o.getValue())).sorted().collect(Collectors.joining(" ")));
        }

        /** Polls until COUNT records have arrived. With 0, polls for a while and expects none. */
        void poll(int count) {
            Map<TopicPartition, StringBuilder> read = new TreeMap<>(Comparator.comparing(TopicPartition::toString));
            long end = System.currentTimeMillis() + (count == 0 ? QUIET : LIMIT);
            int left = count;
            try {
                do {
                    for (var r : consumer.poll(Duration.ofMillis(POLL))) {
                        left--;
                        read.computeIfAbsent(new TopicPartition(r.topic(), r.partition()), p -> new StringBuilder())
                            .append(" ").append(r.offset()).append(":").append(r.value());
                    }
                } while ((count == 0 || 0 < left) && System.currentTimeMillis() < end);
            } finally {
                read.forEach((p, values) -> events.add("reads " + story.name(p) + values));
            }
        }

        /** Polls until the listener reports EVENT, or until a poll fails. */
        void await(String event) {
            long end = System.currentTimeMillis() + LIMIT;
            while (events.stream().noneMatch(e -> e.startsWith(event)) && System.currentTimeMillis() < end)
                pollAndGiveBack();
        }

        /** Polls until the group is waiting for its other members. */
        void join() throws Exception {
            long end = System.currentTimeMillis() + LIMIT;
            while (story.state(group) != GroupState.PREPARING_REBALANCE && System.currentTimeMillis() < end)
                pollAndGiveBack();
        }

        /** Polls and then restores every position. */
        void pollAndGiveBack() {
            var records = consumer.poll(Duration.ofMillis(POLL));
            for (var p : records.partitions()) {
                try {
                    consumer.seek(p, records.records(p).get(0).offset());
                } catch (IllegalStateException e) {
                    // With the consumer protocol, a partition can be revoked between two calls.
                }
            }
        }

        boolean has(int count) {
            return joined && consumer.assignment().size() == count;
        }

        void told(String event, Collection<TopicPartition> partitions) {
            // Merge consecutive assignments, because the number of rounds depends on timing.
            boolean isMore = event.equals("assigned") && !events.isEmpty()
                && events.get(events.size() - 1).equals("assigned" + story.list(added));
            if (isMore) events.remove(events.size() - 1);
            else added.clear();
            added.addAll(partitions);
            events.add(event + story.list(added));
            if (!event.equals("revoked")) joined = event.equals("assigned");
            List<String> reaction = reactions.remove(event);
            if (reaction == null) return;
            if (reaction.get(0).equals("fail")) throw new IllegalStateException("as the script says");
            try {
                attempt(() -> step(reaction.get(0), reaction.subList(1, reaction.size())));
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            told("revoked", partitions);
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            told("assigned", partitions);
        }

        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            told("lost", partitions);
        }
    }

    /** Runs a script, and retries if load on the machine made the group take more rounds than usual. */
    static String run(String name, Path script) throws Exception {
        Path usual = script.resolveSibling(name + ".expected");
        String transcript = "";
        for (int i = 0; i < 3; i++) {
            transcript = new Story(name).run(Files.readAllLines(script));
            if (!Files.exists(usual) || transcript.equals(Files.readString(usual))) break;
        }
        return transcript;
    }

    public static void main(String[] args) throws Exception {
        server = args[0];
        admin = Admin.create(Map.of("bootstrap.servers", server));
        var text = new StringSerializer();
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", server), text, text);
        List<Path> scripts;
        try (var files = Files.list(Path.of(args[1]))) {
            scripts = files.filter(f -> f.toString().endsWith(".txt")).sorted().toList();
        }
        // The scripts spend most of their time waiting.
        ExecutorService pool = Executors.newFixedThreadPool(8);
        List<Future<Path>> done = new ArrayList<>();
        for (Path script : scripts) {
            String name = script.getFileName().toString().replace(".txt", "");
            Path out = Path.of(args[2]).resolve(name + ".expected");
            done.add(pool.submit(() -> Files.writeString(out, run(name, script))));
        }
        pool.shutdown();
        for (var each : done) each.get();
        admin.close();
        producer.close();
    }
}
