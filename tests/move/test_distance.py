"""A distant Kafka or store costs a fixed number of round trips, plus one for several megabytes."""

import unittest
from contextlib import ExitStack

from case import SHARED, move_command
from clients import numbered
from link import Link
from servers import Kafka, Process, Store


class Distance(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.link = Link(SHARED, round_trip_seconds=0.05)
        cls.kafka = Kafka(SHARED, link=cls.link)

    def setUp(self):
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.store = Store(self.stack, tls=False)

    def round_trips(self, step, topics):
        before = self.link.round_trips
        keys = {"to": self.link.to(self.store.http[0]), "topics": topics}
        Process(self.stack, move_command(self.stack, step, self.kafka.distant, self.store, **keys)).ended()
        return self.link.round_trips - before

    def round_trips_of_finish(self, topic_count, group_count):
        topics = [f"topic-{number}-of-{topic_count}" for number in range(topic_count)]
        self.kafka.create_many(topics[0::2])
        # `finish` must copy these anew, and compare their keys.
        self.kafka.create_many(topics[1::2], {"cleanup.policy": "compact", "delete.retention.ms": "1"})
        self.kafka.produce_to_each(topics, numbered(10, size=1000))
        Process(self.stack, move_command(self.stack, "copy", self.kafka, self.store, topics=topics)).ended()
        self.kafka.produce_to_each(topics, numbered(10, size=1000))
        groups = {f"group-{number}-of-{group_count}": topics[number % topic_count] for number in range(group_count)}
        self.kafka.commit_many(groups, 7)
        round_trips = self.round_trips("finish", topics)
        group, topic = groups.popitem()
        self.assertEqual([record.offset() for record in self.store.read(topic, group)], list(range(7, 20)))
        return round_trips

    def test_the_round_trips_of_finish_do_not_grow_with_topics_or_groups(self):
        few = self.round_trips_of_finish(2, 2)
        many = self.round_trips_of_finish(200, 1000)
        # A busy machine spreads concurrent requests over several round trips. One for each topic is beyond that.
        self.assertLess(many - few, 200)

    def test_copy_needs_fewer_round_trips_than_a_default_consumer(self):
        megabytes = 200
        self.kafka.create("bulk")
        self.kafka.produce("bulk", numbered(10 * megabytes, size=100_000))
        self.assertLess(self.round_trips("copy", ["bulk"]), megabytes)
