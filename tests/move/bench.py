"""Measures migrations from Kafka to a new node. tests/bench/move runs it."""

import os
import re
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from case import move_command
from clients import numbered
from link import Link
from servers import TOOL_JARS, Kafka, Process, Store, properties_file

TOPIC = "bench"
PARTITIONS = 12
RECORD_BYTES = 1000
ROUND_TRIP_SECONDS = 0.02
JAVA = ["java", "-Xms256M", "-Xmx1G"]


def fill(kafka, records):
    """Adds random records, so that no compression saves the store any work."""
    values = [os.urandom(RECORD_BYTES) for _ in range(10_007)]
    producer = kafka.producer()
    for number in range(records):
        producer.produce(TOPIC, values[number % len(values)], partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()
    os.sync()


def peak_memory(process):
    """In MB. It is 0 if the process has just ended."""
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.child.pid}/status").read_text())
    return int(found[1]) * 1024 / 1e6 if found else 0


def run_mover(stack, step, kafka, store, **keys):
    """Returns the seconds that a step takes, and its peak memory in MB."""
    start = time.monotonic()
    mover = Process(stack, move_command(stack, step, kafka, store, **keys))
    memory = 0
    # The peak that wait4 reports would include this script's own memory.
    while mover.child.poll() is None:
        memory = max(memory, peak_memory(mover))
        time.sleep(0.05)
    mover.ended()
    return time.monotonic() - start, memory


def run_mirror_maker(stack, kafka, store):
    """The same for MirrorMaker with large batches and a task for each core. Its time begins with its first record."""
    settings = {
        "clusters": "old,new",
        "old->new.enabled": "true",
        "emit.heartbeats.enabled": "false",
        "emit.checkpoints.enabled": "false",
        "sync.topic.acls.enabled": "false",
        "plugin.discovery": "service_load",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "tasks.max": os.cpu_count(),
        "old.consumer.isolation.level": "read_committed",
        "new.producer.batch.size": 262_144,
    }
    for topic in ["", "offset-syncs.topic.", "config.storage.", "offset.storage.", "status.storage."]:
        settings[f"{topic}replication.factor"] = 1
    for alias, endpoint in {"old": kafka, "new": store}.items():
        settings |= {f"{alias}.{name}": value for name, value in endpoint.java_settings().items()}
    store.create(TOPIC, partitions=PARTITIONS)
    program = [*JAVA, "-cp", TOOL_JARS, "org.apache.kafka.connect.mirror.MirrorMaker"]
    mirror = Process(stack, [*program, properties_file(stack, settings)])
    mirror.until("MirrorMaker begins", lambda: any(store.ends(TOPIC, PARTITIONS)))
    start = time.monotonic()
    records = sum(kafka.ends(TOPIC, PARTITIONS))
    for percent in range(1, 101):
        mirror.until("MirrorMaker copies", lambda: sum(store.ends(TOPIC, PARTITIONS)) >= records * percent // 100)
    return time.monotonic() - start, peak_memory(mirror)


def report(name, seconds, memory):
    print(f"{name}: {seconds:.1f} s, at most {memory:.0f} MB of memory", flush=True)


def distant_copy(stack, kafka, codec, partitions, megabytes):
    """Compares `copy` with kcat, which has librdkafka's defaults and only discards the records."""
    topic = f"{codec}-{partitions}"
    kafka.create(topic, partitions=partitions)
    # These records compress to about a quarter.
    values = [os.urandom(RECORD_BYTES // 8).hex() * 4 for _ in range(10_000)]
    producer = kafka.producer({"compression.type": codec})
    for _ in range(megabytes // 10):
        records = ({"value": value, "partition": number % partitions} for number, value in enumerate(values))
        kafka.produce(topic, records, producer)
    os.sync()
    start = time.monotonic()
    consume = ["kcat", "-C", "-b", kafka.distant.settings["bootstrap.servers"], "-t", topic, "-f", "", "-q"]
    Process(stack, [*consume, "-c", str(megabytes * 1000)]).ended()
    name = f"{megabytes} MB, codec {codec}, partitions {partitions}: kcat {time.monotonic() - start:.1f} s, copy"
    report(name, *run_mover(stack, "copy", kafka.distant, Store(stack, tls=False), topics=[topic]))
    kafka.delete(topic)


def distant_finish(stack, kafka, link, count):
    """Both Kafka and the store are distant. Each topic has a group, and ten new records."""
    topics = [f"topic-{number}" for number in range(count)]
    store = Store(stack, tls=False)
    keys = {"to": link.to(store.http[0])}
    kafka.create_many(topics)
    kafka.commit_many({f"reader-of-{topic}": topic for topic in topics}, 5)
    for step in ["plan", "copy", "finish"]:
        kafka.produce_to_each(topics, numbered(10, RECORD_BYTES))
        os.sync()
        report(f"{count} topics and groups: {step}", *run_mover(stack, step, kafka.distant, store, **keys))


def distant():
    with ExitStack() as outer:
        link = Link(outer, ROUND_TRIP_SECONDS)
        kafka = Kafka(outer, JAVA, link=link)
        for codec, partitions in [("none", 1), ("none", PARTITIONS), ("lz4", 1), ("gzip", 1)]:
            with ExitStack() as stack:
                distant_copy(stack, kafka, codec, partitions, megabytes=500)
        distant_finish(outer, kafka, link, 1000)


def local(gigabytes="5"):
    with ExitStack() as outer:
        kafka = Kafka(outer, JAVA)
        kafka.create(TOPIC, partitions=PARTITIONS)
        fill(kafka, int(float(gigabytes) * 1e9 / RECORD_BYTES))
        with ExitStack() as stack:
            store = Store(stack, tls=False)
            report("copy", *run_mover(stack, "copy", kafka, store))
            fill(kafka, 10_000)
            kafka.commit("billing", TOPIC, 1)
            for step in ["finish", "verify"]:
                report(step, *run_mover(stack, step, kafka, store))
        os.sync()
        report("MirrorMaker", *run_mirror_maker(outer, kafka, Store(outer, tls=False)))


if __name__ == "__main__":
    if sys.argv[1:] == ["distant"]:
        distant()
    else:
        local(*sys.argv[1:])
