// Code for Kafka clients that produces a record, or consumes, ready to paste.

import { refuse } from "./input.js";
import { fromText, sizeOf, toHex } from "./value.js";

export const LANGUAGES = { python: "Python", kcat: "kcat", java: "Java" };

/** Clients refuse records of about a megabyte by default. This is a little less. */
const LARGE_RECORD = 900_000;
/** The most that an argument of a command, and a string literal in Java, may have. Both limits are a little higher. */
const [ARGUMENT_BYTES, LITERAL_BYTES] = [100_000, 30_000];

/** For a POSIX shell. Nothing in it is run, whatever it is. */
const shell = (text) => (/^[\w.,:/=@+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
const escaped = (one) => `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`;
/** Escapes of JSON mean the same in Python and Java. */
const quoted = (text) => JSON.stringify(text).replace(/[\u007f-\u009f\u2028\u2029]/g, escaped);
/** A line for each pair. */
const lines = (pairs, line) => Object.entries(pairs).map(([name, value]) => `${line(name, value)}\n`).join("");

/** The limit on a request's size that a record needs, if the default is too low. */
function sizeLimit({ key, value, headers }) {
  const parts = [key, value, ...headers.flatMap((one) => [fromText(one.name), one.value])];
  const size = parts.reduce((sum, part) => sum + sizeOf(part) + 8, 0);
  return size > LARGE_RECORD && String(size + 100_000);
}

/** The code that produces `record`, or consumes if there is none. `client`: `{ at, user, tls }`. Throws an
 * `InputError` if the language's client can't write this record. */
export function snippet(language, topic, record, { at, user, tls }) {
  const protocol = `${user ? "SASL_" : ""}${tls ? "SSL" : "PLAINTEXT"}`;
  const settings = {
    "bootstrap.servers": at,
    ...(protocol !== "PLAINTEXT" && { "security.protocol": protocol }),
    ...(user && { "sasl.mechanism": "PLAIN" }),
  };
  return { python, kcat, java }[language](topic, record, settings, user, tls);
}

/** The settings of the clients that use librdkafka. */
function librdkafka(record, settings, user, tls) {
  if (record?.headers.some(({ name }) => name.includes("\0"))) {
    refuse("This client can't write a header whose name has a zero byte.");
  }
  const limit = record && sizeLimit(record);
  return {
    ...settings,
    ...(tls && { "ssl.ca.location": "ca.pem" }),
    ...(user && { "sasl.username": user }),
    // The record may fit into its topic only because it was compressed.
    ...(limit && { "message.max.bytes": limit, "compression.type": "gzip" }),
  };
}

function python(topic, record, settings, user, tls) {
  const password = user ? `    "sasl.password": os.environ["KAFKA_PASSWORD"],\n` : "";
  const all = librdkafka(record, settings, user, tls);
  const config = lines(all, (name, value) => `    "${name}": ${quoted(value)},`) + password;
  const imports = (what) =>
    `# pip install confluent-kafka\n${user ? "import os\n" : ""}from confluent_kafka import ${what}`;
  if (!record) {
    return `${imports("Consumer")}

consumer = Consumer({
${config}    "group.id": "my-group",
    "auto.offset.reset": "earliest",
})
consumer.subscribe(["${topic}"])
while True:
    message = consumer.poll(1.0)
    if message is None:
        continue
    if message.error():
        print("error:", message.error())
    else:
        print(message.key(), message.value())
`;
  }
  const value = ({ kind, text, bytes }) => {
    if (kind === "null") return "None";
    return kind === "bytes" ? `bytes.fromhex("${toHex(bytes)}")` : quoted(text);
  };
  const headers = record.headers.map((one) => `(${quoted(one.name)}, ${value(one.value)})`).join(", ");
  const fields = { key: value(record.key), value: value(record.value), ...(headers && { headers: `[${headers}]` }),
    ...(record.partition !== undefined && { partition: record.partition }),
    on_delivery: "lambda error, message: print(error or f\"stored at offset {message.offset()}\")" };
  return `${imports("Producer")}

producer = Producer({
${config}    # A key has the same partition as with Java clients and TessariQL.
    "partitioner": "murmur2_random",
})
producer.produce(
    "${topic}",
${lines(fields, (name, code) => `    ${name}=${code},`)})
producer.flush()
`;
}

/** Whether a value survives the clipboard and a terminal as it is. A terminal takes a tab for a request to complete. */
const isPlain = (part) => part.kind === "text" && !/[^\P{Control}\n]/u.test(part.text);
const octal = (byte) => `\\${byte.toString(8).padStart(3, "0")}`;
const isLetter = (byte) => /[\w .,:;/=@+{}[\]"<>]/.test(String.fromCharCode(byte));

/** A command that prints the bytes of these values. */
function printer(parts) {
  if (parts.every(isPlain)) return `printf %s ${shell(parts.map((part) => part.text).join(""))}`;
  const bytes = parts.flatMap((part) => [...part.bytes]);
  return `printf '${bytes.map((byte) => (isLetter(byte) ? String.fromCharCode(byte) : octal(byte))).join("")}'`;
}

function kcatHeader({ name, value }) {
  if (!name || name.includes("=")) refuse("kcat can't write a header whose name is empty or has an equals sign.");
  const parts = value.kind === "null" ? [fromText(name)] : [fromText(`${name}=`), value];
  const bytes = parts.flatMap((part) => [...part.bytes]);
  if (bytes.includes(0)) refuse("kcat can't write a header that has a zero byte.");
  if (bytes.length > ARGUMENT_BYTES) refuse("A header is too long for the command line of kcat.");
  if (parts.every(isPlain)) {
    return ` -H ${shell(parts.map((part) => part.text).join(""))}`;
  }
  // `$(..)` drops the line ends at the end of its output.
  const ends = "\n".repeat(bytes.length - 1 - bytes.findLastIndex((byte) => byte !== 10));
  return ` -H "$(printf '${bytes.map(octal).join("")}')${ends}"`;
}

/** A delimiter that none of the values contains. */
function delimiter(word, parts) {
  const contents = parts.map((part) => new TextDecoder("latin1").decode(part.bytes));
  let number = "";
  while (contents.some((content) => content.includes(`<${word}${number}>`))) number = Number(number) + 1;
  return `<${word}${number}>`;
}

function kcat(topic, record, { "bootstrap.servers": at, ...settings }, user, tls) {
  const all = librdkafka(record, settings, user, tls);
  const flags = Object.entries(all).map(([name, value]) => ` -X ${name}=${shell(value)}`).join("") +
    (user ? ` -X sasl.password="$KAFKA_PASSWORD"` : "");
  const address = `-b ${shell(at)} -t ${topic}`;
  if (!record) return `kcat -C ${address}${flags} -o beginning -u -Z -f '%k: %s\\n'\n`;

  const { key, value, partition } = record;
  const placement = partition === undefined ? "-X partitioner=murmur2_random" : `-p ${partition}`;
  const command = `kcat -P ${address}${record.headers.map(kcatHeader).join("")}${flags} ${placement}`;
  const parts = [key, value].filter((part) => part.kind !== "null");
  // kcat takes each line for a record, unless records end otherwise.
  const end = parts.some((part) => part.bytes.includes(10)) ? ` -D '${delimiter("end", parts)}'` : "";
  if (key.kind === "null" && sizeOf(value) > 0) return `${printer([value])} | ${command}${end}\n`;

  // With -Z, an empty key and an empty value are both null.
  const hasNull = parts.length < 2;
  if (hasNull && parts.some((part) => !sizeOf(part))) {
    refuse("kcat can't write a record in which one of key and value is null, and the other is empty.");
  }
  const between = delimiter("key", parts);
  const input = [key, fromText(between), value].filter((part) => part.kind !== "null");
  return `${printer(input)} | ${command} -K '${between}'${end}${hasNull ? " -Z" : ""}\n`;
}

function java(topic, record, settings, user, tls) {
  const trust = tls && { "ssl.truststore.type": "PEM", "ssl.truststore.location": "ca.pem" };
  const limit = record && sizeLimit(record);
  const all = { ...settings, ...trust, ...(limit && { "max.request.size": limit, "compression.type": "gzip" }) };
  const config = lines(all, (name, value) => `settings.put("${name}", ${quoted(value)});`);
  const login = user ? `settings.put("sasl.jaas.config",
    "org.apache.kafka.common.security.plain.PlainLoginModule required username=\\"${user}\\" password=\\""
        + System.getenv("KAFKA_PASSWORD") + "\\";");
` : "";
  const begin = `// org.apache.kafka:kafka-clients\nvar settings = new Properties();\n${config}${login}`;
  if (!record) {
    return `${begin}settings.put("group.id", "my-group");
settings.put("auto.offset.reset", "earliest");
try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
    consumer.subscribe(List.of("${topic}"));
    while (true) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
            System.out.println(record.key() + ": " + record.value());
        }
    }
}
`;
  }
  const { key, value } = record;
  const isText = (part) => part.kind === "text" && sizeOf(part) <= LITERAL_BYTES;
  const binary = [key, value].some((part) => part.kind !== "null" && !isText(part));
  const bytes = (part) => {
    if (part.kind === "null") return "null";
    if (isText(part)) return `${quoted(part.text)}.getBytes(UTF_8)`;
    const pieces = toHex(part.bytes).match(new RegExp(`.{1,${2 * LITERAL_BYTES}}`, "g")).map(quoted);
    return `HexFormat.of().parseHex(${pieces.length > 1 ? `String.join("", ${pieces.join(", ")})` : pieces})`;
  };
  const literal = (part) => (binary || part.kind === "null" ? bytes(part) : quoted(part.text));
  const [type, serializer] = binary ? ["byte[]", "new ByteArraySerializer()"] : ["String", "new StringSerializer()"];
  const fields = [quoted(topic), ...record.partition === undefined ? [] : [record.partition], literal(key),
    literal(value)];
  const headers = record.headers.map((one) => `    record.headers().add(${quoted(one.name)}, ${bytes(one.value)});\n`);
  return `${begin}try (var producer = new KafkaProducer<>(settings, ${serializer}, ${serializer})) {
    var record = new ProducerRecord<${type}, ${type}>(${fields.join(", ")});
${headers.join("")}    producer.send(record).get();
}
`;
}
