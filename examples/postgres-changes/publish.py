"""Publishes the outbox in order. A change is deleted only after the topic has it. Run one of these at a time."""

import json
import pathlib
import sys
import time
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import psycopg

ADVICE = """Change {number} and all later ones stay in the outbox. If the table has a new column, add it to change.avsc
as a field with a default. Then restart the connector, which caches the schema, and this program."""


class Refused(Exception):
    """The server will not accept this request, however often it is repeated."""


def post(url, body, headers={}):
    try:
        urlopen(Request(url, body.encode(), {"Content-Type": "application/json"} | headers), timeout=60).close()
    except HTTPError as error:
        explanation = f"{error.code} {error.read().decode(errors='replace').strip()}"
        raise (Refused if error.code in (400, 409, 413, 422) else OSError)(explanation) from None


schema = pathlib.Path("change.avsc").read_text()
try:
    post("http://127.0.0.1:8081/subjects/changes-value/versions", json.dumps({"schema": schema}))
except Refused as error:
    sys.exit(f"The registry refuses change.avsc: {error}\nA new field needs a default.")
database = psycopg.connect(autocommit=True)
while True:
    changes = database.execute("SELECT number, id, record::text FROM outbox ORDER BY number LIMIT 100").fetchall()
    try:
        for number, id, record in changes:
            post("http://127.0.0.1:9280/topics/changes", record, {"Idempotency-Key": str(id)})
            database.execute("DELETE FROM outbox WHERE number = %s", [number])
    except Refused as error:
        sys.exit(f"The connector refuses change {number}: {error}\n{ADVICE.format(number=number)}")
    except OSError as error:
        print("not published, trying again:", error, flush=True)
        changes = []
    time.sleep(0 if changes else 1)
