"""`finish` refuses while clients use Kafka, and `verify` finds what differs afterwards."""

import itertools

from case import MoveCase
from clients import acl, numbered
from confluent_kafka import KafkaException
from segment import ATTRIBUTES, PRODUCER_ID, Segment, with_field, with_time


class Finish(MoveCase):
    def refused_beside(self, client, pattern):
        """Calls `client` again and again while `finish` runs."""
        mover = self.start("finish")

        def has_ended():
            client()
            return mover.child.poll() is not None

        mover.until("finish ends", has_ended)
        self.assert_lines(mover.ended(status=1), pattern)
        self.assertEqual(self.store.topics(), set())

    def test_a_forgotten_producer_blocks_finish_and_later_fails_verify(self):
        self.fill("orders")
        self.fill("quiet")
        self.refused_beside(lambda: self.kafka.produce("orders", numbered(1)), "blocks .*orders.*producers")
        self.finish_and_compare()
        ends = self.store.ends("orders")
        self.kafka.produce("orders", numbered(1))
        for step in ["verify", "copy", "finish"]:
            self.refused(step, "blocks .*orders.*has moved")
        self.assertEqual(self.store.ends("orders"), ends)

    def test_a_consumer_that_commits_without_joining_blocks(self):
        self.fill("orders")
        offsets = itertools.count()
        self.refused_beside(lambda: self.kafka.commit("flink", "orders", next(offsets)), "blocks .*flink")

    def test_a_member_blocks_only_its_own_topics_even_without_a_commit(self):
        self.fill("orders")
        self.fill("other")
        for protocol in ["classic", "consumer"]:
            self.join(f"with-{protocol}", "orders", protocol)
        self.move("copy")
        self.refused("finish", "blocks .*with-classic", "blocks .*with-consumer")
        self.move("finish", topics=["other"])
        self.assertEqual(self.store.topics(), {"other"})

    def test_an_open_transaction_blocks(self):
        self.fill("orders")
        producer = self.kafka.begin("orders", numbered(3))
        self.move("copy")
        self.refused("finish", "blocks .*orders.*transaction")
        self.kafka.end("orders", producer.commit_transaction)
        self.finish_and_compare()

    def test_no_client_reaches_a_topic_before_finish(self):
        self.fill("orders")
        self.move("copy")
        with self.assertRaises(KafkaException):
            self.store.create("orders")
        with self.assertRaises(KafkaException):
            self.store.produce("orders", numbered(1), self.store.producer({"message.timeout.ms": 2000}))
        with self.assertRaises(OSError):
            self.store.script("READ FROM orders")
        self.assertEqual(self.store.topics(), set())
        self.refused("verify", "orders.*not finished")
        self.finish_and_compare()


class Verify(MoveCase):
    def test_each_planted_difference_of_a_record_is_found(self):
        self.kafka.create("orders")
        producer = self.kafka.begin("orders", numbered(1))
        self.kafka.produce("orders", [{"key": "KEY", "value": "VALUE", "headers": [("NAME", b"TEXT")]}])
        self.kafka.end("orders", producer.abort_transaction)
        self.finish_and_compare()
        segment = Segment(self.kafka, "orders")
        aborted, plain, _marker = segment.batches
        transactional = with_field(plain, ATTRIBUTES, aborted[ATTRIBUTES])
        for offset, batch, finding in [
            (1, plain.replace(b"KEY", b"key"), "keys differ"),
            (1, plain.replace(b"VALUE", b"value"), "values differ"),
            (1, plain.replace(b"NAME", b"name"), "headers differ"),
            (1, plain.replace(b"TEXT", b"text"), "headers differ"),
            (1, with_time(plain, 1000), "timestamps differ"),
            (1, with_field(plain, ATTRIBUTES, b"\0\x08"), "timestamp types differ"),
            (1, with_field(transactional, PRODUCER_ID, aborted[PRODUCER_ID]), "only the store"),
            (0, with_field(aborted, ATTRIBUTES, plain[ATTRIBUTES]), "missing in the store"),
        ]:
            with self.subTest(finding):
                segment.replace(offset, batch)
                self.refused("verify", f"blocks .*orders.*offset {offset}.*{finding}")
                # The comparison on which all other tests rely must find it, too.
                self.assertRaisesRegex(AssertionError, "only in Kafka", self.assert_same, ["orders"])
            segment.replace(offset, segment.batches[offset])
        self.move("verify")

    def test_each_planted_difference_of_a_topic_is_found(self):
        topics = ["dropped", "grown", "recreated", "compacted", "consumed"]
        for topic in topics:
            self.fill(topic, settings={"cleanup.policy": "compact"} if topic == "compacted" else None)
        self.move("finish")
        self.store.delete("dropped")
        self.kafka.grow("grown", 2)
        self.kafka.delete("recreated")
        self.fill("recreated")
        segment = Segment(self.kafka, "compacted")
        segment.replace(0, segment.batches[0].replace(b"key-0", b"key-!"))
        self.fill("added")
        self.join("forgotten", "consumed")
        self.refused("verify", *(f"blocks .*{topic}" for topic in [*topics, "added"]))

    def test_a_planted_position_setting_and_grant_are_found(self):
        self.fill("orders")
        self.kafka.commit("nightly", "orders", 3)
        self.kafka.set_acls([acl("billing", "READ", "TOPIC", "orders")])
        self.define_users()
        self.move("finish")
        self.assertNotIn("differs", self.move("verify"))
        self.kafka.commit("nightly", "orders", 5)
        self.store.alter("orders", "retention.ms", "-1")
        self.store.set_acls([])
        self.refused("verify", "blocks .*nightly", "differs .*orders.*retention.ms", "differs .*billing")

    def test_new_records_and_retention_are_no_difference(self):
        self.fill("orders")
        self.fill("payments")
        self.move("finish")
        self.store.produce("orders", numbered(5))
        self.store.trim("orders", 3)
        self.kafka.trim("payments", 6)
        self.assert_lines(self.move("verify"), "equal .*orders: 7 records", "equal .*payments: 4 records")
