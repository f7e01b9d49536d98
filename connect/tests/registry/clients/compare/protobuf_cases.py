"""Protobuf files and messages. protoc compiles the files, and Google's library makes the expected JSON."""

import json
import pathlib
import random
import re
import tempfile

import google.api
import grpc_tools
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor as Field
from grpc_tools import protoc

import values

KEYS = "int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 sfixed64 bool string".split()
SCALARS = KEYS + ["float", "double", "bytes"]
KNOWN = {"Timestamp": "timestamp", "Duration": "duration", "Struct": "struct", "Int64Value": "wrappers", "BytesValue": "wrappers"}
PACKAGES = pathlib.Path(google.api.__path__[0]).parents[1]
INCLUDED = pathlib.Path(grpc_tools.__path__[0]) / "_proto"
NAMES = "username user_name USERNAME _lead trail_ two__bars x_1 message option reserved map group optional".split()
ELEMENTS = "File Message Field Oneof Enum EnumValue Service Method".split()
# Each generated file imports this one, for its type and for a custom option on each kind of element.
SHARED = """syntax = "proto3"; package shared; import "google/protobuf/descriptor.proto";
message Note { string text = 1; repeated double numbers = 2; repeated Note notes = 3; }
""" + "\n".join(f"extend google.protobuf.{name}Options {{ Note on_{name} = 50000; }}" for name in ELEMENTS)


def option(element):
    settings = [r""".text = "]; \" }" ' //'""", ".numbers = -1.5e+3", ' = {numbers: [1, -inf]; notes {text: "{"}, notes: [<>, {}]}']
    return f"(shared.on_{element}){random.choice(settings)}"


def file_of(package):
    """The text of a random file."""
    syntax = random.choice(['syntax = "proto2"', 'syntax = "proto3"', 'edition = "2023"', 'edition = "2024"'])
    is_edition = syntax.startswith("edition")
    lines = [f"// It's {{ a comment\n{syntax};", f"package {package};"]
    features = ["message_encoding = DELIMITED", "field_presence = IMPLICIT", "repeated_field_encoding = EXPANDED"]
    lines += [f"option features.{feature};" for feature in features if is_edition and random.random() < 0.4]
    lines += ['import "shared.proto";', f"option {option('File')};"]
    lines.append(f"enum E {{ option {option('Enum')}; ZERO = 0; ONE = 0x1 [{option('EnumValue')}]; MINUS = -010; }}")
    lines.append(f"service S {{ option {option('Service')}; rpc Call (M0) returns (stream M1) {{ option {option('Method')}; }} }}")
    if "2024" in syntax:
        lines.append("option features.enforce_naming_style = STYLE_LEGACY;")
    messages = ["M0", f".{package}.M1", "M0 . Inner", "shared.Note"] + [f"google.protobuf.{name}" for name in KNOWN]

    def field(number, name, labels):
        kind, label, options = random.choice(SCALARS + ["E"] + messages), random.choice(labels), []
        if label == "map":
            label, kind = "", f"map<{random.choice(KEYS)}, {kind}>"
        if is_edition and kind in messages and random.random() < 0.5:
            options.append(f"features.message_encoding = {random.choice(['DELIMITED', 'LENGTH_PREFIXED'])}")
        if random.random() < 0.1:
            options.append(f'json_name = "named; {{{number}"')
        if random.random() < 0.3:
            options.insert(random.randint(0, len(options)), option("Field"))
        return f"{label} {kind} {name} = {number}" + (f" [{', '.join(options)}];" if options else ";")

    singular = [""] if is_edition else ["optional"] if "proto2" in syntax else ["", "optional"]
    for name in ["M0", "M1"]:
        names = lambda: enumerate(random.sample(NAMES, random.randint(1, 8)), 1)
        fields = lambda: f"option {option('Message')}; " + " ".join(field(*one, singular * 2 + ["repeated", "map"]) for one in names())
        reserved = "reserved gone; reserved 50 to 60;" if is_edition else ""
        oneof = f"oneof choice {{ option {option('Oneof')}; {field(20, 'one_way', [''])} {field(21, 'oneway', [''])} }}"
        visibility = "export" if "2024" in syntax else ""
        lines.append(f"message {name} {{ {visibility} message Inner {{ {fields()} }} /* }} */ {fields()} {oneof} {reserved} }}")
    imports = {file for name, file in KNOWN.items() if any(f"protobuf.{name}" in line for line in lines)}
    return "\n".join(lines + [f'import "google/protobuf/{file}.proto";' for file in sorted(imports)])


def as_registered(text):
    """The file as a registry may hold it: without some imports, and with an unusual name for its reference."""
    name = random.choice(["shared.proto", "../a b/shared", "/shared.proto", "https://example.com/ü.proto", "confluent/meta.proto"])
    text = re.sub(r'import "[^"]*";', lambda found: random.choice([found[0], ""]), text.replace("shared.proto", name))
    text = text.replace("shared.on_Field", random.choice(["shared.on_Field", "confluent.field_meta", "undefined"]))
    unused = random.choice(["", 'import "gone.proto";'])
    return Schema(text + unused, "PROTOBUF", [SchemaReference(name, "shared-text", 1)])


