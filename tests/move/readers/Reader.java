import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Reader.java ADDRESS TOPIC..: see test_clients.py. */
public class Reader {
    public static void main(String[] arguments) {
        var settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.assign(Arrays.stream(arguments).skip(1).map(topic -> new TopicPartition(topic, 0)).toList());
        while (true) {
            for (var record : consumer.poll(Duration.ofMillis(500))) {
                System.out.printf("record %s %d %d %s %s%n", record.topic(), record.offset(), record.timestamp(),
                        record.key(), record.value());
            }
            for (var partition : consumer.assignment()) {
                System.out.printf("position %s %d%n", partition.topic(), consumer.position(partition));
            }
        }
    }
}
