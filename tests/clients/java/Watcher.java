import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Java's consumers with default settings, which report what happens to them. watcher.py describes the lines. */
public class Watcher {
    static final Set<String> stopped = ConcurrentHashMap.newKeySet();

    record Reporter(String name) implements ConsumerRebalanceListener {
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            report("assigned", partitions);
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            report("revoked", partitions);
        }

        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            report("lost", partitions);
        }

        void report(String event, Collection<TopicPartition> partitions) {
            System.out.println(name + " " + event + partitions.stream().map(one -> " " + one.partition()).collect(Collectors.joining()));
        }
    }

    static void consume(String bootstrap, String name, String group, String protocol, String topic) {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", bootstrap, "group.id", group, "group.protocol", protocol, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            if (topic.startsWith("^")) {
                consumer.subscribe(new SubscriptionPattern(topic), new Reporter(name));
            } else {
                consumer.subscribe(List.of(topic), new Reporter(name));
            }
            while (!stopped.contains(name)) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println(name + " read " + record.partition() + " " + record.offset() + " " + record.topic());
                }
            }
        } catch (Exception error) {
            System.out.println(name + " error " + error.toString().replace('\n', ' '));
        }
    }

    public static void main(String[] arguments) throws Exception {
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (var line = in.readLine(); line != null; line = in.readLine()) {
            var words = line.split(" ");
            if (words[0].equals("start")) {
                new Thread(() -> consume(arguments[0], words[1], words[2], words[3], words[4])).start();
            } else {
                stopped.add(words[1]);
            }
        }
        System.exit(0);
    }
}
