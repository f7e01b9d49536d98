"""reader.py CLIENT ADDRESS TOPIC..: see test_clients.py."""

import asyncio
import sys

CLIENT, ADDRESS, *TOPICS = sys.argv[1:]
SETTINGS = {"bootstrap_servers": ADDRESS, "auto_offset_reset": "earliest", "isolation_level": "read_committed"}


def print_batches(batches):
    for batch in batches.values():
        for record in batch:
            print("record", record.topic, record.offset, record.timestamp, record.key.decode(), record.value.decode())


def librdkafka():
    from confluent_kafka import Consumer, TopicPartition

    consumer = Consumer({name.replace("_", "."): value for name, value in SETTINGS.items()} | {"group.id": CLIENT})
    consumer.assign([TopicPartition(topic, 0) for topic in TOPICS])
    while True:
        while (record := consumer.poll(0.5)) is not None:
            assert not record.error(), record.error()
            _, timestamp = record.timestamp()
            print("record", record.topic(), record.offset(), timestamp, record.key().decode(), record.value().decode())
        for position in consumer.position(consumer.assignment()):
            print("position", position.topic, position.offset)


def kafka_python():
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(**SETTINGS)
    consumer.assign([TopicPartition(topic, 0) for topic in TOPICS])
    while True:
        print_batches(consumer.poll(timeout_ms=500))
        for partition in consumer.assignment():
            print("position", partition.topic, consumer.position(partition))


async def aiokafka():
    from aiokafka import AIOKafkaConsumer, TopicPartition

    async with AIOKafkaConsumer(**SETTINGS) as consumer:
        consumer.assign([TopicPartition(topic, 0) for topic in TOPICS])
        while True:
            print_batches(await consumer.getmany(timeout_ms=500))
            for partition in consumer.assignment():
                print("position", partition.topic, await consumer.position(partition))


sys.stdout.reconfigure(line_buffering=True, write_through=False)
{"librdkafka": librdkafka, "kafka-python": kafka_python, "aiokafka": lambda: asyncio.run(aiokafka())}[CLIENT]()
