// reader.cjs ADDRESS TOPIC..: see test_clients.py. KafkaJS shows its position only by what it commits.
const { Kafka, logLevel } = require("kafkajs")

async function read(address, ...topics) {
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.ERROR })
  const consumer = kafka.consumer({ groupId: "kafkajs", maxWaitTimeInMs: 500 })
  consumer.on(consumer.events.COMMIT_OFFSETS, ({ payload }) => {
    for (const { topic, partitions } of payload.topics) {
      console.log(`position ${topic} ${partitions[0].offset}`)
    }
  })
  await consumer.connect()
  await consumer.subscribe({ topics, fromBeginning: true })
  await consumer.run({
    // Otherwise a marker that arrives alone is committed only if a record of another topic happens to follow it.
    autoCommitThreshold: 1,
    eachBatch: async ({ batch }) => {
      for (const { offset, timestamp, key, value } of batch.messages) {
        console.log(`record ${batch.topic} ${offset} ${timestamp} ${key} ${value}`)
      }
    },
  })
}

read(...process.argv.slice(2))
