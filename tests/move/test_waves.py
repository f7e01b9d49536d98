"""A whole cluster moves in two waves under live clients: from Kafka with SCRAM and ACLs to three members with TLS."""

import itertools
import random
import re
import subprocess
import sys
from collections import Counter

from case import MoveCase
from clients import COMPACTED, MOVER_ACLS, TIMEOUT, acl, numbered, until
from servers import HERE, KAFKA_JARS, QUICK_JAVA, TOOL_JARS, Process, new_directory, properties_file

STREAMS_ID = "order.history"
CUSTOMERS = 5
ACLS = [
    *MOVER_ACLS,
    acl("billing", "READ", "TOPIC", "billing-", "PREFIXED"),
    acl("billing", "WRITE", "TOPIC", "billing-payments"),
    acl("billing", "READ", "GROUP", "billing"),
    acl("web-shop", "ALL", "TOPIC", "clicks.v1"),
    acl("web-shop", "READ", "GROUP", "web-shop"),
    acl("streams", "READ", "TOPIC", "orders"),
    acl("streams", "WRITE", "TOPIC", "history"),
    acl("streams", "WRITE", "TOPIC", "windowed-history"),
    acl("streams", "ALL", "TOPIC", STREAMS_ID, "PREFIXED"),
    acl("streams", "ALL", "GROUP", STREAMS_ID, "PREFIXED"),
]


class Application:
    """The runs of application.py or Application.java, first on Kafka and then on the store."""

    def __init__(self, stack, program, topic, group):
        self.stack = stack
        self.program = program
        self.arguments = [topic, group]
        self.runs = []

    def start(self, settings):
        run = Process(self.stack, [*self.program, properties_file(self.stack, settings), *self.arguments])
        self.runs.append(run)
        run.until("the application reads", lambda: run.output().count("\nread ") >= 20)

    def stop(self):
        self.runs[-1].child.stdin.write(b"\n")
        self.runs[-1].ended()

    def records(self, verb):
        return Counter(record for run in self.runs for record in re.findall(f"(?m)^{verb} (.*)\n", run.output()))

    def check_and_stop(self):
        sent = self.records("sent")
        self.runs[-1].until("no record is skipped", lambda: not sent - self.records("read"))
        self.stop()
        repeated = self.records("read") - self.records("sent")
        assert not repeated, f"read twice, or at another offset: {repeated}"


