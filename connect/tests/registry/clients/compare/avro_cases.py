"""Avro schemas and values. The expected JSON is made from what Confluent's deserializer reads."""

import base64
import datetime as dt
import decimal
import itertools
import json
import math
import os
import pathlib
import random
import uuid

import avro
import fastavro
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import values

NAMED = ("record", "error", "enum", "fixed")
PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
TIMES = {"date": "int", "time-millis": "int", "time-micros": "long"} | {
    f"{local}timestamp-{unit}": "long" for local in ("", "local-") for unit in ("millis", "micros")
}
ATTRIBUTES = [{}, {"doc": None}, {"aliases": ["not a name"]}, {"confluent:tags": ["PII"], "logicalType": "unknown"}]
numbers = itertools.count()


def schema_of(depth, known):
    """A random schema. `known` holds the names that it may refer to."""
    name = f"{random.choice(['a', 'a.b', 'my-db.2024', 'größe'])}.T{next(numbers)}"
    kind = random.choice(["primitive", "logical", "enum", "fixed", "known"] + ["record", "array", "map", "union"] * (depth < 4))
    if kind == "record" or depth == 0:
        fields = [{"name": name, "type": schema_of(depth + 1, known)} | random.choice(ATTRIBUTES) for name in values.names(0, 6)]
        known.append(name)
        return {"type": "record", "name": name, "fields": fields + [{"name": "next", "type": ["null", name]}]}
    if kind == "union":
        branches = []
        for _ in range(random.randint(1, 4)):
            defined = list(known)
            branch = schema_of(depth + 1, defined)
            if not isinstance(branch, list) and name_of(branch) not in map(name_of, branches):
                branches.append(branch)
                known[:] = defined
        return branches or ["null"]
    logical = random.choice(list(TIMES))
    digits = {"logicalType": "decimal", "precision": 30, "scale": random.randint(0, 12)}
    return {
        "primitive": lambda: random.choice(PRIMITIVES),
        "known": lambda: random.choice(known or PRIMITIVES),
        "enum": lambda: {"type": "enum", "name": name, "symbols": ["A", "B", "C"]},
        "fixed": lambda: {"type": "fixed", "name": name, "size": 16} | random.choice([{}, digits]),
        "array": lambda: {"type": "array", "items": schema_of(depth + 1, known)},
        "map": lambda: {"type": "map", "values": schema_of(depth + 1, known)},
        "logical": lambda: random.choice(
            [{"type": TIMES[logical], "logicalType": logical}] * 3
            + [{"type": "bytes"} | digits, {"type": "string", "logicalType": "uuid"}]
        ),
    }[kind]()


def name_of(schema):
    return schema if isinstance(schema, str) else schema["name"] if schema["type"] in NAMED else schema["type"]


def value_of(schema, named, depth=0):
    """A random value. That of a union is a pair of the branch's name and its value."""
    if isinstance(schema, list):
        branch = "null" if depth > 6 and "null" in schema else random.choice(schema)
        return name_of(branch), value_of(branch, named, depth + 1)
    schema = named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
    logical = schema.get("logicalType", "")
    if logical in TIMES:
        moment = dt.datetime.min + dt.timedelta(microseconds=random.randrange(9998 * 365 * 86400 * 10**6))
        moment = moment.replace(microsecond=moment.microsecond // 1000 * 1000) if "millis" in logical else moment
        kinds = {"date": moment.date(), "time": moment.time(), "local": moment, "timestamp": moment.replace(tzinfo=dt.UTC)}
        return kinds[logical.split("-")[0]]
    if logical == "decimal":
        most = 10 ** random.randint(1, schema["precision"]) - 1
        return decimal.Decimal(f"{random.randint(-most, most)}e-{schema.get('scale', 0)}")
    if logical == "uuid":
        return uuid.UUID(int=random.getrandbits(128))
    return {
        "null": lambda: None,
        "boolean": lambda: random.random() < 0.5,
        "int": lambda: values.integer(32),
        "long": lambda: values.integer(64),
        "float": lambda: values.floating("f"),
        "double": lambda: values.floating("d"),
        "bytes": values.data,
        "string": values.text,
        "fixed": lambda: random.randbytes(schema["size"]),
        "enum": lambda: random.choice(schema["symbols"]),
        "array": lambda: [value_of(schema["items"], named, depth + 1) for _ in values.few(depth)],
        "map": lambda: {values.text(): value_of(schema["values"], named, depth + 1) for _ in values.few(depth)},
        "record": lambda: {field["name"]: value_of(field["type"], named, depth + 1) for field in schema["fields"]},
    }[schema["type"]]()


def typed(schema, named, written, read):
    """The JSON of docs/connect/types.md for `read`. Python's values do not name a union's branch, but `written` does."""
    if isinstance(schema, list):
        name, written = written
        value = typed(next(branch for branch in schema if name_of(branch) == name), named, written, read)
        return {name: value} if name != "null" and sum(name_of(branch) != "null" for branch in schema) > 1 else value
    schema = named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
    match read:
        case dict() if schema["type"] == "record":
            return {f["name"]: typed(f["type"], named, written[f["name"]], read[f["name"]]) for f in schema["fields"]}
        case dict():
            return {key: typed(schema["values"], named, written[key], value) for key, value in read.items()}
        case list():
            return [typed(schema["items"], named, *pair) for pair in zip(written, read, strict=True)]
        case bytes():
            return base64.b64encode(read).decode()
        case decimal.Decimal():
            return f"{read:f}"
        case dt.datetime() | dt.time():
            digits = "microseconds" if read.microsecond % 1000 else "milliseconds" if read.microsecond else "seconds"
            return read.isoformat(timespec=digits).replace("+00:00", "Z")
        case dt.date() | uuid.UUID():
            return str(read)
        case float() if not math.isfinite(read):
            return json.dumps(read)
        case float() if schema["type"] == "float":
            return values.Float32(read)
    return read


def records(registry, count):
    schemas = [("avro-generated", schema_of(0, [])) for _ in range(count)]
    for directory in [avro.__path__[0], os.environ.get("COMPARE_DIRECTORY")]:
        files = sorted(pathlib.Path(directory).rglob("*.avsc")) if directory else []
        schemas += [("avro-published", json.loads(file.read_text())) for file in files]
    read = AvroDeserializer(registry)
    for number, (kind, schema) in enumerate(schemas):
        topic, named = f"{kind}-{number}", {}
        parsed = fastavro.parse_schema(schema, named)
        write, context = AvroSerializer(registry, json.dumps(schema)), SerializationContext(topic, MessageField.VALUE)
        for _ in range(8):
            value = value_of(parsed, named)
            encoded = write(value, context)
            if len(encoded) == 5:
                continue  # Confluent's deserializer refuses a frame without a payload.
            yield topic, encoded, typed(parsed, named, value, read(encoded, context)), comparable(read), None


def comparable(read):
    return lambda *record: json.dumps(read(*record), sort_keys=True, default=repr)
