"""Kafka changes between two rounds, or during one."""

import signal

from case import MoveCase
from clients import COMPACTED, numbered, until
from segment import Segment


class Rounds(MoveCase):
    def test_topics_partitions_settings_and_starts_follow_kafka(self):
        self.fill("orders")
        self.fill("deleted")
        self.move("copy")
        self.kafka.delete("deleted")
        self.fill("added")
        self.kafka.grow("orders", 3)
        self.kafka.produce("orders", numbered(30))
        self.kafka.alter("orders", "retention.ms", "999999999")
        self.kafka.trim("orders", 4)
        self.assert_lines(self.finish_and_compare(), "topic deleted: .*discarded")

    def test_the_copy_continues_at_the_new_start_if_retention_overtakes_it(self):
        mover = self.start_slow_copy()
        mover.child.send_signal(signal.SIGSTOP)
        self.kafka.trim("bulk", 1990)
        mover.child.send_signal(signal.SIGCONT)
        self.assert_lines(mover.ended(), "bulk.*overtaken.*1990")
        self.finish_and_compare()

    def test_a_topic_that_was_created_again_is_copied_anew(self):
        # The last copied record is the same in both topics, so only their ids differ.
        last = {"value": "last", "timestamp": 1000}
        self.kafka.create("orders")
        self.kafka.produce("orders", [{"value": "old"}, last])
        self.move("copy")
        self.kafka.delete("orders")
        self.kafka.create("orders")
        self.kafka.produce("orders", [{"value": "new"}, last])
        self.assert_lines(self.move("plan"), "orders.*anew")
        self.finish_and_compare()

    def test_a_topic_that_was_cut_as_by_an_unclean_election_is_copied_anew(self):
        added = {"shorter": 1, "as-long": 5, "longer": 9}
        for topic in added:
            self.fill(topic, 1)
            self.kafka.produce(topic, [{"value": "lost"}] * 5)
        self.move("copy")
        self.kafka.process.kill()
        for topic in added:
            Segment(self.kafka, topic).truncate(1)
        self.kafka.process.start()
        self.kafka.until_ready()
        for topic, count in added.items():
            until("the topic is cut", lambda: self.kafka.ends(topic) == [1])
            self.kafka.produce(topic, numbered(count))
        self.assert_lines(self.finish_and_compare(), *(f"{topic}.*anew" for topic in added))

    def test_a_key_stays_deleted_if_its_tombstone_comes_and_goes_between_two_rounds(self):
        self.fill("customers", settings=COMPACTED | {"delete.retention.ms": 100})
        self.move("copy")
        self.kafka.produce("customers", [{"key": "key-3"}])
        self.kafka.compact("customers", lambda keys: "key-3" not in keys)
        self.assert_lines(self.move("plan"), "customers.*anew")
        self.finish_and_compare()
        self.assertNotIn(b"key-3", [record.key() for record in self.store.read("customers")])

    def test_a_key_stays_deleted_if_the_settings_change_after_its_tombstone_has_gone(self):
        changes = {"raised": ("delete.retention.ms", "86400000"), "uncompacted": ("cleanup.policy", "delete")}
        for topic in changes:
            self.fill(topic, settings=COMPACTED | {"delete.retention.ms": 100})
        self.move("copy")
        for topic, change in changes.items():
            self.kafka.produce(topic, [{"key": "key-3"}])
            self.kafka.compact(topic, lambda keys: "key-3" not in keys)
            self.kafka.alter(topic, *change)
        self.move("finish")
        for topic in changes:
            self.assertNotIn(b"key-3", [record.key() for record in self.store.read(topic)], topic)

    def test_compaction_of_the_last_copied_record_causes_no_new_copy(self):
        self.fill("accounts", settings=COMPACTED)
        self.move("copy")
        self.kafka.produce("accounts", [{"key": "key-9", "value": "new"}, {"key": "key-3"}])
        self.kafka.compact("accounts", lambda keys: keys.count("key-9") == 1)
        self.assertNotIn("anew", self.finish_and_compare())

    def test_a_damaged_batch_in_kafka_is_neither_copied_nor_skipped(self):
        self.fill("orders")
        segment = Segment(self.kafka, "orders")
        segment.replace(0, segment.batches[0].replace(b"key-0", b"key-!"), fixes_checksum=False)
        self.refused("finish", "orders.*offset 0")
        self.assertEqual(self.store.topics(), set())
