"""Registers schemas and encodes records by Confluent's Python serializers.

    encode.py REGISTRY_URL DATA_DIRECTORY DESCRIPTOR_SET

Prints a JSON object a line: the record's part, bytes and headers, and the JSON that they must decode to, either as it is or
as the name of a file in DATA_DIRECTORY.
"""

import base64
import json
import pathlib
import sys
import uuid
from decimal import Decimal

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

url, directory, descriptors = sys.argv[1], pathlib.Path(sys.argv[2]), pathlib.Path(sys.argv[3])
registry = SchemaRegistryClient({"url": url})
HEADER = {"schema.id.serializer": header_schema_id_serializer}


def text(name):
    return (directory / name).read_text()


def emit(name, serializer, value, expected, part=MessageField.VALUE):
    context = SerializationContext(name, part, headers=[])
    encoded = serializer(value, context)
    headers = [[key, base64.b64encode(value).decode()] for key, value in context.headers]
    record = {"name": f"python {name}", "part": part, "bytes": base64.b64encode(encoded).decode(), "headers": headers}
    print(json.dumps(record | expected))
    return encoded, context


def avro():
    registry.register_schema("customer-avro", Schema(text("customer.avsc"), "AVRO"))
    customer = SchemaReference("com.acme.Customer", "customer-avro", 1)
    schema = Schema(text("types.avsc"), "AVRO", [customer])
    identity = uuid.UUID("2f1b7c1e-94b1-4d3e-9c53-0c9c5a1f0d11")
    value = {
        "null": None,
        "boolean": True,
        "int": -7,
        "long": 9007199254740000,
        "float": 0.1,
        "double": 12.5,
        "not_a_number": float("nan"),
        "infinite": float("-inf"),
        "bytes": b"\0\1\xff",
        "string": "Grüße",
        "fixed": b"\1\2\3\4",
        "enum": "GREEN",
        "array": ["RED", "GREEN"],
        "map": {"a": 1, "b": -2},
        "union_null": None,
        "union_string": "text",
        "record": {"name": "Ada", "referred_by": {"name": "Grace", "referred_by": None}},
        "decimal_bytes": Decimal("-12.30"),
        "decimal_fixed": Decimal("12345.6789"),
        "uuid": identity,
        "uuid_fixed": identity.bytes,
        "date": 20786,
        "time_millis": 43199900,
        "time_micros": 43199900001,
        "timestamp_millis": 1795953599900,
        "timestamp_micros": -1,
        "timestamp_nanos": 1795953599000000001,
        "timestamp_end": 253402300799999,
        "timestamp_beyond": 253402300800000,
        "local_timestamp_millis": 1795953599000,
        "local_timestamp_micros": 1795953599900001,
        "duration": b"\1\0\0\0\2\0\0\0\xbc\x0b\0\0",
        "unknown_logical_type": 21,
    }
    expected = {"file": "avro.json"}
    emit("avro", AvroSerializer(registry, schema), value, expected)
    emit("avro-header", AvroSerializer(registry, schema, conf=HEADER), value, expected)
    emit("avro-key", AvroSerializer(registry, '"long"'), 7, {"json": 7}, MessageField.KEY)
    emit("avro-key-header", AvroSerializer(registry, '"string"', conf=HEADER), "k", {"json": "k"}, MessageField.KEY)
    emit("avro-bytes", AvroSerializer(registry, '"bytes"'), b"\0\1\xff", {"json": "AAH/"})
    # The client reads back what the registry holds, references included.
    customer = {"name": "Ada", "referred_by": None}
    encoded, context = emit("customer", AvroSerializer(registry, text("customer.avsc")), customer, {"json": customer})
    assert AvroDeserializer(registry)(encoded, context) == customer


def protobuf():
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(descriptors.read_bytes()).file:
        pool.Add(file)
    message = lambda name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"com.acme.{name}"))
    types, second = message("Types"), message("Outer.Second")
    canonical = json.loads(text("protobuf.json")) | {"decimal": {"value": "BM4=", "precision": 10, "scale": 2}}
    value = json_format.ParseDict(canonical, types(), descriptor_pool=pool)
    assert json_format.MessageToDict(value, descriptor_pool=pool) == canonical, json_format.MessageToJson(value, descriptor_pool=pool)
    expected = {"file": "protobuf.json"}
    emit("protobuf", ProtobufSerializer(types, registry), value, expected)
    emit("protobuf-header", ProtobufSerializer(types, registry, conf=HEADER), value, expected)
    named = second(name="x")
    encoded, context = emit("protobuf-nested", ProtobufSerializer(second, registry), named, {"json": {"name": "x"}})
    assert ProtobufDeserializer(second, schema_registry_client=registry)(encoded, context) == named


def json_schema():
    registry.register_schema("customer-json", Schema(text("customer.schema.json"), "JSON"))
    customer = SchemaReference("customer.schema.json", "customer-json", 1)
    schema = Schema(text("types.schema.json"), "JSON", [customer])
    value, expected = json.loads(text("json.json")), {"file": "json.json"}
    emit("json", JSONSerializer(schema, registry), value, expected)
    emit("json-header", JSONSerializer(schema, registry, conf=HEADER), value, expected)


avro()
protobuf()
json_schema()
