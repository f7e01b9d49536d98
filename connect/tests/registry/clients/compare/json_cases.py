"""JSON schemas and values. The expected JSON is what Confluent's deserializer reads."""

import json
import random

import jsonschema_specifications
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import values

DRAFTS = [f"http://json-schema.org/draft-0{number}/schema#" for number in (4, 6, 7)]
DRAFTS += [f"https://json-schema.org/draft/{date}/schema" for date in ("2019-09", "2020-12")]
MONEY = {"definitions": {"cents": {"type": "integer"}}, "type": "object", "required": ["cents"]}
# Custom keywords, a default of the wrong type, a pattern that ECMAScript lacks, and a missing reference.
ODD = [{"connect.index": 0, "javaType": "a.B"}, {"type": "integer", "default": "x"}, {"pattern": "(?a)x\\Z"}, {"$ref": "gone.json"}]


def sample(reference, depth=0):
    """A random schema, and a value that fits it. `reference` is the name of MONEY."""
    inner = lambda: sample(reference, depth + 1)
    kind = random.choice(["integer", "number", "string", "reference"] + ["object", "array", "anyOf"] * (depth < 4))
    if kind == "object" or depth == 0:
        members = {name: inner() for name in values.names(1, 6)}
        schema = {"type": "object", "properties": {name: one[0] for name, one in members.items()}, "required": list(members)}
        return schema, {name: one[1] for name, one in members.items()}
    if kind in ("array", "anyOf"):
        items = [inner() for _ in range(3)]
        any_of = {"anyOf": [schema for schema, _ in items]}
        return (any_of, items[-1][1]) if kind == "anyOf" else ({"type": "array", "items": any_of}, [v for _, v in items])
    return random.choice({
        "integer": [({"type": "integer"}, values.integer(bits)) for bits in (32, 64, 100)],
        "number": [({"type": "number"}, random.uniform(-1, 1) * 10 ** random.randint(-300, 300)), ({"multipleOf": 0.25}, 2.75)],
        "string": [({"type": "string", "maxLength": 8}, values.text()), ({"format": "date", "pattern": "^\\w+$"}, "soon")],
        "reference": [({"$ref": reference}, {"cents": 1}), ({"$ref": f"{reference}#/definitions/cents"}, 5)],
    }[kind])


def records(registry, count):
    registry.register_schema("money", Schema(json.dumps(MONEY), "JSON"))
    cases = []
    for _ in range(count):
        name = random.choice(["money.json", "./money.json", "../shared/money.json", "https://example.com/money.json", "urn:a:b", "Money «v1»"])
        schema, value = sample(name)
        schema["definitions"] = {"odd": random.choice(ODD)}
        schema["properties"]["absent"] = {"$ref": "#/definitions/odd"}
        cases.append(("json-generated", schema | {"$schema": random.choice(DRAFTS)}, [SchemaReference(name, "money", 1)], [value]))
    # The schemas of the standard itself describe schemas.
    schemas = [{name: value for name, value in case[1].items() if name != "$schema"} for case in cases]
    cases += [("json-published", jsonschema_specifications.REGISTRY.contents(draft.rstrip("#")), [], schemas) for draft in DRAFTS]
    for number, (kind, schema, references, samples) in enumerate(cases):
        topic = f"{kind}-{number}"
        write, read = JSONSerializer(Schema(json.dumps(schema), "JSON", references), registry), JSONDeserializer(None, None, registry)
        for value in samples:
            encoded = write(value, context := SerializationContext(topic, MessageField.VALUE))
            yield topic, encoded, read(encoded, context), read, None
