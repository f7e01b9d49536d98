import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** The same as application.py, with Java's client and the classic group protocol. */
public class Application {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        settings.put("group.id", arguments[2]);
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", "false");
        var topic = arguments[1];
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (System.in.available() == 0) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println("read " + record.partition() + " " + record.offset() + " " + record.value());
                }
                consumer.commitSync();
                var value = UUID.randomUUID().toString();
                var sent = producer.send(new ProducerRecord<>(topic, value, value)).get();
                System.out.println("sent " + sent.partition() + " " + sent.offset() + " " + value);
                Thread.sleep(100);
            }
        }
    }
}
