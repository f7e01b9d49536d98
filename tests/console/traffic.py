"""The producers and consumer groups of a small shop, for picture.mjs: python3 traffic.py BOOTSTRAP SECONDS"""

import json
import math
import random
import sys
import time

from confluent_kafka import Consumer, Producer

settings = {"bootstrap.servers": sys.argv[1]}
TICK = 0.05
# Records each second.
RATES = {"clicks": 1500, "carts": 300, "orders": 200, "payments": 200, "shipments": 60}
# The topic of each group, and how many records it can handle each second. billing is too slow, and falls behind.
GROUPS = {
    "billing": ("payments", 120),
    "search-index": ("orders", 1000),
    "tracking": ("shipments", 500),
    "analytics": ("clicks", 5000),
}

producer = Producer({**settings, "partitioner": "murmur2_random"})
consumers = []
for group, (topic, rate) in GROUPS.items():
    consumer = Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 1000})
    consumer.subscribe([topic])
    consumers.append((consumer, rate))

start = time.monotonic()
for tick in range(int(float(sys.argv[2]) / TICK)):
    demand = 1 + 0.25 * math.sin(tick * TICK / 7)
    for topic, rate in RATES.items():
        for _ in range(round(rate * TICK * demand)):
            customer = f"c-{random.randrange(5000)}"
            items = [{"sku": random.randrange(10**6), "cents": random.randrange(20000)} for _ in range(8)]
            producer.produce(topic, key=customer, value=json.dumps({"customer": customer, "items": items}))
    producer.poll(0)
    for consumer, rate in consumers:
        consumer.consume(round(rate * TICK), timeout=0)
    time.sleep(max(0, start + (tick + 1) * TICK - time.monotonic()))
