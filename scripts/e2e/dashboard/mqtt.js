// A minimal MQTT 3.1.1 client that creates the sessions and the messages for the checks. It expects no deliveries.
'use strict'
const assert = require('node:assert/strict')
const { once } = require('node:events')
const net = require('node:net')

function string(text) {
  const bytes = Buffer.from(text)
  return Buffer.concat([Buffer.from([bytes.length >> 8, bytes.length & 0xff]), bytes])
}

function packet(first, ...parts) {
  const body = Buffer.concat(parts.map((part) => Buffer.from(part)))
  const header = [first]
  let rest = body.length
  for (; rest > 0x7f; rest >>= 7) {
    header.push((rest & 0x7f) | 0x80)
  }

  return Buffer.concat([Buffer.from([...header, rest]), body])
}

const connectPacket = (clientId, token, clean, keepalive = 0) =>
  packet(0x10, string('MQTT'), [4, clean ? 0xc2 : 0xc0, 0, keepalive], string(clientId), string('token'), string(token))

// refused connects with an invalid token, and waits for the refusal.
exports.refused = async (port, clientId, token) => {
  const socket = net.connect(Number(port), '127.0.0.1')
  socket.write(connectPacket(clientId, token, true))

  const [got] = await once(socket, 'data', { signal: AbortSignal.timeout(30000) })
  socket.destroy()
  assert.deepEqual([...got], [0x20, 2, 0, 5])
}

// connect opens a session with a QoS 1 subscription, which is persistent unless clean is set. The token is the
// password. The filter may be null. The client sends no pings, so it misses a keepalive, which is in seconds.
exports.connect = async (port, clientId, token, filter, { clean, keepalive } = {}) => {
  const socket = net.connect(Number(port), '127.0.0.1')
  const closed = new Promise((resolve) => socket.on('error', () => {}).on('close', resolve))
  const exchange = async (request, response) => {
    socket.write(request)

    const [got] = await once(socket, 'data', { signal: AbortSignal.timeout(30000) })
    assert.deepEqual([...got], response)
  }

  await exchange(connectPacket(clientId, token, clean, keepalive), [0x20, 2, 0, 0])
  if (filter) {
    await exchange(packet(0x82, [0, 1], string(filter), [1]), [0x90, 3, 0, 1, 1])
  }

  return {
    closed,
    publish: (topic, payload) => exchange(packet(0x32, string(topic), [0, 2], payload), [0x40, 2, 0, 2]),
    disconnect() {
      socket.end(packet(0xe0))
      return closed
    },
  }
}

// publish sends messages of the form [topic, payload, retain] at QoS 0 without credentials, and waits until the broker
// has read them.
exports.publish = async (port, messages) => {
  const socket = net.connect(Number(port), '127.0.0.1')
  socket.write(packet(0x10, string('MQTT'), [4, 0x02, 0, 0], string('')))
  for (const [topic, payload, retain] of messages) {
    socket.write(packet(retain ? 0x31 : 0x30, string(topic), payload))
  }

  socket.write(packet(0xc0))

  let got = []
  for await (const data of socket) {
    if ((got = [...got, ...data]).length >= 6) {
      break
    }
  }

  assert.deepEqual(got, [0x20, 2, 0, 0, 0xd0, 0])
}
