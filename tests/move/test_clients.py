"""Each client reads a migrated topic as it read the original, without optional codecs.

The programs in readers/ consume partition 0 of some topics with `read_committed`, until they are killed. They print:

    record TOPIC OFFSET TIMESTAMP KEY VALUE
    marker TOPIC OFFSET                         a transaction marker that the client delivers as a message
    position TOPIC OFFSET

READER_PYTHON names their Python, GO_READERS the compiled Go program, and NODE_PATH the directory with KafkaJS.
"""

import os
import re
import time
from glob import glob

from case import MoveCase
from clients import COMPACTED, Endpoint, numbered
from servers import HERE, KAFKA_JARS, QUICK_JAVA, Process

READERS = HERE / "readers"
# Some clients never reach the end offset, even in Kafka. They get so many seconds to pass the last markers.
SETTLED = 3
# What is written to each topic, in this order. Each step has five records.
HISTORIES = [
    "plain",
    "gzip",
    "commit",
    "abort",
    "commit-plain",
    "abort-plain",
    "plain-commit-plain",
    "plain-abort-plain",
    "plain-commit",
    "plain-abort",
    "abort-commit-abort-abort",
]


def reader_commands(address):
    jars = ":".join(glob(f"{KAFKA_JARS}kafka-clients-*") + glob(f"{KAFKA_JARS}slf4j-api-*"))
    kcat = ["kcat", "-u", "-X", "auto.offset.reset=earliest", "-f", r"record %t %o %T %k %s\n"]
    commands = {
        "Java": [*QUICK_JAVA, "-cp", jars, READERS / "Reader.java", address],
        "KafkaJS": ["node", READERS / "reader.cjs", address],
        "kcat": [*kcat, "-b", address, "-G", "kcat"],
    }
    for client in ["librdkafka", "kafka-python", "aiokafka"]:
        commands[client] = [os.environ["READER_PYTHON"], READERS / "reader.py", client, address]
    for client in ["kafka-go", "Sarama", "franz-go"]:
        commands[client] = [os.environ["GO_READERS"], client, address]
    return commands


class Reader(Process):
    def lines(self, kind):
        """The lines of one kind, by topic, and within a topic in the order of delivery."""
        return sorted(re.findall(f"^{kind} (.*)\n", self.output(), re.MULTILINE), key=lambda line: line.split()[0])

    def positions(self):
        of_kcat = re.findall(r"Reached end of topic (\S+) \[0\] at offset (\d+)\n", self.output())
        return dict(of_kcat or map(str.split, self.lines("position")))

    def until_read(self, records):
        self.until("the client has all records", lambda: set(records) <= set(self.lines("record")))


class FromKafka4(MoveCase):
    # A store without users, so that a reader has the same settings on both sides.
    store_options = {"tls": False, "wrapper": ["env", "-uTESSARIDB_INITIAL_USER", "-uTESSARIDB_INITIAL_PASSWORD"]}
    maxDiff = 5000

    def write_history(self, topic, history):
        self.kafka.create(topic)
        for step in history.split("-"):
            if step in ["commit", "abort"]:
                producer = self.kafka.begin(topic, numbered(5, size=100))
                self.kafka.end(topic, getattr(producer, f"{step}_transaction"))
            else:
                producer = self.kafka.producer({"compression.type": "gzip" if step == "gzip" else "none"})
                self.kafka.produce(topic, numbered(5, size=100), producer)

    def write_topics(self):
        self.fill("compacted", settings=COMPACTED)
        self.kafka.produce("compacted", numbered(10)[::3])
        self.kafka.compact("compacted", lambda keys: keys.count("key-9") == 1)
        # From now on, neither side may remove records.
        self.kafka.alter("compacted", "min.compaction.lag.ms", "86400000")
        for history in HISTORIES:
            self.write_history(history, history)
        for topic, start in {"trimmed": 3, "trimmed-into-a-gap": 7, "emptied": 11}.items():
            self.write_history(topic, "plain-abort")
            self.kafka.trim(topic, start)

    def start_readers(self, endpoint, topics):
        commands = reader_commands(endpoint.settings["bootstrap.servers"])
        return {client: Reader(self.stack, command + topics) for client, command in commands.items()}

    def assert_read_alike(self, topics, originals, copies):
        ends = {topic: str(self.kafka.ends(topic)[0]) for topic in topics}
        reference = originals["Java"]
        reference.until("Java has read Kafka", lambda: reference.positions() == ends)
        records = reference.lines("record")
        self.assertTrue(records)
        for original in originals.values():
            original.until_read(records)
        time.sleep(SETTLED)
        for client, copy in copies.items():
            original = originals[client]
            with self.subTest(client):
                copy.until_read(records)
                copy.until(f"it is at {original.positions()}", lambda: copy.positions() == original.positions())
                self.assertTrue(copy.positions())
                self.assertEqual(copy.lines("record"), records)
                markers = copy.lines("marker")
                self.assertEqual(markers, [marker for marker in original.lines("marker") if marker in markers])

    def test_each_client_gets_the_same_records_and_ends_at_the_same_position(self):
        self.write_topics()
        self.assert_lines(self.move("plan", acls=False), "differs clients: .*before Kafka 0.11")
        self.move("finish", acls=False)
        self.move("verify", acls=False)
        topics = sorted(self.kafka.topics())
        store = Endpoint({"bootstrap.servers": self.store.bootstrap})
        originals = self.start_readers(self.kafka, topics)
        copies = self.start_readers(store, topics)
        self.assert_read_alike(topics, originals, copies)

        # A client that has rewound or stalled at the former end shows that before it delivers this record.
        later = {"key": "later", "value": "later", "timestamp": int(time.time() * 1000)}
        for side in [self.kafka, store]:
            producer = side.producer()
            for topic in topics:
                side.produce(topic, [later], producer)
        self.assert_read_alike(topics, originals, copies)


class FromKafka3(FromKafka4):
    version = "3.9"


class FromKafka2(FromKafka4):
    version = "2.8"
