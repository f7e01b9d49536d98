// Produces records with a client for Node.js, and consumes them in a group. Prints "OFFSET KEY VALUE" for each.
//
//   node node.mjs platformatic|kafka-ts BOOTSTRAP TOPIC COUNT
//
// Node.js looks for a library beside the program, so the program takes it from the current directory instead.
import { createRequire } from "node:module"
import { pathToFileURL } from "node:url"

const [client, bootstrap, topic, count] = process.argv.slice(2)
const library = name => import(pathToFileURL(createRequire(`${process.cwd()}/`).resolve(name)))
const messages = Array.from({ length: count }, (_, n) => ({ topic, key: `k${n}`, value: `v${n}`.repeat(20) }))
const print = ({ offset, key, value }) => console.log(`${offset} ${key} ${value}`)

// Sends a quarter of the records with each codec, and every second quarter as an idempotent producer.
async function platformatic() {
  const { Consumer, Producer, stringDeserializers, stringSerializers } = await library("@platformatic/kafka")
  const options = { clientId: client, bootstrapBrokers: [bootstrap] }
  for (const [n, compression] of ["none", "gzip", "snappy", "lz4"].entries()) {
    const producer = new Producer({ ...options, compression, idempotent: n % 2 == 1, serializers: stringSerializers })
    await producer.send({ messages: messages.slice((n * count) / 4, ((n + 1) * count) / 4) })
    await producer.close()
  }
  const consumer = new Consumer({ ...options, groupId: client, maxWaitTime: 100, deserializers: stringDeserializers })
  const stream = await consumer.consume({ topics: [topic], mode: "earliest", autocommit: false })
  for await (const message of stream) {
    print(message)
    await message.commit()
    if (message.offset == count - 1) break
  }
  await consumer.close(true)
}

async function kafkaTs() {
  const { createKafkaClient } = await library("kafka-ts")
  const [host, port] = bootstrap.split(":")
  const kafka = createKafkaClient({ clientId: client, bootstrapServers: [{ host, port: Number(port) }] })
  const producer = kafka.createProducer({})
  await producer.send(messages)
  await producer.close()
  let finish
  const finished = new Promise(resolve => (finish = resolve))
  const onBatch = batch => {
    batch.forEach(print)
    if (batch.at(-1).offset == count - 1) finish()
  }
  const consumer = await kafka.startConsumer({ groupId: client, topics: [topic], fromBeginning: true, maxWaitMs: 100, onBatch })
  await finished
  await consumer.close()
}

await { platformatic, "kafka-ts": kafkaTs }[client]()
