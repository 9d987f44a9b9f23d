// Tests a broker with pulsar-flex, a JavaScript client that shares no code with the official ones:
//
//   node conform.js pulsar://HOST:PORT http://HOST:PORT
//
// Each check uses its own topics and times out after LIMIT milliseconds. The first failure ends the program with exit
// code 1.
//
// Limitations of this client:
//   - It has no readers, seek, keys, compression, event time, null values or dead letters.
//   - It never sends the initial position, so every subscription starts at the latest message.
//   - unsubscribe only closes the consumer.
//   - Acknowledging one message of a batch acknowledges the whole batch.
//   - When its queue is empty, it polls once a second.
//   - It does not reconnect reliably after a topic is unloaded.
'use strict'
const { Producer, Consumer, logLevel } = require('pulsar-flex')

const LIMIT = 40000
const RUN = `node-${Date.now().toString(16)}-${process.pid}`
const { EXCLUSIVE, SHARED, FAILOVER, KEY_SHARED } = Consumer.SUB_TYPES
const checks = []
const [url, admin] = process.argv.slice(2)

class Unexpected extends Error {}

function check(name, body) {
  checks.push({ name, body })
}

function assertEqual(label, want, got) {
  const w = JSON.stringify(want)
  const g = JSON.stringify(got)
  if (w !== g) {
    throw new Unexpected(`${label}: expected ${w}, got ${g}`)
  }
}

async function assertRefused(label, call) {
  try {
    await call()
  } catch {
    return
  }

  throw new Unexpected(`${label}: expected an error, got success`)
}

const sleep = (ms) => new Promise((done) => setTimeout(done, ms))
const numbered = (prefix, from, to) => Array.from({ length: to - from }, (_, i) => `${prefix}-${from + i}`)
const texts = (messages) => messages.map((m) => m.text)

