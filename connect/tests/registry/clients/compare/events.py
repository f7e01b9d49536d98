"""What surrounds a record's value, and the check of its event by the CloudEvents SDK."""

import base64
import random
import re

from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent

import values

FORBIDDEN = re.compile("[\0-\x1f\x7f-\x9f\ufdd0-\ufdef\ufffe\uffff]")
URI = re.compile(r"([\w.~/:?=-]|%[0-9A-F]{2})+", re.ASCII)


def surroundings():
    """Random values for the attributes of an event."""
    key = random.choice([None, b"", b" ", "\uffff".encode(), values.text().encode(), values.data()])
    return {
        "key": None if key is None else base64.b64encode(key).decode(),
        "timestamp": random.choice([None, values.integer(64), values.integer(49)]),
        "cluster": values.text(),
        "group": values.text(),
    }


def value_of(body):
    """The record's value in an event. Raises an error if the event is invalid."""
    event = JSONFormat().read(CloudEvent, body)
    # The specification has these rules, too, but this SDK does not check them.
    for text in map(str, event.get_attributes().values()):
        assert text.strip() and not FORBIDDEN.search(text), body
    assert URI.fullmatch(event.get_source()) and URI.fullmatch(event.get_dataschema()), body
    return event.get_data()["value"]
