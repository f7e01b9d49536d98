"""The Kafka client of store.mjs: kafka_client.py produce|consume|commit|join BOOTSTRAP TOPIC [GROUP [OFFSETS]]

Records are JSON, with keys, values and the values of headers as hexadecimal digits or null.
"""

import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

import kafka

command, bootstrap, topic, *more = sys.argv[1:]
settings = {"bootstrap.servers": bootstrap, "message.max.bytes": 10_000_000}


def to_bytes(digits):
    return None if digits is None else bytes.fromhex(digits)


def to_hex(data):
    return None if data is None else data.hex()


def produce():
    producer = Producer({**settings, "enable.idempotence": True})
    errors = []
    for record in json.load(sys.stdin):
        record["key"], record["value"] = to_bytes(record["key"]), to_bytes(record["value"])
        record["headers"] = [(name, to_bytes(value)) for name, value in record["headers"]]
        producer.produce(topic, **record, on_delivery=lambda error, _: error and errors.append(error))
    assert producer.flush(60) == 0 and not errors, errors


def consume():
    consumer = Consumer({**settings, "group.id": "unused", "enable.partition.eof": True, "fetch.wait.max.ms": 10,
                         "enable.auto.commit": False})
    left = set(consumer.list_topics(topic, 60).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in left])
    records = []
    while left:
        message = consumer.poll(60)
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            left.discard(message.partition())
            continue
        headers = [[name, to_hex(value)] for name, value in message.headers() or []]
        records.append({"key": to_hex(message.key()), "value": to_hex(message.value()), "headers": headers,
                        "partition": message.partition()})
    print(json.dumps(sorted(records, key=lambda record: record["partition"])))


def commit():
    """Uses kafka-python, because confluent-kafka appends a zero byte to the metadata."""
    consumer = kafka.KafkaConsumer(bootstrap_servers=bootstrap, group_id=more[0], enable_auto_commit=False)
    if command == "join":
        consumer.subscribe([topic])
        while not consumer.assignment():
            consumer.poll(100)
    offsets = json.loads(more[1]) if command == "join" else json.load(sys.stdin)
    consumer.commit({kafka.TopicPartition(topic, partition): kafka.OffsetAndMetadata(offset, "".join(metadata), -1)
                     for partition, offset, *metadata in offsets})
    while command == "join":
        consumer.poll(1000)


{"produce": produce, "consume": consume, "commit": commit, "join": commit}[command]()
