"""Whole clusters of Kafka 2.8, 3.9 and 4 migrate with their settings, and `plan` says what stays or differs."""

import re
import time

from case import MoveCase
from clients import MOVER_ACLS, acl, numbered
from confluent_kafka import KafkaException
from servers import Kafka

HOUR_MS = 3_600_000
DIFFERENCE, AFTER, BEFORE = (f"message.timestamp.{word}.max.ms" for word in ["difference", "after", "before"])


def accepted_hours(endpoint, topic):
    """The distances from the present at which the topic accepts a timestamp."""
    accepted, producer = [], endpoint.producer()
    for hours in [-6, -4, -2, 0, 2, 4, 6]:
        try:
            endpoint.produce(topic, [{"key": "k", "timestamp": int(time.time() * 1000) + hours * HOUR_MS}], producer)
            accepted.append(hours)
        except KafkaException as error:
            assert error.args[0].name() == "INVALID_TIMESTAMP", error
    return accepted


def different_defaults(output):
    return re.findall(r"differs default of (\S+):", output)


class AnyVersion:
    def test_a_whole_cluster_migrates(self):
        topics = ["orders", "__connect-offsets"]
        self.fill("orders")
        self.fill("__connect-offsets", settings={"cleanup.policy": "compact"})
        self.addCleanup(self.kafka.delete, "__connect-offsets")
        self.kafka.commit("billing", "orders", 7)
        acls = [*MOVER_ACLS, acl("billing", "READ", "TOPIC", "*"), acl("billing", "READ", "GROUP", "billing")]
        # This ACL belongs to no topic, so it moves only with a whole cluster.
        acls.append(acl("streams", "DESCRIBE", "BROKER", "kafka-cluster"))
        self.kafka.set_acls(acls)
        self.source = self.kafka.user("mover")
        self.define_users()
        advice = re.escape('topics = ["^.*", "__connect-offsets"]')
        self.assert_lines(self.move("plan"), f"stays +topic __connect-offsets: .*{advice}", "stays .*__consumer_off")
        for step in ["copy", "finish", "verify"]:
            self.move(step, topics=["^.*", "__connect-offsets"])
        self.assert_same(topics)
        self.assertEqual(self.store.acls(), set(acls))
        self.store.produce("__connect-offsets", numbered(1))
        self.assertEqual([len(self.store.user("billing").read(topic, "billing")) for topic in topics], [3, 11])

    def test_settings_keep_their_effect(self):
        topics = {"default": {}}
        if self.version != "4":
            topics["limited"] = {DIFFERENCE: 3 * HOUR_MS}
            topics["small"] = {"cleanup.policy": "compact,compact", "segment.bytes": 10_000}
        if self.version == "2.8":
            topics["flushed"] = {"flush.messages": 0, "message.downconversion.enable": "false"}
        if self.version == "3.9":
            topics["after"] = {DIFFERENCE: 3 * HOUR_MS, AFTER: 5 * HOUR_MS}
            topics["before"] = {DIFFERENCE: 5 * HOUR_MS, BEFORE: HOUR_MS, AFTER: 2**63 - 1}
        for topic, settings in topics.items():
            self.kafka.create(topic, settings)
        in_kafka = {topic: accepted_hours(self.kafka, topic) for topic in topics}
        output = self.move("finish")
        self.assertEqual({topic: accepted_hours(self.store, topic) for topic in topics}, in_kafka)
        self.assertNotIn("differs", output + self.move("verify"))
        self.store.alter("default", AFTER, "5")
        self.assert_lines(self.move("verify"), f"differs topic default: {AFTER}")

    def test_only_defaults_with_an_effect_are_reported_and_only_once(self):
        for number in range(10):
            self.kafka.create(f"default-{number}")
        self.kafka.create("compacted", {"cleanup.policy": "compact"})
        self.kafka.create("own", {"retention.ms": HOUR_MS, AFTER if self.version == "4" else DIFFERENCE: 5})
        output = self.move("plan")
        self.assertNotIn("differs topic", output)
        self.assertEqual(different_defaults(output), [AFTER] * (self.version != "4") + ["retention.ms"])
        self.assert_lines(output, "retention.ms: 360000000 in Kafka, and -1 in the store.* default-0 and 9 more")


class Kafka28(AnyVersion, MoveCase):
    version = "2.8"

    def test_changed_defaults_of_the_broker_are_reported(self):
        properties = {"message.max.bytes": 5_000_000, "log.cleanup.policy": "compact,delete", "log.preallocate": "true"}
        properties |= {"log.message.timestamp.type": "LogAppendTime", "compression.type": "gzip"}
        self.source = Kafka(self.stack, version=self.version, properties=properties)
        for topic in ["a", "b"]:
            self.source.create(topic)
        output = self.move("plan")
        expected = ["cleanup.policy", "compression.type", "max.message.bytes", "message.timestamp.type", "retention.ms"]
        self.assertEqual(different_defaults(output), expected)
        self.assert_lines(output, "--max-message-bytes 5000000", "set retention.ms=")


class Kafka39(AnyVersion, MoveCase):
    version = "3.9"


class Kafka4(AnyVersion, MoveCase):
    def test_with_the_plans_statement_a_topic_keeps_a_retention_that_a_tool_removes(self):
        self.fill("orders")
        for earlier in ["DEFINE NAMESPACE IF NOT EXISTS main", "ALTER NAMESPACE main DEFAULT RETAIN 1h"]:
            self.store.script(earlier)
            [statement] = re.findall("ALTER .* DEFAULT RETAIN 100h;", self.move("plan"))
            self.store.script(statement)
            self.assertEqual(different_defaults(self.move("plan")), [])
        self.move("finish")
        self.store.reset("orders", "retention.ms")
        self.assertEqual(self.store.setting("orders", "retention.ms"), "360000000")

    def test_a_wave_lists_what_stays_but_not_what_has_moved(self):
        for topic in ["wave-1", "wave-2", "wave-3"]:
            self.fill(topic)
            self.kafka.commit(topic, topic, 1)
        self.move("finish", topics=["wave-1"])
        staying = re.findall(r"stays +(\w+ wave-.)", self.move("plan", topics=["wave-2"]))
        self.assertEqual(staying, ["topic wave-3", "group wave-3"])
