import java.time.Duration;
import java.util.*;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Java's share consumer, as in worker.py. It also renews number 4 once, and takes an exact number of records. */
public class Worker {
    static final Set<String> renewed = new HashSet<>();

    static String id(ConsumerRecord<?, ?> record) {
        return record.partition() + ":" + record.offset();
    }

    static AcknowledgeType outcome(ConsumerRecord<?, ?> record) {
        long number = record.offset() % 1000;
        if (number == 2 || number == 3 && record.deliveryCount().get() == 1) return AcknowledgeType.RELEASE;
        if (number == 4 && renewed.add(id(record))) return AcknowledgeType.RENEW;
        return number == 1 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
    }

    static void report(String word, List<ConsumerRecord<?, ?>> records) {
        System.out.println(word + " " + records.stream().map(Worker::id).collect(Collectors.joining(" ")) + " .");
    }

    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0], "group.id", "workers",
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit"));
        for (var at = 2; at < arguments.length; at++) {
            var property = arguments[at].split("=", 2);
            settings.put(property[0], property[1]);
        }
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(arguments[1]));
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) continue;
            Thread.sleep(records.count() * 2 / 5);
            List<ConsumerRecord<?, ?>> accepted = new ArrayList<>();
            for (var record : records) {
                var outcome = outcome(record);
                consumer.acknowledge(record, outcome);
                if (outcome == AcknowledgeType.ACCEPT) accepted.add(record);
            }
            report("sent", accepted);
            Set<Integer> done = new HashSet<>();
            consumer.commitSync(Duration.ofSeconds(10)).forEach((where, error) -> {
                if (error.isEmpty()) done.add(where.partition());
            });
            accepted.removeIf(record -> !done.contains(record.partition()));
            report("confirmed", accepted);
        }
    }
}
