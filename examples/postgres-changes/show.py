"""Stands for a service that consumes the changes."""

import json
import sys

for line in sys.stdin:
    event = json.loads(line)
    change = event["data"]["value"]
    print(change["op"], json.dumps(change["after"] or change["before"]), file=sys.stderr)
    print(json.dumps({"id": event["id"], "status": 200}), flush=True)
