import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;

/**
 * A Kafka Streams application that collects the orders of each customer. The argument is a properties file.
 *
 * The input has an order as key and its customer as value. The state is a set, so duplicates do not change the result.
 */
public class OrderHistory {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);

        var builder = new StreamsBuilder();
        var byCustomer = builder.<String, String>stream("orders")
                .map((order, customer) -> KeyValue.pair(customer, order))
                .groupByKey(Grouped.as("customers"));
        byCustomer.reduce(OrderHistory::add, Materialized.as("all")).toStream().to("history");
        // The changelog of a window store has cleanup.policy=compact,delete. One window holds all records of the test.
        byCustomer.windowedBy(TimeWindows.ofSizeWithNoGrace(Duration.ofDays(100_000)))
                .reduce(OrderHistory::add, Materialized.as("windowed"))
                .toStream((window, orders) -> window.key())
                .to(settings.getProperty("windowed.output", "windowed-history"));
        new KafkaStreams(builder.build(), settings).start();
    }

    static String add(String orders, String order) {
        var sorted = new TreeSet<>(List.of(orders.split(" ")));
        sorted.add(order);
        return String.join(" ", sorted);
    }
}
