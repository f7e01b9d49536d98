"""Produces, and consumes in a group, through whatever happens to the members behind one address.

    balanced.py BOOTSTRAP TOPIC GROUP NAME PARTITIONS KEY_BYTES [PROPERTY=VALUE..]

Prints one JSON object a line: {"at": microseconds, ..} with one of `acked` ([[partition, offset, number]]), `sent`
(how many in all), `assigned` and `revoked` ([partition]), `read` ([[partition, offset, value]]), `committed`
([[partition, next offset]]), `failed` (why), `left`. A line on standard input ends producing, its end ends all.
"""

import json
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

BURST = 12
PAUSE = 0.1
COMMIT_EVERY = 0.3
# Errors that are expected while the group's coordinator changes.
REPORTED = [KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError.COORDINATOR_NOT_AVAILABLE]
printing = threading.Lock()


def report(**what):
    with printing:
        print(json.dumps({"at": time.time_ns() // 1000, **what}), flush=True)


def produce(settings, topic, name, partitions, key, enough):
    producer = Producer(
        {
            "enable.idempotence": True,
            "acks": "all",
            "linger.ms": 5,
            "delivery.timeout.ms": 300000,
            **settings,
        }
    )
    acked = []

    def delivered(number):
        def on_delivery(error, message):
            if error is not None:
                report(failed=f"{number} was not delivered: {error}")
            else:
                # None: another response confirmed that it is stored, but not where.
                offset = message.offset()
                acked.append([message.partition(), -1 if offset is None else offset, number])

        return on_delivery

    def poll(seconds):
        producer.poll(seconds)
        if acked:
            report(acked=acked)
            acked.clear()

    sent = 0
    while not enough.is_set():
        for _ in range(BURST):
            try:
                producer.produce(topic, f"{name}-{sent}", key, partition=sent % partitions, on_delivery=delivered(sent))
                sent += 1
            except BufferError:
                break
        poll(0)
        time.sleep(PAUSE)
    while len(producer):
        poll(0.1)
    poll(0)
    report(sent=sent)


def consume(settings, topic, group, end):
    settings = settings | {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    if settings.get("group.protocol") != "consumer":
        settings["partition.assignment.strategy"] = "range"
    consumer = Consumer(settings)
    pending = {}
    committed_at = time.monotonic()

    def commit():
        if not pending:
            return
        offsets = [TopicPartition(topic, partition, offset) for partition, offset in pending.items()]
        try:
            answer = consumer.commit(offsets=offsets, asynchronous=False)
        except KafkaException as error:
            print("not committed:", error, file=sys.stderr)
            return
        report(committed=[[one.partition, one.offset] for one in answer if one.error is None])
        for one in answer:
            if one.error is None:
                pending.pop(one.partition)
            else:
                print("not committed:", one.partition, one.error, file=sys.stderr)

    def on_assign(_, partitions):
        report(assigned=[one.partition for one in partitions])

    def on_revoke(_, partitions):
        commit()
        on_lost(_, partitions)

    def on_lost(_, partitions):
        for one in partitions:
            pending.pop(one.partition, None)
        report(revoked=[one.partition for one in partitions])

    consumer.subscribe([topic], on_assign=on_assign, on_revoke=on_revoke, on_lost=on_lost)
    while not end.is_set():
        read = []
        for message in consumer.consume(100, 0.1):
            if message.error():
                # The client only reports errors that it retries by itself.
                if message.error().retriable() or message.error().code() in REPORTED:
                    print("consuming:", message.error(), file=sys.stderr)
                else:
                    report(failed=f"consuming: {message.error()}")
                continue
            read.append([message.partition(), message.offset(), message.value().decode()])
            pending[message.partition()] = message.offset() + 1
        if read:
            report(read=read)
        if time.monotonic() - committed_at > COMMIT_EVERY:
            commit()
            committed_at = time.monotonic()
    commit()
    consumer.close()


def main():
    bootstrap, topic, group, name, partitions, key_bytes, *properties = sys.argv[1:]
    settings = {"bootstrap.servers": bootstrap} | dict(text.split("=", 1) for text in properties)
    enough, end = threading.Event(), threading.Event()
    threads = [
        threading.Thread(target=produce, args=(settings, topic, name, int(partitions), bytes(int(key_bytes)), enough)),
        threading.Thread(target=consume, args=(settings, topic, group, end)),
    ]
    for thread in threads:
        thread.start()
    sys.stdin.readline()
    enough.set()
    sys.stdin.read()
    end.set()
    for thread in threads:
        thread.join()
    report(left=True)


main()
