"""Consumers of librdkafka with default settings, which report what happens to them.

    watcher.py BOOTSTRAP

Reads lines: "start NAME GROUP PROTOCOL TOPIC" and "stop NAME". A TOPIC that begins with ^ is a pattern.
Prints lines: "NAME assigned|revoked|lost PARTITION..", "NAME read PARTITION OFFSET TOPIC" and "NAME error TEXT".
"""

import sys
import threading

from confluent_kafka import Consumer


def report(*words):
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def consume(name, group, protocol, topic, stop):
    settings = {"bootstrap.servers": sys.argv[1], "group.id": group, "group.protocol": protocol}
    consumer = Consumer({**settings, "auto.offset.reset": "earliest", "log_level": 0})

    def callback(event):
        return lambda _, partitions: report(name, event, *[one.partition for one in partitions])

    consumer.subscribe([topic], on_assign=callback("assigned"), on_revoke=callback("revoked"), on_lost=callback("lost"))
    while not stop.is_set():
        message = consumer.poll(0.1)
        if message is not None and message.error():
            report(name, "error", message.error())
        elif message is not None:
            report(name, "read", message.partition(), message.offset(), message.topic())
    consumer.close()


stops = {}
for command, name, *rest in map(str.split, sys.stdin):
    if command == "start":
        stops[name] = threading.Event()
        threading.Thread(target=consume, args=(name, *rest, stops[name]), daemon=True).start()
    else:
        stops[name].set()
