// Drives KafkaJS. See ../doc.go for the protocol.
'use strict'

const readline = require('node:readline')
const { CompressionTypes, Kafka, logLevel } = require('kafkajs')

const decode = (field) => (field === '-' ? null : Buffer.from(field.slice(1), 'hex'))
const encode = (data) => (data === null ? '-' : 'x' + Buffer.from(data).toString('hex'))

async function produce(kafka, topic, codec) {
  const messages = []
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [timestamp, ...fields] = line.split(' ')
    const [key, value, ...rest] = fields.map(decode)
    const headers = {}
    for (let i = 0; i < rest.length; i += 2) {
      headers[rest[i]] = rest[i + 1]
    }

    messages.push({ key, value, headers, timestamp: Number(timestamp) || undefined })
  }

  const producer = kafka.producer()
  await producer.connect()
  await producer.send({
    topic,
    messages,
    compression: codec === 'gzip' ? CompressionTypes.GZIP : CompressionTypes.None,
  })
  await producer.disconnect()
}

async function consume(kafka, topic, groupId) {
  const consumer = kafka.consumer({ groupId })
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) =>
    console.log('assigned', ...(payload.memberAssignment[topic] ?? []).map(String)),
  )
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ partition, message: m }) => {
      const fields = [m.key, m.value, ...Object.entries(m.headers).flat()].map(encode)
      console.log(['record', partition, m.offset, m.timestamp, ...fields].join(' '))
    },
  })
  await new Promise((resolve) => process.stdin.on('end', resolve).resume())
  await consumer.disconnect()
  process.exit() // KafkaJS can leave a connection open after a restart of the broker
}

const [command, address, ...args] = process.argv.slice(2)
const commands = { produce, consume }

commands[command](new Kafka({ brokers: [address], logLevel: logLevel.ERROR }), ...args)
