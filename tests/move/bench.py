"""Copies one topic from Kafka to a new node with the mover, then with MirrorMaker. tests/bench/move runs it."""

import os
import re
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from case import move_command
from servers import TOOL_JARS, Kafka, Process, Store, properties_file

TOPIC = "bench"
PARTITIONS = 12
RECORD_BYTES = 1000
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


def run_mover(stack, step, kafka, store):
    """Returns the seconds that a step takes, and its peak memory in MB."""
    start = time.monotonic()
    mover = Process(stack, move_command(stack, step, kafka, store))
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


def main(gigabytes="5"):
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
    main(*sys.argv[1:])
