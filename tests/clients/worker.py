"""A share consumer of librdkafka. Worker.java does the same.

    worker.py BOOTSTRAP TOPIC [PROPERTY=VALUE..]   works in the group `workers`, until it is killed
    worker.py BOOTSTRAP TOPIC RECORDS              produces records instead

Of each 1,000 offsets, it rejects number 1, always releases number 2, and releases number 3 once. It accepts the others.
It prints `sent` with their partitions and offsets before it commits, and `confirmed` with those that had no error.
"""

import sys
import time

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer


def outcome(record):
    number = record.offset() % 1000
    if number == 2 or number == 3 and record.delivery_count() == 1:
        return AcknowledgeType.RELEASE
    return AcknowledgeType.REJECT if number == 1 else AcknowledgeType.ACCEPT


def report(word, records):
    print(word, " ".join(f"{record.partition()}:{record.offset()}" for record in records), ".", flush=True)


def work(settings, topic):
    consumer = ShareConsumer(settings | {"group.id": "workers", "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([topic])
    while True:
        records = [record for record in consumer.poll(1) if not record.error()]
        if not records:
            continue
        time.sleep(len(records) / 2500)  # The work, so that kills meet held records.
        accepted = [record for record in records if outcome(record) == AcknowledgeType.ACCEPT]
        report("sent", accepted)
        for record in records:
            consumer.acknowledge(record, outcome(record))
        done = {where.partition for where, error in consumer.commit_sync(10).items() if not error}
        report("confirmed", [record for record in accepted if record.partition() in done])


def produce(settings, topic, count):
    producer = Producer(settings | {"enable.idempotence": True, "batch.num.messages": 200, "queue.buffering.max.messages": 0})
    for number in range(count):
        producer.produce(topic, f"job {number}", str(number))
    sys.exit(producer.flush(120))


bootstrap, topic, *more = sys.argv[1:]
settings = {"bootstrap.servers": bootstrap, "log_level": 0}
if more and more[0].isdigit():
    produce(settings, topic, int(more[0]))
work(settings | dict(text.split("=", 1) for text in more), topic)
