"""A network link with latency, made of TCP proxies."""

import queue
import socket
import threading
import time
from contextlib import suppress


def in_background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def shut_down(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class Link:
    """Delays all bytes, and counts serial round trips: requests that are in flight together count as one."""

    def __init__(self, stack, round_trip_seconds):
        self.stack = stack
        self.delay = round_trip_seconds / 2
        self.round_trips = 0

    def to(self, address):
        """Returns an address that leads to `address` over this link."""
        listener = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.stack.callback(shut_down, listener)
        in_background(self.accept, listener, tuple(address.split(":")))
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def accept(self, listener, address):
        with suppress(OSError):
            while True:
                in_background(self.serve, listener.accept()[0], address)

    def serve(self, client, address):
        # The number of the round trip that the server's latest request belongs to.
        number = 0

        def requested(completed_before):
            nonlocal number
            number = completed_before + 1

        def responded(completed):
            self.round_trips = max(self.round_trips, completed)

        with suppress(OSError), client, socket.create_connection(address) as server:
            in_background(self.forward, client, server, lambda: self.round_trips, requested)
            self.forward(server, client, lambda: number, responded)

    def forward(self, source, target, on_departure, on_arrival):
        """Copies one direction. For each chunk, `on_arrival` gets what `on_departure` has returned."""
        chunks = queue.SimpleQueue()

        def receive():
            with suppress(OSError):
                while data := source.recv(1 << 20):
                    chunks.put((time.monotonic() + self.delay, on_departure(), data))
            chunks.put(None)

        in_background(receive)
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, stamp, data in iter(chunks.get, None):
                time.sleep(max(0, due - time.monotonic()))
                on_arrival(stamp)
                target.sendall(data)
        shut_down(target)
