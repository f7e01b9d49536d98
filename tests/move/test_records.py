"""Records, offsets, positions and settings arrive as they are."""

import os
import re
import time
from contextlib import closing
from itertools import islice
from pathlib import Path

from case import MoveCase
from clients import COMPACTED, TIMEOUT, Endpoint, numbered, until
from kafka import KafkaConsumer
from segment import ATTRIBUTES, MAGIC, PRODUCER_ID, Segment, split_batches, with_time
from servers import Store

CODECS_BY_ID = ["none", "gzip", "snappy", "lz4", "zstd"]


class Records(MoveCase):
    def copied_codecs(self, **keys):
        """Copies a batch of each codec, and an uncompressed one after them."""
        self.kafka.create("mixed")
        for codec in [*CODECS_BY_ID, "none"]:
            self.kafka.produce("mixed", numbered(20, size=1000), self.kafka.producer({"compression.type": codec}))
        self.move("copy", **keys)
        _, batches = self.route({"read": {"topic": self.copies()[0]["id"], "partition": 0, "from": 0}})
        return [CODECS_BY_ID[batch[ATTRIBUTES][1] & 7] for batch in split_batches(batches)]

    def test_each_record_keeps_its_codec(self):
        self.assertEqual(self.copied_codecs(), [*CODECS_BY_ID, "none"])

    def test_the_user_can_choose_a_codec(self):
        self.assertEqual(set(self.copied_codecs(compression="zstd")), {"zstd"})
        self.assert_lines(self.move("plan", compression="zstd"), "differs .*needs the codec")

    def test_a_copy_with_a_codec_that_is_no_longer_wanted_is_replaced(self):
        self.copied_codecs(compression="lz4")
        self.assert_lines(self.move("copy"), "copied anew, because .* codec")
        self.assertNotIn("anew", self.move("finish"))

    def test_the_largest_fetch_size_is_accepted(self):
        self.fill("orders")
        self.source = Endpoint(self.kafka.settings | {"fetch.max.bytes": 2_147_483_135})
        self.move("finish")
        self.assert_same(["orders"])

    def test_unusual_records_arrive_unchanged(self):
        self.kafka.create("odd", {"retention.ms": -1, "message.timestamp.after.max.ms": 2**63 - 1})
        for _ in range(3):
            self.kafka.produce("odd", [{"value": "patched", "headers": [("name", b"value")]}])
        segment = Segment(self.kafka, "odd")
        segment.replace(0, with_time(segment.batches[0], -1))
        segment.replace(1, with_time(segment.batches[1], 0))
        segment.replace(2, segment.batches[2].replace(b"name", b"n\0\xffe"))
        records = [{"key": key, "value": value} for key in [None, b"", b"\xff"] for value in [None, b"", b"\0"]]
        records += [{"headers": [("a", None), ("a", b""), ("", b"\xff"), ("ä", b"1")]}]
        records += [{"timestamp": timestamp} for timestamp in [2**62, 1, 5000, 4000]]
        for codec in CODECS_BY_ID:
            producer = self.kafka.producer({"compression.type": codec})
            self.kafka.produce("odd", records + numbered(20, size=100), producer)
        for kind in ["LogAppendTime", "LogAppendTime", "CreateTime"]:
            self.kafka.alter("odd", "message.timestamp.type", kind)
            self.kafka.produce("odd", numbered(3))
        self.finish_and_compare()

    def test_empty_trimmed_and_compacted_topics_keep_their_offsets(self):
        self.kafka.create("empty", partitions=3)
        for topic, start in {"trimmed": 4, "emptied": 10}.items():
            self.fill(topic)
            self.kafka.trim(topic, start)
        self.fill("compacted", settings=COMPACTED)
        self.kafka.produce("compacted", numbered(5) + [{"key": "key-7"}])
        self.kafka.compact("compacted", lambda keys: keys.count("key-0") == 1)
        self.finish_and_compare()
        self.store.produce("emptied", numbered(1))
        self.assertEqual([record.offset() for record in self.store.read("emptied")], [10])

    def test_aborted_records_become_gaps_that_consumers_pass(self):
        for topic in ["mixed", "aborted"]:
            self.kafka.create(topic)
            self.kafka.end(topic, self.kafka.begin(topic, numbered(3)).abort_transaction)
        self.kafka.end("mixed", self.kafka.begin("mixed", numbered(2)).commit_transaction)
        self.move("copy")
        self.kafka.end("mixed", self.kafka.begin("mixed", numbered(3)).abort_transaction)
        self.finish_and_compare()
        self.assertEqual([record.offset() for record in self.store.read("mixed")], [4, 5])
        self.assertEqual(self.store.read("aborted"), [])

    def test_a_record_above_the_limit_of_its_topic_does_not_end_the_copy(self):
        self.fill("large", settings={"max.message.bytes": 30_000_000})
        self.kafka.produce("large", [{"value": os.urandom(20_000_000)}, *numbered(3)])
        self.kafka.alter("large", "max.message.bytes", "1000")
        self.finish_and_compare()

    def test_neither_large_nor_repetitive_records_take_200_mb_of_memory(self):
        self.kafka.create("large", {"max.message.bytes": 30_000_000}, partitions=4)
        value = os.urandom(20_000_000)
        self.kafka.produce("large", [{"value": value, "partition": number % 4} for number in range(6)])
        self.kafka.create("repetitive")
        producer = self.kafka.producer({"compression.type": "zstd"})
        self.kafka.produce("repetitive", [{"value": "x" * 100_000}] * 3000, producer)
        mover = self.start("copy")
        status, peaks_kib = Path(f"/proc/{mover.child.pid}/status"), []

        def has_ended():
            peaks_kib.extend(map(int, re.findall(r"VmHWM:\s*(\d+)", status.read_text())))
            return mover.child.poll() is not None

        until("the copy ends", has_ended)
        mover.ended()
        self.assertLess(peaks_kib[-1] * 1024, 200_000_000)

    def test_no_producer_id_is_copied(self):
        idempotent = {"enable.idempotence": True}
        self.kafka.create("orders")
        self.kafka.produce("orders", numbered(5), self.kafka.producer(idempotent))
        self.move("finish")
        _, batches = self.route({"read": {"topic": self.copies()[0]["id"], "partition": 0, "from": 0}})
        self.assertEqual({batch[PRODUCER_ID] for batch in split_batches(batches)}, {b"\xff" * 8})
        self.store.produce("orders", numbered(5), self.store.producer(idempotent))
        self.assertEqual(len(self.store.read("orders")), 10)

    def test_a_position_loses_its_leader_epoch(self):
        self.fill("orders")
        self.kafka.commit("billing", "orders", 7, leader_epoch=57)
        self.assertEqual(self.kafka.position("billing", "orders").leader_epoch, 57)
        self.move("finish")
        self.assertIsNone(self.store.position("billing", "orders").leader_epoch)
        self.assertEqual([record.offset() for record in self.store.read("orders", "billing")], [7, 8, 9])

    def test_no_position_is_translated(self):
        self.kafka.create("orders", {"retention.ms": -1})
        self.kafka.produce("orders", [{"value": "same time", "timestamp": 1000}] * 10)
        self.kafka.trim("orders", 2)
        offsets = {"before the start": 0, "lagging": 3, "at/the:end": 10, "beyond": 99}
        for group, offset in offsets.items():
            self.kafka.commit(group, "orders", offset, metadata=f"é {group}")
        self.finish_and_compare()
        self.assertEqual({group: self.store.position(group, "orders").offset for group in offsets}, offsets)

    def test_kafkas_retention_applies_and_counts_from_the_time_of_a_record(self):
        self.store.script("ALTER STORE DEFAULT RETAIN 1h")
        self.fill("default")
        self.kafka.create("old", {"retention.ms": -1})
        self.kafka.produce("old", [{"value": "two days old", "timestamp": int(time.time() - 2 * 86_400) * 1000}])
        self.finish_and_compare()
        self.assertEqual(self.store.setting("default", "retention.ms"), "360000000")
        self.store.alter("old", "retention.ms", "86400000")
        until("the record expires", lambda: not self.store.read("old"))

    def test_each_command_warns_of_old_records_that_only_a_marker_keeps_in_kafka(self):
        self.kafka.create("replayed")
        self.kafka.end("replayed", self.kafka.begin("replayed", numbered(1)).abort_transaction)
        self.kafka.produce("replayed", [{"value": "old", "timestamp": 1000}])
        self.assert_lines(self.move("plan"), "differs .*replayed.*older than retention.ms")
        self.kafka.commit("lagging", "replayed", 2)
        self.kafka.commit("current", "replayed", 3)
        self.assert_lines(self.move("copy"), "differs .*replayed.*older than retention.ms")
        output = self.refused("finish", "blocks +group lagging: .*replayed.*retention.ms")
        self.assertNotIn("group current", output)
        self.assertEqual(self.store.topics(), set())
        self.kafka.commit("lagging", "replayed", 3)
        self.assert_lines(self.move("finish"), "differs .*replayed.*older than retention.ms")
        until("the record expires", lambda: self.copies()[0]["stored"][0]["start"] == 3)
        self.kafka.commit("lagging", "replayed", 2)
        output = self.move("verify")
        self.assert_lines(output, "differs group lagging: .*replayed")
        self.assertNotIn("group current", output)

    def test_finish_refuses_while_retention_would_delete_unread_records(self):
        self.kafka.create("old")
        self.kafka.end("old", self.kafka.begin("old", numbered(1)).abort_transaction)
        self.kafka.produce("old", [{"value": "old", "timestamp": 1000}])
        self.kafka.create("large", {"retention.bytes": 20_000})
        self.kafka.produce("large", numbered(50, size=1000))
        for topic in ["old", "large"]:
            self.kafka.commit(f"behind-{topic}", topic, 0)
        self.refused("finish", "blocks .*behind-old.*retention.ms", "blocks .*behind-large.*retention.bytes")
        self.kafka.alter("old", "retention.ms", "-1")
        self.kafka.alter("large", "retention.bytes", "-1")
        self.finish_and_compare()

    def test_a_setting_that_the_store_refuses_is_named(self):
        self.store = Store(self.stack, size=3)
        self.kafka.create("orders", {"min.insync.replicas": 3})
        for step in ["plan", "finish"]:
            self.assert_lines(self.move(step), "differs .*orders.*min.insync.replicas")
        self.store.produce("orders", numbered(1))