function common(topic) {
  return {
    topic: topic.includes('://') ? topic : `persistent://public/default/${topic}`,
    discoveryServers: [url.replace(/^pulsar:\/\//, '')],
    logLevel: logLevel.NOTHING,
  }
}

async function producer(topic, more = {}) {
  const p = new Producer({ ...common(topic), ...more })
  await p.create()
  return p
}

async function publish(topic, payloads) {
  const p = await producer(topic)
  for (const payload of payloads) {
    await p.sendMessage({ payload, properties: {} })
  }

  await p.close()
}

// An Inbox is a consumer with a queue of received messages.
class Inbox {
  constructor(topic, subType = EXCLUSIVE, consumerName = 'c', receiveQueueSize = 1000, subscription = 'sub') {
    this.waiting = []
    this.consumer = new Consumer({ ...common(topic), subscription, subType, consumerName, receiveQueueSize })
  }

  static async open(...args) {
    const inbox = new Inbox(...args)
    await inbox.consumer.subscribe()
    await inbox.consumer.run({
      autoAck: false,
      onMessage: async ({ message, properties, redeliveryCount, ack, command }) => {
        inbox.waiting.push({ text: message.toString(), bytes: message, properties, redeliveryCount, ack, command })
      },
    })
    return inbox
  }

  async take(count, ack = true) {
    for (const end = Date.now() + 30000; this.waiting.length < count && Date.now() < end; ) {
      await sleep(20)
    }

    if (this.waiting.length < count) {
      throw new Unexpected(`expected ${count} messages, got ${JSON.stringify(texts(this.waiting))}`)
    }

    const out = this.waiting.splice(0, count)
    if (ack) {
      for (const m of out) {
        await m.ack()
      }
    }

    return out
  }

  // Returns the messages that arrive until the queue has been empty for longer than the client's polling interval.
  async drain() {
    const out = []
    do {
      out.push(...this.waiting.splice(0))
      for (let i = 0; i < 75 && !this.waiting.length; i++) {
        await sleep(20)
      }
    } while (this.waiting.length)

    return out
  }

  async assertNoMessage() {
    assertEqual('further messages', [], texts(await this.drain()))
  }

  close() {
    return this.consumer.unsubscribe()
  }
}

// Sends an admin request and returns its status code.
async function adminStatus(method, path, body) {
  const headers = { 'Content-Type': 'application/json' }
  return (await fetch(`${admin}/admin/v2/persistent/public/default/${path}`, { method, body, headers })).status
}

async function stats(topic) {
  const answer = await fetch(`${admin}/admin/v2/persistent/public/default/${topic}/stats`)
  assertEqual('status of the statistics', 200, answer.status)
  return answer.json()
}

// Polls the backlog until it equals want.
async function backlog(topic, want) {
  const read = async () => (await stats(topic)).subscriptions.sub.msgBacklog
  const end = Date.now() + 10000
  let got
  while ((got = await read()) !== want && Date.now() < end) {
    await sleep(100)
  }

  assertEqual('backlog', want, got)
}

check('publish, receive, acknowledge, with properties', async (topic) => {
  const inbox = await Inbox.open(topic)
  const p = await producer(topic)
  await p.sendMessage({ payload: 'first', properties: { unit: '°C', empty: '' } })
  await p.sendMessage({ payload: '', properties: {} })

  const [first, second] = await inbox.take(2)
  assertEqual('payload', 'first', first.text)
  assertEqual('properties', { unit: '°C', empty: '' }, first.properties)
  assertEqual('redelivery count', 0, first.redeliveryCount)
  assertEqual('empty payload', 0, second.bytes.length)
  await backlog(topic, 0)
  await inbox.close()
  await (await Inbox.open(topic)).assertNoMessage()
})

check('batches keep order and properties, and are acknowledged whole', async (topic) => {
  const inbox = await Inbox.open(topic)
  const p = await producer(topic)
  for (let b = 0; b < 4; b++) {
    await p.sendBatch({
      messages: numbered('m', b * 25, b * 25 + 25).map((payload, i) => ({ payload, properties: { n: `${i}` } })),
    })
  }

  const got = await inbox.take(100, false)
  assertEqual('texts', numbered('m', 0, 100), texts(got))
  assertEqual(
    'properties',
    Array.from({ length: 100 }, (_, i) => `${i % 25}`),
    got.map((m) => m.properties.n),
  )
  assertEqual(
    'entries',
    4,
    new Set(got.map((m) => `${m.command.messageId.ledgerid}:${m.command.messageId.entryid}`)).size,
  )
  for (const i of [0, 30, 60, 99]) {
    await got[i].ack()
  }

  await backlog(topic, 0)
})

check('a large message arrives unchanged', async (topic) => {
  const inbox = await Inbox.open(topic)
  const payload = Buffer.alloc(1000000, 'wayside')
  const p = await producer(topic)
  await p.sendMessage({ payload, properties: {} })
  await p.sendMessage({ payload: 'after', properties: {} })

  const got = await inbox.take(2)
  assertEqual('unchanged', true, payload.equals(got[0].bytes))
  assertEqual('next message', 'after', got[1].text)
})

check('cumulative acknowledgement', async (topic) => {
  const inbox = await Inbox.open(topic)
  await publish(topic, numbered('m', 0, 10))
  await (await inbox.take(10, false))[6].ack({ type: Consumer.ACK_TYPES.CUMULATIVE })
  await backlog(topic, 3)
  await inbox.close()
  assertEqual('redelivered', numbered('m', 7, 10), texts(await (await Inbox.open(topic)).take(3)))
})

check('Shared: a negative acknowledgement redelivers with a redelivery count', async (topic) => {
  const inbox = await Inbox.open(topic, SHARED)
  await publish(topic, numbered('m', 0, 3))
  for (const m of await inbox.take(3, false)) {
    await m.ack(m.text === 'm-1' ? { type: Consumer.ACK_TYPES.NEGATIVE } : {})
  }

  for (const count of [1, 2]) {
    const [again] = await inbox.take(1, false)
    assertEqual('redelivered', 'm-1', again.text)
    assertEqual('redelivery count', count, again.redeliveryCount)
    await again.ack(count === 1 ? { type: Consumer.ACK_TYPES.NEGATIVE } : {})
  }

  await inbox.assertNoMessage()
  await backlog(topic, 0)
})

check('Exclusive: a negative acknowledgement redelivers all unacknowledged messages in order', async (topic) => {
  const inbox = await Inbox.open(topic)
  await publish(topic, numbered('m', 0, 5))

  const got = await inbox.take(5, false)
  await got[0].ack()
  await got[2].ack({ type: Consumer.ACK_TYPES.NEGATIVE })
  assertEqual('redelivered', numbered('m', 1, 5), texts(await inbox.take(4)))
})

check('Exclusive: a second consumer is refused, until the first leaves', async (topic) => {
  const first = await Inbox.open(topic)
  await assertRefused('second consumer', () => Inbox.open(topic))
  await first.close()
  await (await Inbox.open(topic)).close()
})

check('Shared: each message goes to one consumer and is redelivered if it leaves', async (topic) => {
  const one = await Inbox.open(topic, SHARED, 'a', 10)
  const two = await Inbox.open(topic, SHARED, 'b', 10)
  await publish(topic, numbered('m', 0, 20))

  const [left, kept] = await Promise.all([one.drain(), two.drain()])
  assertEqual('both have work', true, left.length > 0 && kept.length > 0)
  assertEqual('together', numbered('m', 0, 20).sort(), texts([...left, ...kept]).sort())
  for (const m of kept) {
    await m.ack()
  }

  await one.close()
  assertEqual('redelivered from the first consumer', texts(left).sort(), texts(await two.take(left.length)).sort())
})

check('Failover: one consumer is active, and the standby takes over in order', async (topic) => {
  const inboxes = [await Inbox.open(topic, FAILOVER, 'a'), await Inbox.open(topic, FAILOVER, 'b')]
  await sleep(1200) // the broker can take a second to choose the active consumer
  await publish(topic, numbered('m', 0, 10))

  const got = await Promise.all(inboxes.map((i) => i.drain()))
  const active = got[0].length ? 0 : 1
  assertEqual('of the active and the other', [10, 0], [got[active].length, got[1 - active].length])
  for (const m of got[active].slice(0, 4)) {
    await m.ack()
  }

  await inboxes[active].close()
  assertEqual('taken over', numbered('m', 4, 10), texts(await inboxes[1 - active].take(6)))
})

check('Key_Shared: messages without a key are distributed, in order for each consumer', async (topic) => {
  const inboxes = [await Inbox.open(topic, KEY_SHARED, 'a'), await Inbox.open(topic, KEY_SHARED, 'b')]
  await publish(topic, numbered('m', 0, 10))

  const got = await Promise.all(inboxes.map((i) => i.drain()))
  assertEqual('together', numbered('m', 0, 10), got.flatMap(texts).sort())
  for (const g of got) {
    assertEqual('order', texts(g).sort(), texts(g))
  }
})

check('producer with exclusive access: a second one is refused', async (topic) => {
  const first = await producer(topic, { producerAccessMode: Producer.ACCESS_MODES.EXCLUSIVE })
  await assertRefused('second producer', () => producer(topic))
  await first.close()
  await producer(topic)
})

check('two subscriptions receive all messages independently', async (topic) => {
  const inboxes = [await Inbox.open(topic), await Inbox.open(topic, SHARED, 'c', 1000, 'other')]
  await publish(topic, numbered('m', 0, 10))
  for (const inbox of inboxes) {
    assertEqual('texts', numbered('m', 0, 10), texts(await inbox.take(10, inbox === inboxes[0])))
  }

  await backlog(topic, 0)
  assertEqual('backlog of the one that keeps all', 10, (await stats(topic)).subscriptions.other.msgBacklog)
})

check('a small receiver queue is refilled, with automatic acknowledgement', async (topic) => {
  const inbox = new Inbox(topic, EXCLUSIVE, 'c', 4)
  await inbox.consumer.subscribe()
  await inbox.consumer.run({
    autoAck: true,
    onMessage: async ({ message }) => {
      inbox.waiting.push({ text: message.toString() })
    },
  })
  await publish(topic, numbered('m', 0, 30))
  assertEqual('texts', numbered('m', 0, 30), texts(await inbox.take(30, false)))
  await backlog(topic, 0)
})

check('a non-persistent topic delivers only to connected consumers', async (topic) => {
  const name = `non-persistent://public/default/${topic}`
  const p = await producer(name)
  await p.sendMessage({ payload: 'unreceived', properties: {} })

  const inbox = await Inbox.open(name)
  await sleep(200) // the broker does not acknowledge FLOW
  for (const payload of numbered('m', 0, 10)) {
    await p.sendMessage({ payload, properties: {} })
  }

  assertEqual('texts', numbered('m', 0, 10), texts(await inbox.take(10)))
})

check('one partition by its name', async (topic) => {
  assertEqual('partitions', 204, await adminStatus('PUT', `${topic}/partitions`, '2'))

  const inboxes = [await Inbox.open(`${topic}-partition-0`), await Inbox.open(`${topic}-partition-1`)]
  for (const i of [0, 1]) {
    await publish(`${topic}-partition-${i}`, [`to ${i}`])
  }

  for (const i of [0, 1]) {
    assertEqual('texts', [`to ${i}`], texts(await inboxes[i].take(1)))
  }
})

check('a terminated topic: publishes are refused, and the backlog is delivered', async (topic) => {
  const inbox = await Inbox.open(topic)
  await publish(topic, ['last'])
  assertEqual('terminate', 200, await adminStatus('POST', `${topic}/terminate`))
  await assertRefused('a further producer', () => producer(topic))
  assertEqual('texts', ['last'], texts(await inbox.take(1)))
})

check('topic names with special characters', async (topic) => {
  await Promise.all(
    ['a b', '100%', 'ü-ß-漢', '#h;c', 'a+b', '%2F'].map(async (odd) => {
      const inbox = await Inbox.open(topic + odd)
      await publish(topic + odd, [odd])
      assertEqual(`by the name ${odd}`, [odd], texts(await inbox.take(1)))
    }),
  )
})

check('messages expired by request', async (topic) => {
  await (await Inbox.open(topic)).close()
  await publish(topic, numbered('old', 0, 3))
  await sleep(2100)
  await publish(topic, ['new'])
  assertEqual('expiry', 204, await adminStatus('POST', `${topic}/subscription/sub/expireMessages/2`))
  await backlog(topic, 1)
  assertEqual('left', ['new'], texts(await (await Inbox.open(topic)).take(1)))
})

function fail(name, why) {
  console.log(`FAIL node: ${name}: ${why}`)
  process.exit(1)
}

async function main() {
  for (const [i, { name, body }] of checks.entries()) {
    const late = setTimeout(() => fail(name, `timed out after ${LIMIT / 1000} s`), LIMIT)
    const begin = Date.now()
    await body(`${RUN}-${i}`).catch((e) => fail(name, e instanceof Unexpected ? e.message : e.stack || e.name))
    clearTimeout(late)
    console.log(`ok node: ${name} (${((Date.now() - begin) / 1000).toFixed(1)} s)`)
  }

  console.log(`node: ${checks.length} passed, 0 failed`)
  process.exit(0)
}

main()
