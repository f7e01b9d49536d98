"""Kafka has three brokers, and each coordinates other groups."""

from case import MoveCase
from clients import TIMEOUT, numbered, until
from servers import HERE, QUICK_JAVA, TOOL_JARS, Process, new_directory, properties_file


class ThreeBrokers(MoveCase):
    brokers = 3

    def test_a_dead_broker_costs_no_record_and_no_group(self):
        self.fill("strict", settings={"min.insync.replicas": 3})
        self.kafka.create("payments", partitions=3)
        self.kafka.produce("payments", numbered(100))
        # Consecutive names have different coordinators.
        for number in range(3):
            self.kafka.commit(f"billing-{number}", "payments", number + 1)
        self.run_streams_group("history-app")
        self.move("copy")
        self.kafka.produce("payments", numbered(100))

        self.kafka.other_brokers[-1].kill()
        until("the broker is fenced", lambda: len(self.kafka.admin.list_topics(timeout=TIMEOUT).brokers) == 2)
        # Kafka acknowledges this record, but no consumer can read it yet.
        self.kafka.produce("strict", numbered(1), self.kafka.producer({"acks": 1}))
        self.assertEqual(len(self.kafka.read("strict")), 10)
        self.refused("finish", "blocks .*strict.*min.insync.replicas")

        topics = ["orders", "payments"]
        output = self.move("finish", topics=topics)
        self.assert_lines(output, "differs .*history-app.*streams group", "2 topics and 4 groups")
        self.assert_same(topics)

    def run_streams_group(self, group):
        """Leaves a group of KIP-1071 with a position in `orders`. librdkafka lists it apart from consumer groups."""
        for topic in ["orders", "history", "windowed-history"]:
            self.fill(topic)
        settings = {"application.id": group, "group.protocol": "streams", "commit.interval.ms": 200}
        file = properties_file(self.stack, self.kafka.java_settings() | settings)
        java = [*QUICK_JAVA, f"-Djava.io.tmpdir={new_directory(self.stack)}", "-cp", TOOL_JARS]
        streams = Process(self.stack, [*java, HERE.parent / "clients/ecosystem/OrderHistory.java", file])
        streams.until("Streams commits", lambda: self.kafka.position(group, "orders").offset == 10)
        streams.kill()
