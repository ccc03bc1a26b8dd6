import java.util.*;
import org.apache.kafka.clients.admin.*;

/** Creates several topics in one process. Usage: Topics.java BOOTSTRAP TOPIC=PARTITIONS... */
public class Topics {
    public static void main(String[] args) throws Exception {
        List<NewTopic> topics = new ArrayList<>();
        for (String arg : List.of(args).subList(1, args.length)) {
            String[] parts = arg.split("=");
            var topic = new NewTopic(parts[0], Integer.parseInt(parts[1]), (short) 1);
            if (parts[0].equals("__consumer_offsets")) topic.configs(Map.of("cleanup.policy", "compact"));
            topics.add(topic);
        }
        try (var admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            admin.createTopics(topics).all().get();
        }
    }
}
