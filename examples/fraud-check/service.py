"""A web service that checks each payment once."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

verdicts = {}  # By event id. A real service keeps them in its database.


class Checks(BaseHTTPRequestHandler):
    def do_POST(self):
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        payment = event["data"]["value"]
        if not isinstance(payment, dict) or not isinstance(payment.get("amount"), (int, float)):
            return self.answer(422, error="the payment has no amount")
        if event["id"] not in verdicts:
            verdicts[event["id"]] = "review" if payment["amount"] > 1000 else "pass"
            print(f"{event['subject']} {payment['amount']} {verdicts[event['id']]}", flush=True)
        self.answer(202, run=verdicts[event["id"]])

    def answer(self, status, **body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


ThreadingHTTPServer.request_queue_size = 64  # As many as source.concurrency.
ThreadingHTTPServer(("127.0.0.1", 8080), Checks).serve_forever()
