"""Keeps the latest state of each order in a table. Loads each batch of events with one statement."""

import json
import sys

from psycopg import DataError, Error, IntegrityError, connect

COLUMNS = "id VARCHAR(64), status VARCHAR(16), total NUMERIC(12, 2), deleted BOOLEAN, version BIGINT"
EVENTS = f"jsonb_to_recordset(%s::jsonb) AS e({COLUMNS})"

# A batch may have several events of an order, and an event may be delivered again. The highest offset wins.
MERGE = f"""
    MERGE INTO orders USING (
        SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY id ORDER BY version DESC) AS age FROM {EVENTS}) AS e
        WHERE age = 1
    ) AS event ON orders.id = event.id
    WHEN MATCHED AND orders.version < event.version
        THEN UPDATE SET status = event.status, total = event.total, deleted = event.deleted, version = event.version
    WHEN NOT MATCHED THEN INSERT VALUES (event.id, event.status, event.total, event.deleted, event.version)"""


def row(event):
    order = event["data"]["value"]
    # A tombstone leaves a row with its offset, so that no older event brings the order back.
    state = {} if order is None else {"status": order["status"], "total": order["total"]}
    return {"id": event["subject"], **state, "deleted": order is None, "version": event["kafkaoffset"]}


def land(events):
    try:
        rows = json.dumps([row(event) for event in events])
        with connect() as database:
            database.cursor().execute(MERGE, [rows])
        return {"status": 200}
    except (KeyError, TypeError, DataError, IntegrityError) as error:
        # An order is invalid, or breaks a constraint. The connector halves the batch until it has found that order.
        return {"status": 422, "error": repr(error)}
    except Error as error:
        # The database is down, or lacks the table. The connector waits, and tries again.
        return {"status": 503, "error": repr(error)}


for line in sys.stdin:
    events = json.loads(line, parse_float=str)
    print(json.dumps({"id": events[0]["id"], **land(events)}), flush=True)
