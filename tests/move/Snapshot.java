import java.io.*;
import java.security.MessageDigest;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Lists what a client sees of topics, one fact in each line. It shares no code with the mover, not even librdkafka.
 *
 * <p>Each line of standard input is a request: PROPERTIES OUTPUT TOPIC.. The response is the name of the complete file.
 */
public class Snapshot {
    public static void main(String[] arguments) throws Exception {
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (var line = in.readLine(); line != null; line = in.readLine()) {
            var words = List.of(line.split("\t"));
            var topics = words.subList(2, words.size());
            var settings = new Properties();
            settings.load(new FileReader(words.get(0)));
            settings.put("isolation.level", "read_committed");
            settings.put("allow.auto.create.topics", "false");
            settings.put("fetch.max.wait.ms", "10");
            var bytes = new ByteArrayDeserializer();
            try (var out = new PrintWriter(words.get(1), "UTF-8");
                    var admin = Admin.create(settings);
                    var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
                listPositions(out, admin, topics);
                for (var topic : topics) {
                    var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
                    var config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
                    config.entries().forEach(entry -> out.printf("%s: %s=%s%n", topic, entry.name(), entry.value()));
                    var isCompacted = config.get("cleanup.policy").value().contains("compact");
                    for (var found : consumer.partitionsFor(topic)) {
                        listRecords(out, consumer, new TopicPartition(topic, found.partition()), isCompacted);
                    }
                }
            }
            System.out.println(words.get(1));
        }
    }

    static void listPositions(PrintWriter out, Admin admin, List<String> topics) throws Exception {
        for (var group : admin.listGroups().all().get()) {
            var id = group.groupId();
            admin.listConsumerGroupOffsets(id).partitionsToOffsetAndMetadata().get().forEach((partition, position) -> {
                if (topics.contains(partition.topic())) {
                    out.printf("%s: group %s at %d with '%s'%n", partition, id, position.offset(), position.metadata());
                }
            });
        }
    }

    /** Of a compacted partition, it lists only the last value of each key. */
    static void listRecords(PrintWriter out, Consumer<byte[], byte[]> consumer, TopicPartition partition,
            boolean isCompacted) throws Exception {
        var assigned = List.of(partition);
        long start = consumer.beginningOffsets(assigned).get(partition);
        long end = consumer.endOffsets(assigned).get(partition);
        out.printf("%s: from %d to %d%n", partition, start, end);
        consumer.assign(assigned);
        consumer.seek(partition, start);
        var lastValues = new HashMap<String, String>();
        while (consumer.position(partition) < end) {
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                if (!isCompacted) {
                    out.println(describe(record));
                } else if (record.value() == null) {
                    lastValues.remove(text(record.key()));
                } else {
                    lastValues.put(text(record.key()), describe(record));
                }
            }
        }
        lastValues.values().forEach(out::println);
    }

    static String describe(ConsumerRecord<byte[], byte[]> record) throws Exception {
        var headers = new ArrayList<String>();
        for (var header : record.headers()) {
            headers.add(header.key() + "=" + text(header.value()));
        }
        return String.format("%s-%d: offset %d, %s %d, key %s, value %s, headers %s", record.topic(),
                record.partition(), record.offset(), record.timestampType(), record.timestamp(), text(record.key()),
                text(record.value()), headers);
    }

    static String text(byte[] bytes) throws Exception {
        if (bytes == null) {
            return "null";
        }
        return HexFormat.of().formatHex(bytes.length < 32 ? bytes : MessageDigest.getInstance("SHA-256").digest(bytes));
    }
}
