"""Keeps the latest state of each order in a table."""

import decimal
import json
import sys

import psycopg

database = psycopg.connect()

MERGE = """
    MERGE INTO orders USING (SELECT %s AS id, %s AS status, CAST(%s AS NUMERIC(12, 2)) AS total) AS event
    ON orders.id = event.id
    WHEN MATCHED THEN UPDATE SET status = event.status, total = event.total
    WHEN NOT MATCHED THEN INSERT (id, status, total) VALUES (event.id, event.status, event.total)"""

for line in sys.stdin:
    event = json.loads(line, parse_float=decimal.Decimal)
    try:
        order = event["data"]["value"]
        row = (event["subject"], order["status"], order["total"])
    except (KeyError, TypeError) as error:
        print(json.dumps({"id": event["id"], "status": 422, "error": repr(error)}), flush=True)
        continue
    # An error of the database ends this program. The connector starts it again, and repeats the event.
    database.cursor().execute(MERGE, row)
    database.commit()
    print(json.dumps({"id": event["id"], "status": 200}), flush=True)
