"""An application of taskiq. Run as a program, it sends three tasks."""

import asyncio
import os

from taskiq_redis import RedisStreamBroker

broker = RedisStreamBroker(os.environ["REDIS_URL"])


@broker.task(task_name="work")
async def work(number: int) -> None:
    print("done", number, flush=True)


async def send() -> None:
    await broker.startup()
    for number in range(3):
        await work.kiq(number)
    await broker.shutdown()


if __name__ == "__main__":
    asyncio.run(send())
