import com.fasterxml.jackson.databind.ObjectMapper;
import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelConsumerOptions.ProcessingOrder;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.io.DecoderFactory;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Does the connector's work with Confluent's parallel-consumer: BROKERS TOPIC BATCH SCHEMA HANDLER..
 *
 * SCHEMA is that of Avro values, or empty for JSON. HANDLER is a URL, or a command with its arguments. Unlike the
 * connector, it neither validates JSON nor computes checksums for the ids.
 */
class Peer {
    static final int CONCURRENCY = 64;
    /** The bytes of Confluent's wire format before a value. */
    static final int FRAME = 5;

    interface Handler {
        /** Returns the status. The id is that of the first event. */
        int deliver(String id, byte[] body) throws IOException;
    }

    /** HttpURLConnection takes less CPU time than HttpClient, when each delivery has a thread anyway. */
    static Handler endpoint(URL url) {
        System.setProperty("http.maxConnections", String.valueOf(CONCURRENCY));
        return (_, body) -> {
            var request = (HttpURLConnection) url.openConnection();
            request.setDoOutput(true);
            request.setRequestProperty("Content-Type", "application/json");
            request.getOutputStream().write(body);
            request.getInputStream().close();
            return request.getResponseCode();
        };
    }

    static Handler command(List<String> words) throws IOException {
        Process process = new ProcessBuilder(words).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        var waiting = new ConcurrentHashMap<String, CompletableFuture<Integer>>();
        Thread.ofPlatform().start(() -> {
            try {
                var responses = new ObjectMapper().readerFor(Map.class).<Map<String, Object>>readValues(
                        process.getInputStream());
                responses.forEachRemaining(one -> waiting.remove(one.get("id")).complete((Integer) one.get("status")));
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });
        var input = process.getOutputStream();
        return (id, body) -> {
            var status = new CompletableFuture<Integer>();
            waiting.put(id, status);
            synchronized (input) {
                input.write(body);
                input.write('\n');
                input.flush();
            }
            return status.join();
        };
    }

    static String id(ConsumerRecord<?, ?> record) {
        return record.topic() + "-" + record.partition() + "-" + record.offset();
    }

    static String json(byte[] value, GenericDatumReader<Object> avro) {
        if (avro == null) return new String(value, StandardCharsets.UTF_8);
        try {
            var decoder = DecoderFactory.get().binaryDecoder(value, FRAME, value.length - FRAME, null);
            return avro.read(null, decoder).toString();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    static String event(ConsumerRecord<String, byte[]> record, GenericDatumReader<Object> avro) {
        return "{\"specversion\":\"1.0\",\"type\":\"io.tessaridb.kafka.record.v1\",\"source\":\"/kafka/"
                + record.topic() + "\",\"id\":\"" + id(record)
                + "\",\"time\":\"" + Instant.ofEpochMilli(record.timestamp())
                + "\",\"subject\":\"" + record.key() + "\",\"partitionkey\":\"" + record.key()
                + "\",\"kafkagroup\":\"bench\",\"kafkatopic\":\"" + record.topic()
                + "\",\"kafkapartition\":" + record.partition() + ",\"kafkaoffset\":\"" + record.offset()
                + "\",\"datacontenttype\":\"application/json\",\"data\":{\"key\":\"" + record.key()
                + "\",\"value\":" + json(record.value(), avro) + ",\"headers\":[]}}";
    }

    public static void main(String[] args) throws Exception {
        int batch = Integer.parseInt(args[2]);
        var avro = args[3].isEmpty() ? null : new GenericDatumReader<>(new Schema.Parser().parse(args[3]));
        Handler handler = args[4].startsWith("http://")
                ? endpoint(URI.create(args[4]).toURL())
                : command(List.of(args).subList(4, args.length));
        Map<String, Object> properties = Map.of(
                "bootstrap.servers", args[0],
                "group.id", "bench",
                "auto.offset.reset", "earliest",
                "enable.auto.commit", "false",
                "isolation.level", "read_committed");
        var processor = ParallelStreamProcessor.createEosStreamProcessor(
                ParallelConsumerOptions.<String, byte[]>builder()
                        .ordering(ProcessingOrder.KEY)
                        .maxConcurrency(CONCURRENCY)
                        .batchSize(batch)
                        .consumer(new KafkaConsumer<>(
                                properties, new StringDeserializer(), new ByteArrayDeserializer()))
                        .build());
        processor.subscribe(List.of(args[1]));
        processor.poll(context -> {
            var records = context.getConsumerRecordsFlattened();
            String body = batch == 1
                    ? event(records.getFirst(), avro)
                    : records.stream().map(record -> event(record, avro)).collect(Collectors.joining(",", "[", "]"));
            try {
                int status = handler.deliver(id(records.getFirst()), body.getBytes(StandardCharsets.UTF_8));
                if (status != 202) throw new IllegalStateException("status " + status);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });
    }
}
