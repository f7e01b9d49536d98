"""The base of all tests. They share one Kafka, which each leaves empty, and each gets a new store."""

import atexit
import json
import re
import unittest
from contextlib import ExitStack
from functools import cache

from clients import PASSWORD, numbered, until
from servers import HERE, KAFKA_JARS, QUICK_JAVA, TESSARIDB, Kafka, Process, Store, new_directory, properties_file

SHARED = ExitStack()
atexit.register(SHARED.close)


@cache
def shared_kafka(brokers, version):
    return Kafka(SHARED, brokers=brokers, version=version)


@cache
def snapshot_program():
    return Process(SHARED, [*QUICK_JAVA, "-cp", KAFKA_JARS, HERE / "Snapshot.java"])


def snapshot(endpoint, topics):
    """The records, offsets, settings and positions of topics, as lines."""
    program = snapshot_program()
    with ExitStack() as stack:
        output = new_directory(stack) / "snapshot"
        request = [str(properties_file(stack, endpoint.java_settings())), str(output), *topics]
        program.child.stdin.write(("\t".join(request) + "\n").encode())
        program.until("the snapshot is complete", lambda: str(output) in program.output())
        return output.read_text().splitlines()


def with_common_settings(lines, other):
    """A snapshot without the settings that the other snapshot's version of Kafka does not know."""
    setting = re.compile(r"\S+: [a-z0-9.]+=")
    known = {found[0] for found in map(setting.match, other) if found}
    return [line for line in lines if not (found := setting.match(line)) or found[0] in known]


def move_command(stack, step, source, store, **keys):
    """The command for a step from an `Endpoint` to a store. `keys` change [move], and None removes a key."""
    move = {"to": store.http[0], "authority": store.authority, "user": "root", "password": PASSWORD} | keys
    lines = []
    for title, section in {"kafka": source.settings, "move": move}.items():
        lines.append(f"[{title}]")
        lines += [f"{key} = {json.dumps(value, default=str)}" for key, value in section.items() if value is not None]
    file = new_directory(stack) / "move.toml"
    secret = file.with_name("password")
    secret.write_text(PASSWORD)
    file.write_text("\n".join(lines).replace(f'"{PASSWORD}"', f'{{ file = "{secret}" }}'))
    return [TESSARIDB, "connect", "move", step, file]


class MoveCase(unittest.TestCase):
    brokers = 1
    version = "4"
    store_options = {}

    def setUp(self):
        self.kafka = shared_kafka(self.brokers, self.version)
        self.addCleanup(lambda: self.kafka.delete(*self.kafka.topics()))
        self.addCleanup(self.kafka.set_acls, [])
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.store = Store(self.stack, **self.store_options)
        self.source = self.kafka

    def fill(self, topic, count=10, settings=None, size=0):
        """Creates a topic in Kafka, with one partition and some records."""
        self.kafka.create(topic, settings)
        self.kafka.produce(topic, numbered(count, size))

    def join(self, group, topic, protocol="classic"):
        """Adds a member to a group in Kafka. It never commits."""
        self.stack.callback(self.kafka.until_empty, group)
        consumer = self.stack.enter_context(self.kafka.consumer(group, {"group.protocol": protocol}))
        consumer.subscribe([topic])
        until("the member reads", lambda: consumer.poll(0.1) is not None and consumer.assignment())

    def start(self, step, **keys):
        return Process(self.stack, move_command(self.stack, step, self.source, self.store, **keys))

    def move(self, step, **keys):
        return self.start(step, **keys).ended()

    def refused(self, step, *patterns, **keys):
        """Runs a step that must end with status 1, and print a line for each pattern."""
        output = self.start(step, **keys).ended(status=1)
        self.assert_lines(output, *patterns)
        return output

    def assert_lines(self, output, *patterns):
        for pattern in patterns:
            self.assertTrue(re.search(pattern, output), f"no line matches {pattern}:\n{output}")

    def define_users(self, **keys):
        """Runs the statements that `plan` prints."""
        statements = re.findall("DEFINE USER .*;", self.refused("plan", "DEFINE USER", **keys))
        self.store.script("".join(statements).replace("<password>", PASSWORD))

    def assert_same(self, topics):
        original, copy = snapshot(self.kafka, topics), snapshot(self.store, topics)
        if self.kafka.version != "4":
            original, copy = with_common_settings(original, copy), with_common_settings(copy, original)
        missing, added = sorted(set(original) - set(copy)), sorted(set(copy) - set(original))
        self.assertFalse(missing[:1] + added[:1], f"only in Kafka: {missing[:20]}\nonly in the store: {added[:20]}")
        self.assertEqual(len(original), len(copy))

    def finish_and_compare(self):
        """Moves all topics, and returns the output of `finish`."""
        output = self.move("finish")
        self.assertEqual(self.store.topics(), self.kafka.topics())
        self.assert_same(self.kafka.topics())
        self.move("verify")
        return output

    def route(self, request):
        """Returns the response of the mover's route, and its batches."""
        head, _, batches = self.store.request("/move", json.dumps(request).encode()).partition(b"\n")
        return json.loads(head), batches

    def copies(self):
        return self.route({"status": {"cluster": self.kafka.id}})[0]

    def start_slow_copy(self):
        """Returns a mover that has stored the first records of the topic `bulk`, and needs 20 s for the others."""
        self.fill("bulk", 2000, size=10_000)
        mover = self.start("copy", rate="1MB")
        mover.until("the copy has begun", lambda: any(copy["stored"][0]["end"] for copy in self.copies()))
        return mover
