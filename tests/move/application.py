"""Writes about ten records a second, and reads them in a group: application.py PROPERTIES TOPIC GROUP

It prints each record that it has sent or read. Any input stops it, with at least one record unread.
"""

import select
import sys
import uuid
from pathlib import Path

from clients import Endpoint, until


def report(verb, record):
    print(verb, record.partition(), record.offset(), record.value().decode(), flush=True)


def delivered(error, record):
    assert not error, error
    report("sent", record)


def main(file, topic, group):
    endpoint = Endpoint(dict(line.split("=", 1) for line in Path(file).read_text().splitlines()))
    producer = endpoint.producer({"enable.idempotence": True})
    with endpoint.consumer(group, {"group.protocol": "consumer"}) as consumer:
        consumer.subscribe([topic])
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            if records := consumer.consume(100, 0.01):
                for record in records:
                    assert not record.error(), record.error()
                    report("read", record)
                until("the commit succeeds", lambda: consumer.commit(asynchronous=False))
            value = str(uuid.uuid4())
            producer.produce(topic, value, value, on_delivery=delivered)
            producer.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
