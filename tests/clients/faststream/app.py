"""Each kind of FastStream's stream subscribers, with its defaults. Ends when all have got their messages in order.

    app.py URL
"""

import asyncio
import collections
import sys

from faststream.redis import RedisBroker, StreamSub

broker = RedisBroker(sys.argv[1])
received = collections.defaultdict(list)
STREAMS = ["orders:plain", "orders:batch", "orders:group", "orders:group-batch"]


@broker.subscriber(stream="orders:plain")
async def plain(number: int):
    received["orders:plain"].append(number)


@broker.subscriber(stream=StreamSub("orders:batch", batch=True))
async def batch(numbers: list[int]):
    received["orders:batch"].extend(numbers)


@broker.subscriber(stream=StreamSub("orders:group", group="g", consumer="c"))
async def group(number: int):
    received["orders:group"].append(number)


@broker.subscriber(stream=StreamSub("orders:group-batch", group="g", consumer="c", batch=True))
async def group_batch(numbers: list[int]):
    received["orders:group-batch"].extend(numbers)


async def main():
    await broker.start()
    for stream in STREAMS:
        # Until its first message, a subscriber reads from `$`, and misses what arrives between two reads.
        while not received[stream]:
            await broker.publish(0, stream=stream)
            await asyncio.sleep(0.05)
        for number in range(1, 21):
            await broker.publish(number, stream=stream)
        while 20 not in received[stream]:
            await asyncio.sleep(0.05)
        assert [number for number in received[stream] if number] == list(range(1, 21)), received
    await broker.stop()


asyncio.run(asyncio.wait_for(main(), 80))