class OldFormats(MoveCase):
    version = "2.8"

    def test_message_formats_0_and_1_are_copied(self):
        for topic, release in {"format-0": "0.9.0", "format-1": "0.10.2"}.items():
            self.kafka.create(topic, {"message.format.version": release})
            for codec in ["none", "gzip", "gzip", "none", "gzip"]:
                self.kafka.produce(topic, numbered(20, size=100), self.kafka.producer({"compression.type": codec}))
            self.assertEqual({batch[MAGIC] for batch in Segment(self.kafka, topic).batches}, {int(topic[-1])})
            # The start lies inside a compressed message.
            self.kafka.trim(topic, 25)
        self.move("plan")
        self.move("copy")
        self.kafka.alter("format-0", "message.format.version", "2.8")
        self.kafka.produce_to_each(["format-0", "format-1"], numbered(3))
        self.move("finish")
        self.move("verify")
        for topic in ["format-0", "format-1"]:
            original, copy = (old_fields(endpoint, topic) for endpoint in [self.kafka, self.store])
            self.assertEqual(copy, original)


def old_fields(endpoint, topic):
    """Reads the offsets 25 to 102 with kafka-python, which parses the old formats independently of the migrator."""
    settings = {name.replace(".", "_"): value for name, value in endpoint.settings.items()}
    for name in ["username", "password"]:
        settings[f"sasl_plain_{name}"] = settings.pop(f"sasl_{name}", None)
    settings["ssl_cafile"] = settings.pop("ssl_ca_location", None)
    consumer = KafkaConsumer(topic, auto_offset_reset="earliest", consumer_timeout_ms=1000 * TIMEOUT, **settings)
    with closing(consumer):
        return [(record.offset, record.key, record.value, record.timestamp or -1) for record in islice(consumer, 78)]
