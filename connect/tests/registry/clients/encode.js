// Registers schemas and encodes records by Confluent's JavaScript serializers. Arguments and output are those of encode.py.

const fs = require("fs");
const path = require("path");
// The packages are not installed beside this file.
const need = (name) => require(require.resolve(name, { paths: [process.cwd()] }));
const sr = need("@confluentinc/schemaregistry");
const { createFileRegistry, createRegistry, fromBinary, fromJson } = need("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = need("@bufbuild/protobuf/wkt");

const [url, directory, descriptors] = process.argv.slice(2);
const registry = new sr.SchemaRegistryClient({ baseURLs: [url] });
const text = (name) => fs.readFileSync(path.join(directory, name), "utf8");
const HEADER = { schemaIdSerializer: sr.HeaderSchemaIdSerializer };
const LATEST = { useLatestVersion: true, autoRegisterSchemas: false };

async function emit(name, serializer, value, expected, part = "value") {
  const headers = {};
  const bytes = await serializer.serialize(name, value, headers);
  const list = Object.entries(headers).map(([key, value]) => [key, value.toString("base64")]);
  console.log(JSON.stringify({ name: `javascript ${name}`, part, bytes: bytes.toString("base64"), headers: list, ...expected }));
}

async function avro() {
  await registry.register("customer-avro", { schemaType: "AVRO", schema: text("customer.avsc") });
  const references = [{ name: "com.acme.Customer", subject: "customer-avro", version: 1 }];
  const info = { schemaType: "AVRO", schema: text("types.avsc"), references };
  const identity = "2f1b7c1e-94b1-4d3e-9c53-0c9c5a1f0d11";
  const fixed = (value) => {
    const bytes = Buffer.alloc(8);
    bytes.writeBigInt64BE(value);
    return bytes;
  };
  // This client leaves logical types to its user.
  const value = {
    null: null,
    boolean: true,
    int: -7,
    long: 9007199254740000,
    float: 0.1,
    double: 12.5,
    not_a_number: NaN,
    infinite: -Infinity,
    bytes: Buffer.from([0, 1, 255]),
    string: "Grüße",
    fixed: Buffer.from([1, 2, 3, 4]),
    enum: "GREEN",
    array: ["RED", "GREEN"],
    map: { a: 1, b: -2 },
    union_null: null,
    union_string: "text",
    record: { name: "Ada", referred_by: { name: "Grace", referred_by: null } },
    decimal_bytes: Buffer.from([0xfb, 0x32]),
    decimal_fixed: fixed(123456789n),
    uuid: identity,
    uuid_fixed: Buffer.from(identity.replaceAll("-", ""), "hex"),
    date: 20786,
    time_millis: 43199900,
    time_micros: 43199900001,
    timestamp_millis: 1795953599900,
    timestamp_micros: -1,
    timestamp_nanos: 0,
    timestamp_end: 253402300799999,
    timestamp_beyond: 253402300800000,
    local_timestamp_millis: 1795953599000,
    local_timestamp_micros: 1795953599900001,
    duration: Buffer.from([1, 0, 0, 0, 2, 0, 0, 0, 0xbc, 0x0b, 0, 0]),
    unknown_logical_type: 21,
  };
  // A number of nanoseconds is too large for JavaScript.
  const expected = { json: { ...JSON.parse(text("avro.json")), timestamp_nanos: "1970-01-01T00:00:00Z" } };
  for (const [topic, conf] of [["avro-js", {}], ["avro-js-header", HEADER]]) {
    await registry.register(`${topic}-value`, info);
    const serializer = new sr.AvroSerializer(registry, sr.SerdeType.VALUE, { ...LATEST, ...conf });
    await emit(topic, serializer, value, expected);
  }
}

async function protobuf() {
  const files = createFileRegistry(fromBinary(FileDescriptorSetSchema, fs.readFileSync(descriptors)));
  const types = files.getMessage("com.acme.Types");
  const canonical = { ...JSON.parse(text("protobuf.json")), decimal: { value: "BM4=", precision: 10, scale: 2 } };
  const registered = createRegistry(...files);
  const expected = { file: "protobuf.json" };
  for (const [topic, conf] of [["protobuf-js", {}], ["protobuf-js-header", HEADER]]) {
    const serializer = new sr.ProtobufSerializer(registry, sr.SerdeType.VALUE, { autoRegisterSchemas: true, registry: registered, ...conf });
    await emit(topic, serializer, fromJson(types, canonical, { registry: registered }), expected);
  }
  const serializer = new sr.ProtobufSerializer(registry, sr.SerdeType.VALUE, { autoRegisterSchemas: true, registry: registered });
  // Declared behind a map field, which does not count.
  for (const name of ["Outer.Second", "Mapped.Behind"]) {
    const message = fromJson(files.getMessage(`com.acme.${name}`), { name: "x" });
    await emit(`protobuf-js-${name}`, serializer, message, { json: { name: "x" } });
  }
}

async function jsonSchema() {
  await registry.register("customer-json", { schemaType: "JSON", schema: text("customer.schema.json") });
  const references = [{ name: "customer.schema.json", subject: "customer-json", version: 1 }];
  await registry.register("json-js-value", { schemaType: "JSON", schema: text("types.schema.json"), references });
  const serializer = new sr.JsonSerializer(registry, sr.SerdeType.VALUE, LATEST);
  await emit("json-js", serializer, JSON.parse(text("json.json")), { file: "json.json" });
}

avro()
  .then(protobuf)
  .then(jsonSchema)
  .catch((error) => {
    console.error(error);
    process.exit(1);
  });
