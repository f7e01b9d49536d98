"""The connector checks, publishes, delivers and redrives on older versions of Kafka, with SCRAM and minimal ACLs."""

import json
import re
import sys
import unittest
from contextlib import ExitStack

from case import shared_kafka
from clients import PASSWORD, acl, numbered
from servers import TESSARIDB, Process, new_directory

HANDLER = """
import json, sys
for line in sys.stdin:
    event = json.loads(line)
    value = event["data"]["value"]
    sys.stderr.write(f"handled {value}\\n")
    print(json.dumps({"id": event["id"], "status": 422 if value == 13 else 202}), flush=True)
"""


def handled(connector):
    return [int(value) for value in re.findall(r"handled (\d+)", connector.output())]


class AnyVersion:
    def setUp(self):
        self.kafka = shared_kafka(1, self.version)
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.addCleanup(self.kafka.set_acls, [])
        for topic in ["payments", "dead", "published"]:
            self.kafka.create(topic)
            self.addCleanup(self.kafka.delete, topic)
        self.directory = new_directory(self.stack)
        (self.directory / "handler.py").write_text(HANDLER)
        sections = {
            "kafka": self.kafka.user("billing").settings | {"group.id": "fraud"},
            "source": {"topics": ["payments"]},
            "deliver": {"exec": [sys.executable, str(self.directory / "handler.py")], "dead_letter": "dead"},
        }
        text = ""
        for title, section in sections.items():
            text += f"[{title}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in section.items())
        (self.directory / "fraud.toml").write_text(text.replace(f'"{PASSWORD}"', '{ env = "PASSWORD" }'))

    def start(self, command, *arguments, password=PASSWORD):
        file = self.directory / "fraud.toml"
        return Process(self.stack, [TESSARIDB, "connect", command, file, *arguments], PASSWORD=password)

    def publish(self, topic, values):
        publisher = self.start("produce", "--topic", topic)
        publisher.child.stdin.write("".join(f'{{"key": "k", "value": {value}}}\n' for value in values).encode())
        publisher.child.stdin.close()
        return publisher

    def grant_what_is_missing(self, denied):
        """Adds the ACLs that a denied command prints."""
        output, acls = denied.ended(status=3), set()
        for operations, kind, name in re.findall(r"User:billing (.*) --(topic|group) (\S+)", output):
            acls |= {acl("billing", operation, kind, name) for operation in operations.split()[1::2]}
        self.assertTrue(acls, output)
        self.kafka.set_acls(list(acls | self.kafka.acls()))

    def until_committed(self, connector, offset):
        connector.until(f"{offset} is committed", lambda: self.kafka.position("fraud", "payments").offset == offset)

    def test_publishing_needs_only_the_acls_that_it_names(self):
        self.grant_what_is_missing(self.publish("published", [0]))
        self.publish("published", range(100)).ended()
        self.assertEqual([int(record.value()) for record in self.kafka.read("published")], list(range(100)))

    def test_delivery_needs_only_the_acls_that_check_names(self):
        self.assertIn("denied  cluster", self.start("check", password="wrong").ended(status=3))
        self.start("run").ended(status=3)
        self.grant_what_is_missing(self.start("check"))
        self.assertIn("topic payments: READ allowed", self.start("check").ended())

        self.kafka.produce("payments", [{"key": "k", "value": str(value)} for value in range(20)])
        self.kafka.end("payments", self.kafka.begin("payments", numbered(3)).abort_transaction)
        connector = self.start("run")
        self.until_committed(connector, 24)
        connector.child.terminate()
        connector.ended()
        self.assertEqual(handled(connector), list(range(20)))
        self.assertEqual([record.value() for record in self.kafka.read("dead")], [b"13"])

        self.grant_what_is_missing(self.start("redrive"))
        redrive = self.start("redrive")
        self.assertIn("0 dead letters accepted, 1 failed again", redrive.ended(status=1))
        self.assertEqual(handled(redrive), [13])
        connector = self.start("run")
        self.kafka.produce("payments", [{"key": "k", "value": "20"}])
        self.until_committed(connector, 25)

        self.kafka.delete("payments")
        self.kafka.create("payments")
        self.kafka.produce("payments", [{"value": str(value)} for value in range(100, 130)])
        connector.until("the new topic is read from its start", lambda: set(handled(connector)) > set(range(100, 130)))


class Kafka28(AnyVersion, unittest.TestCase):
    version = "2.8"


class Kafka39(AnyVersion, unittest.TestCase):
    version = "3.9"