class Waves(MoveCase):
    store_options = {"size": 3}

    def test_applications_continue_where_they_stopped(self):
        self.prepare_kafka()
        java = [*QUICK_JAVA, "-cp", KAFKA_JARS, HERE / "Application.java"]
        billing = Application(self.stack, java, "billing-payments", "billing")
        shop = Application(self.stack, [sys.executable, HERE / "application.py"], "clicks.v1", "web-shop")
        streams = self.start_streams(self.kafka)
        billing.start(self.kafka.user("billing").java_settings())
        shop.start(self.kafka.user("web-shop").settings)
        self.order(self.kafka, streams, range(50))
        self.source = self.kafka.user("mover")
        self.define_users()

        first_wave = {topic for topic in self.kafka.topics() if topic.startswith("billing-")}
        self.move("plan", topics=["^billing-"])
        self.copy("billing-bulk", topics=["^billing-"])
        self.refused("finish", "blocks .*group billing", "blocks .*topic billing-payments", topics=["^billing-"])
        billing.stop()
        self.finish(first_wave, topics=["^billing-"])
        self.assertEqual(self.store.topics(), first_wave)
        billing.start(self.store.user("billing").java_settings())

        # The second wave has the default: all topics.
        self.copy("bulk")
        self.order(self.kafka, streams, range(50, 100))
        self.purge_input(100)
        streams.kill()
        shop.stop()
        self.kafka.until_empty(STREAMS_ID)
        self.finish(self.kafka.topics() - first_wave)
        self.assertEqual(self.store.acls(), set(ACLS))
        shop.start(self.store.user("web-shop").settings)
        self.order(self.store, self.start_streams(self.store), range(100, 150))

        self.move("verify")
        billing.check_and_stop()
        shop.check_and_stop()

    def prepare_kafka(self):
        self.kafka.set_acls(ACLS)
        for topic in ["billing-payments", "billing-empty", "billing-bulk", "clicks.v1", "bulk"]:
            self.kafka.create(topic, partitions=3)
        for topic in ["orders", "history", "windowed-history", "billing-ledger"]:
            self.kafka.create(topic)
        self.kafka.end("billing-ledger", self.kafka.begin("billing-ledger", numbered(5)).commit_transaction)
        self.kafka.end("billing-ledger", self.kafka.begin("billing-ledger", numbered(5)).abort_transaction)
        self.fill("billing-trimmed")
        self.kafka.trim("billing-trimmed", 4)
        self.fill("billing-customers", settings=COMPACTED)
        self.kafka.produce("billing-customers", numbered(5) + [{"key": "key-7"}])
        self.kafka.compact("billing-customers", lambda keys: keys.count("key-0") == 1)
        for topic in ["billing-trimmed", "bulk"]:
            self.kafka.commit("in-both-waves", topic, 6, metadata="paused")

    def copy(self, bulk_topic, **keys):
        self.kafka.produce(bulk_topic, numbered(300, size=10_000))
        self.move("copy", **keys)

    def finish(self, wave, **keys):
        self.move("finish", **keys)
        self.assert_same(wave)

    def start_streams(self, cluster):
        """Starts Kafka Streams without local state."""
        directory = new_directory(self.stack)
        settings = cluster.user("streams").java_settings() | {
            "application.id": STREAMS_ID,
            "commit.interval.ms": 200,
            "repartition.purge.interval.ms": 200,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
        }
        java = [*QUICK_JAVA, f"-Djava.io.tmpdir={directory}", "-cp", TOOL_JARS]
        program = HERE.parent / "clients/ecosystem/OrderHistory.java"
        return Process(self.stack, [*java, program, properties_file(self.stack, settings)])

    def order(self, cluster, streams, numbers):
        """Adds orders, and waits until each customer's history has these and all earlier ones."""
        cluster.produce("orders", [{"key": f"{number:03}", "value": str(number % CUSTOMERS)} for number in numbers])
        expected = {customer: list(range(customer, numbers.stop, CUSTOMERS)) for customer in range(CUSTOMERS)}

        def histories(topic):
            return {int(record.key()): list(map(int, record.value().split())) for record in cluster.read(topic)}

        streams.until("Streams catches up", lambda: histories("history") == histories("windowed-history") == expected)

    def purge_input(self, orders):
        """Deletes what Streams has processed, so that only its changelogs have the state."""
        for topic in ["orders", f"{STREAMS_ID}-customers-repartition"]:
            until("Streams commits", lambda: self.kafka.position(STREAMS_ID, topic).offset >= orders)
            self.kafka.trim(topic, orders)


class WavesWithKills(Waves):
    """Each wave has ten kills during `copy`, and more during `finish`."""

    def interrupt(self, step, seconds, victim, **keys):
        """Kills the mover or a member at this time of a step. Returns False if the step has ended before."""
        mover = self.start(step, **keys)
        try:
            mover.child.wait(seconds)
        except subprocess.TimeoutExpired:
            print(f"{step}: killing the {victim} after {seconds:.2f} s", file=sys.stderr)
        else:
            mover.ended()
            return False
        if victim == "mover":
            mover.kill()
        else:
            member = random.choice(self.store.members)
            member.kill()
            member.start()
            self.store.until_ready()
            # It may give up, but then the same command continues.
            self.assertIn(mover.child.wait(TIMEOUT), [0, 1], mover.output())
        return True

    def copy(self, bulk_topic, **keys):
        for victim in ["mover", "member"] * 5:
            # At this rate, the copy outlasts the time of the kill.
            self.kafka.produce(bulk_topic, numbered(300, size=10_000))
            self.assertTrue(self.interrupt("copy", random.uniform(0.5, 2.5), victim, rate="1MB", **keys))
            self.assertNotIn(bulk_topic, self.store.topics())
        super().copy(bulk_topic, **keys)

    def finish(self, wave, **keys):
        # `finish` only watches Kafka for five seconds. Later and later kills meet the steps that follow.
        seconds = 5.2
        for victim in itertools.cycle(["mover", "mover", "mover", "member"]):
            seconds += random.uniform(0.1, 0.5)
            if not self.interrupt("finish", seconds, victim, **keys):
                break
            self.assertIn(self.store.topics() & wave, [set(), wave])
        super().finish(wave, **keys)
