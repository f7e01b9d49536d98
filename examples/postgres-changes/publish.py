"""Publishes the outbox in order. A change is deleted only after the topic has it. Run one of these at a time."""

import json
import pathlib
import time
from urllib.request import Request, urlopen

import psycopg


def post(url, body, headers={}):
    urlopen(Request(url, body.encode(), {"Content-Type": "application/json"} | headers), timeout=60).close()


schema = pathlib.Path("change.avsc").read_text()
post("http://127.0.0.1:8081/subjects/changes-value/versions", json.dumps({"schema": schema}))
database = psycopg.connect(autocommit=True)
while True:
    changes = database.execute("SELECT number, id, record::text FROM outbox ORDER BY number LIMIT 100").fetchall()
    try:
        for number, id, record in changes:
            post("http://127.0.0.1:9280/topics/changes", record, {"Idempotency-Key": str(id)})
            database.execute("DELETE FROM outbox WHERE number = %s", [number])
    except OSError as error:
        print("not published, trying again:", error, flush=True)
        changes = []
    time.sleep(0 if changes else 1)
