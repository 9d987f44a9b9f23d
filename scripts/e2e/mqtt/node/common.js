// The shared parts of the drivers for MQTT.js, the browser and Node-RED. ../doc.go describes their protocol.
'use strict'
const net = require('node:net')
const readline = require('node:readline')

// serve calls connect(request, report) for each request. connect resolves to a function that disconnects.
function serve(connect, stop = async () => {}) {
  const server = net.createServer({ allowHalfOpen: true, noDelay: true }, (control) => {
    readline.createInterface({ input: control }).once('line', (line) => {
      const connected = connect(
        JSON.parse(line),
        (event) => control.writable && control.write(JSON.stringify(event) + '\n'),
      )

      control.once('end', async () => {
        await (
          await connected
        )()
        control.end()
      })
    })
  })

  server.listen(0, '127.0.0.1', () => console.log(server.address().port))
  process.stdin.resume().once('end', () => stop().finally(() => process.exit()))
}

// The functions below also run in the browser, so they use only each other and Buffer.

// observe returns an outcome that follows the packets of an MQTT.js client.
function observe(client, report) {
  const outcome = { granted: [], acks: [] }
  client.on('packetreceive', (p) => {
    if (p.cmd === 'connack') {
      Object.assign(outcome, { connack: p.reasonCode ?? p.returnCode, sessionPresent: p.sessionPresent })
    }

    if (p.cmd === 'suback') {
      outcome.granted.push(...p.granted)
    }

    if (p.cmd === 'puback' || p.cmd === 'pubrec') {
      outcome.acks.push(p.reasonCode ?? 0)
    }
  })
  client.on('error', () => {}) // the codes above and the close say what happened
  client.once('close', () => {
    report({ outcome: { ...outcome, error: 'the connection was closed' } }) // ignored after the first outcome
    report({ closed: true })
  })
  return outcome
}

function payload(m) {
  return Buffer.from(m.payload ?? '', 'base64')
}

// withoutEmpty drops the properties that a request did not set.
function withoutEmpty(object) {
  return Object.fromEntries(Object.entries(object).filter(([, value]) => value !== undefined))
}

function properties(m) {
  const user = {}
  for (const [key, value] of m.user ?? []) {
    user[key] = key in user ? [user[key], value].flat() : value
  }

  return withoutEmpty({
    contentType: m.contentType,
    responseTopic: m.responseTopic,
    correlationData: m.correlation && Buffer.from(m.correlation),
    payloadFormatIndicator: m.utf8,
    messageExpiryInterval: m.expiry,
    userProperties: m.user && user,
  })
}

function describe(m, p = {}) {
  return {
    topic: m.topic,
    payload: Buffer.from(m.payload).toString('base64'),
    qos: m.qos,
    retain: m.retain,
    contentType: p.contentType,
    responseTopic: p.responseTopic,
    correlation: p.correlationData?.toString(),
    utf8: p.payloadFormatIndicator,
    expiry: p.messageExpiryInterval,
    user: Object.entries(p.userProperties ?? {}).flatMap(([key, values]) =>
      [values].flat().map((value) => [key, value]),
    ),
    subscriptionId: p.subscriptionIdentifier,
  }
}

// carryOut carries out a request with MQTT.js and returns a function that disconnects.
function carryOut(mqtt, r, report, tls) {
  const client = mqtt.connect(r.url, {
    protocolId: r.version === 3 ? 'MQIsdp' : 'MQTT',
    protocolVersion: r.version,
    clientId: r.id,
    clean: !r.persistent,
    username: r.user,
    password: r.password,
    will: r.will && { ...r.will, payload: payload(r.will) },
    properties: r.persistent ? { sessionExpiryInterval: 3600 } : undefined,
    reconnectPeriod: 0,
    ...tls,
  })

  const outcome = observe(client, report)
  client.on('message', (_topic, _payload, packet) => report({ message: describe(packet, packet.properties) }))
  client.once('connect', async () => {
    const refused = () => {} // observe has the code
    for (const filter of r.filters ?? []) {
      const options = {
        qos: r.qos,
        nl: r.noLocal,
        rap: r.retainAsPublished,
        properties: withoutEmpty({ subscriptionIdentifier: r.subscriptionId }),
      }

      await client.subscribeAsync(filter, options).catch(refused)
    }

    for (const m of r.publish ?? []) {
      await client
        .publishAsync(m.topic, payload(m), { qos: m.qos, retain: m.retain, properties: properties(m) })
        .catch(refused)
    }

    if (client.connected) {
      report({ outcome })
    }
  })
  return () => client.endAsync(!client.connected)
}

module.exports = { serve, portable: { observe, payload, withoutEmpty, properties, describe, carryOut } }
