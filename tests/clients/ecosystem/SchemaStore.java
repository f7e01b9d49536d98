import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.*;

/**
 * Uses a topic as the KafkaStore of Confluent's Schema Registry does. The argument is a properties file.
 *
 * The property "writes" lists "key=value" for a schema and "key" for a tombstone. Prints all schemas at the end.
 */
public class SchemaStore {
    static final String NOOP = "noop";

    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        var topic = settings.getProperty("kafkastore.topic");
        Map<String, Object> client = Map.of("bootstrap.servers", settings.get("kafkastore.bootstrap.servers"));
        try (var admin = Admin.create(client)) {
            createOrVerify(admin, topic);
        }
        var schemas = new TreeMap<String, String>();
        try (var producer = new KafkaProducer<>(client, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(client, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            consumer.seekToBeginning(consumer.assignment());
            long read = -1;
            // The registry finds the end of the log with a no-op record. It reads each write back before the next one.
            for (var write : (NOOP + " " + settings.get("writes")).split(" ")) {
                var parts = Arrays.copyOf(write.split("="), 2);
                long written = producer.send(new ProducerRecord<>(topic, 0, parts[0], parts[1])).get().offset();
                while (read < written) {
                    for (var record : consumer.poll(Duration.ofSeconds(1))) {
                        schemas.compute(record.key(), (key, old) -> record.value());
                        read = record.offset();
                    }
                }
            }
        }
        System.out.println("schemas: " + schemas);
    }

    static void createOrVerify(Admin admin, String topic) throws Exception {
        if (!admin.listTopics().names().get().contains(topic)) {
            var replicas = (short) Math.min(3, admin.describeCluster().nodes().get().size());
            var compacted = new NewTopic(topic, 1, replicas).configs(Map.of("cleanup.policy", "compact"));
            try {
                admin.createTopics(List.of(compacted)).all().get();
                return;
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof TopicExistsException)) {
                    throw error;
                }
            }
        }
        int partitions = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions().size();
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var policy = admin.describeConfigs(List.of(resource)).all().get().get(resource).get("cleanup.policy").value();
        if (partitions != 1 || !policy.equals("compact")) {
            throw new IllegalStateException(topic + " has " + partitions + " partitions and the policy " + policy);
        }
    }
}
