import java.time.Duration;
import java.util.*;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Share consumers with their defaults, in a new group: BOOTSTRAP TOPIC WORKERS RECORDS [PID].
 *
 * The first third of the records warms up this JVM. Then the process PID is killed, if one is given. Prints the records per
 * second of the rest, and the longest time without a record, in milliseconds.
 */
public class QueueWorkers {
    static final AtomicLong received = new AtomicLong();
    static volatile boolean isDone;

    static void work(String bootstrap, String group, String topic) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group);
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (!isDone) received.addAndGet(consumer.poll(Duration.ofMillis(200)).count());
        }
    }

    /** Waits for so many records. Returns the longest pause in milliseconds. */
    static long await(long records) throws InterruptedException {
        long longest = 0;
        long since = System.nanoTime();
        for (long seen = received.get(); seen < records; Thread.sleep(2)) {
            longest = Math.max(longest, (System.nanoTime() - since) / 1_000_000);
            if (longest > 60_000) System.exit(1);
            if (received.get() > seen) {
                seen = received.get();
                since = System.nanoTime();
            }
        }
        return longest;
    }

    public static void main(String[] arguments) throws Exception {
        String group = UUID.randomUUID().toString();
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(earliest))).all().get();
        }
        for (int worker = 0; worker < Integer.parseInt(arguments[2]); worker++) {
            new Thread(() -> work(arguments[0], group, arguments[1])).start();
        }
        long records = Long.parseLong(arguments[3]);
        await(records / 3);
        if (arguments.length > 4) ProcessHandle.of(Long.parseLong(arguments[4])).orElseThrow().destroyForcibly();
        long start = System.nanoTime();
        long before = received.get();
        long pause = await(records);
        System.out.println("result " + (records - before) * 1_000_000_000 / (System.nanoTime() - start) + " " + pause);
        isDone = true;
    }
}
