"""Compares our decoder and encoder with Confluent's, on generated schemas and on those of published packages.

    python compare REGISTRY_URL

Prints a line for each record that Confluent's serializer wrote. Then reads a line with our event, and with the bytes
that we encoded from its value. Confluent's deserializer must read the same value from both. The CloudEvents SDK must
accept the event.

    COMPARE_SCHEMAS  generated schemas of each format
    COMPARE_SEED     the same seed gives the same schemas and values
    COMPARE_DIRECTORY   a directory with more .avsc files
"""

import base64
import collections
import json
import os
import random
import sys

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.serialization import MessageField, SerializationContext

import avro_cases
import events
import json_cases
import protobuf_cases

registry = SchemaRegistryClient({"url": sys.argv[1]})
random.seed(int(os.environ.get("COMPARE_SEED", 1)))
count = int(os.environ.get("COMPARE_SCHEMAS", 25))
compared, differences = collections.Counter(), 0


def first_difference(ours, theirs):
    """The path to the first part that differs, with both values."""
    if ours == theirs:
        return None
    if isinstance(ours, list) and isinstance(theirs, list):
        ours, theirs = dict(enumerate(ours)), dict(enumerate(theirs))
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in ours | theirs:
            if wrong := first_difference(ours.get(key, ...), theirs.get(key, ...)):
                return f"[{key!r}]{wrong}"
    return f" is {ours!r}, expected {theirs!r}"


def difference(topic, encoded, expected, read, message):
    """What is wrong with a record, if anything. `read` is Confluent's deserializer, with a result that can be compared."""
    record = {"topic": topic, "bytes": base64.b64encode(encoded).decode(), "message": message}
    print(json.dumps(record | events.surroundings()), flush=True)
    answer = json.loads(input())
    if "error" in answer:
        return f"{answer['error']}: {expected!r}"
    if wrong := first_difference(events.value_of(base64.b64decode(answer["event"])), expected):
        return f"decoded{wrong}"
    context = SerializationContext(topic, MessageField.VALUE)
    ours, theirs = read(base64.b64decode(answer["bytes"]), context), read(encoded, context)
    return (wrong := first_difference(ours, theirs)) and f"encoded{wrong}"


for cases in [avro_cases, protobuf_cases, json_cases]:
    for topic, *record in cases.records(registry, count):
        compared[topic.rsplit("-", 1)[0]] += 1
        if wrong := difference(topic, *record):
            differences += 1
            print(f"{topic}: {wrong[:3000]}", file=sys.stderr)
print(f"records: {dict(compared)}; differences: {differences}", file=sys.stderr)
sys.exit(differences > 0 or len(compared) < 6)
