"""An aiokafka consumer that pauses.

    paused.py BOOTSTRAP TOPIC COUNT..

For each COUNT, it reads that many records, prints their values in one line, and pauses until it gets a line of input.
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, TopicPartition


async def main(bootstrap, topic, *counts):
    partition = TopicPartition(topic, 0)
    async with AIOKafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="latest") as consumer:
        consumer.assign([partition])
        consumer.seek(partition, 0)
        for count in counts:
            records = [await asyncio.wait_for(consumer.getone(), 90) for _ in range(int(count))]
            consumer.pause(partition)
            print(*(record.value.decode() for record in records), flush=True)
            await asyncio.to_thread(sys.stdin.readline)
            consumer.resume(partition)


asyncio.run(main(*sys.argv[1:]))