def scalar(field):
    return {
        Field.CPPTYPE_INT32: lambda: values.integer(32),
        Field.CPPTYPE_INT64: lambda: values.integer(64),
        Field.CPPTYPE_UINT32: lambda: values.integer(32, signed=False),
        Field.CPPTYPE_UINT64: lambda: values.integer(64, signed=False),
        Field.CPPTYPE_FLOAT: lambda: values.floating("f"),
        Field.CPPTYPE_DOUBLE: lambda: values.floating("d"),
        Field.CPPTYPE_BOOL: lambda: random.random() < 0.5,
        Field.CPPTYPE_ENUM: lambda: random.choice(field.enum_type.values).number,
        Field.CPPTYPE_STRING: values.data if field.type == Field.TYPE_BYTES else values.text,
    }[field.cpp_type]()


def fill(message, packed, depth=0):
    """Sets random fields. An Any gets the message `packed`."""
    message.SetInParent()
    match message.DESCRIPTOR.full_name.removeprefix("google.protobuf."):
        case "Timestamp" | "Duration":
            return message.FromNanoseconds(values.integer(64) // random.choice([1, 10**6]) * random.choice([1, 0]))
        case "Struct" | "Value":
            return json_format.ParseDict({values.text(): [None, 1.5, 7, values.text(), {}]}, message)
        case "FieldMask":
            return message.paths.extend(["a.b_c", "d"])
        case "Any":
            return message.Pack(packed)
        case "ListValue":
            return None
    for field in message.DESCRIPTOR.fields:
        if not field.is_required and (random.random() < 0.3 or depth > 3 and field.message_type):
            continue
        held = getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            for _ in values.few(depth):
                fill(held[scalar(key)], packed, depth + 1) if value.message_type else held.update({scalar(key): scalar(value)})
        elif field.is_repeated:
            for _ in values.few(depth):
                fill(held.add(), packed, depth + 1) if field.message_type else held.append(scalar(field))
        elif field.message_type:
            fill(held, packed, depth + 1)
        else:
            setattr(message, field.name, scalar(field))


def compiled(directory, names):
    """A pool with these files."""
    out = directory / "descriptors"
    paths = [f"-I{path}" for path in (directory, PACKAGES, INCLUDED)]
    assert protoc.main(["protoc", *paths, "--include_imports", f"-o{out}", *names]) == 0
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file:
        pool.Add(file)
    return pool


def without_zeros(read):
    """Our encoder writes -0.0 as 0 in a map and in a field without presence, which it then leaves out."""
    kept = lambda members: {name: value for name, value in members.items() if str(value) not in ("0.0", "-0.0")}
    return lambda *record: json.loads(json.dumps(read(*record)), object_hook=kept)


def records(registry, count):
    recent = "google/protobuf/descriptor.proto"
    registry.register_schema("descriptor-text", Schema((INCLUDED / recent).read_text(), "PROTOBUF"))
    registry.register_schema("shared-text", Schema(SHARED, "PROTOBUF", [SchemaReference(recent, "descriptor-text", 1)]))
    generated = {f"g{number}.proto": file_of(f"g{number}") for number in range(count)}
    published = sorted(str(file.relative_to(PACKAGES)) for file in (PACKAGES / "google").rglob("*.proto"))
    # The package has this one a second time, as operations_proto.proto.
    published = [name for name in published if name != "google/longrunning/operations.proto"]
    with tempfile.TemporaryDirectory() as directory:
        for name, text in (generated | {"shared.proto": SHARED}).items():
            (pathlib.Path(directory) / name).write_text(text)
        pool = compiled(pathlib.Path(directory), [*generated, *published])
    for number, name in enumerate([*generated, *random.sample(published, min(count, len(published)))]):
        topic = f"protobuf-{'generated' if name in generated else 'published'}-{number}"
        context, descriptors = SerializationContext(topic, MessageField.VALUE), pool.FindFileByName(name).message_types_by_name
        # The serializer registers a serialized descriptor. A real registry answers with text, so both forms are read.
        text_id = name in generated and registry.register_schema(f"{topic}-text", as_registered(generated[name]))
        for descriptor in [*descriptors.values(), *([descriptors["M0"].nested_types[0]] if text_id else [])]:
            kind = message_factory.GetMessageClass(descriptor)
            write, deserializer = ProtobufSerializer(kind, registry), ProtobufDeserializer(kind)
            read = lambda *record: json_format.MessageToDict(deserializer(*record), descriptor_pool=pool)
            for round in range(4):
                fill(message := kind(), kind())
                encoded = write(message, context)
                if text_id and round % 2:
                    encoded = b"\0" + text_id.to_bytes(4) + encoded[5:]
                yield topic, encoded, read(encoded, context), without_zeros(read), descriptor.full_name
