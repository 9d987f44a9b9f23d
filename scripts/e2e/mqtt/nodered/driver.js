// The driver for Node-RED. It deploys a flow of "mqtt in" and "mqtt out" nodes for each request.
//
//   node driver.js NODE-RED-PACKAGE-DIR USER-DIR
'use strict'
const events = require('node:events')
const RED = require(process.argv[2])
const { serve, portable } = require('../node/common')

const receivers = new Map() // by the id of a flow

function flowFor(r, id) {
  const broker = {
    id: `${id}-broker`,
    type: 'mqtt-broker',
    broker: r.url,
    protocolVersion: r.version,
    clientid: r.id,
    cleansession: !r.persistent,
    sessionExpiry: r.persistent ? 3600 : '',
    keepalive: 60,
    autoConnect: false,
    autoUnsubscribe: false,
    credentials: { user: r.user, password: r.password },
    usetls: !!r.ca,
    tls: r.ca && `${id}-tls`,
    willTopic: r.will?.topic,
    willPayload: r.will && portable.payload(r.will).toString(),
    willQos: r.will?.qos,
    willRetain: r.will?.retain,
  }

  const tls = {
    id: `${id}-tls`,
    type: 'tls-config',
    ca: r.ca ?? '',
    cert: r.cert ?? '',
    key: r.cert ?? '',
    verifyservercert: true,
  }

  const inputs = (r.filters ?? []).map((topic, i) => ({
    id: `${id}-in${i}`,
    type: 'mqtt in',
    broker: broker.id,
    topic,
    qos: r.qos,
    nl: r.noLocal,
    rap: r.retainAsPublished,
    datatype: 'buffer',
    wires: [[`${id}-debug`]],
  }))

  const nodes = [
    ...inputs,
    { id: `${id}-out`, type: 'mqtt out', broker: broker.id, wires: [] },
    { id: `${id}-debug`, type: 'debug', active: false, wires: [] },
  ]

  return { label: id, nodes, configs: r.ca ? [tls, broker] : [broker] }
}

// Node-RED deploys one change at a time.
let deployments = Promise.resolve()
const inTurn = (change) => (deployments = deployments.then(change))

async function until(condition) {
  while (!condition()) {
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}

async function connect(r, report) {
  const id = RED.util.generateId()
  const flow = await inTurn(async () => {
    const flow = await RED.runtime.flows.addFlow({ flow: flowFor(r, id) })
    await until(() => RED.nodes.getNode(`${id}-debug`))
    return flow
  })

  receivers.set(flow, (msg) => report({ message: portable.describe(msg, msg) }))

  const out = RED.nodes.getNode(`${id}-out`)
  const broker = RED.nodes.getNode(`${id}-broker`)
  broker.connect()

  const client = broker.client
  const outcome = portable.observe(client, report)
  client.once('connect', async () => {
    const done = (condition) => until(() => condition() || !client.connected)
    await done(() => outcome.granted.length >= (r.filters ?? []).length)
    for (const m of r.publish ?? []) {
      const acks = outcome.acks.length + Math.sign(m.qos)
      out.receive({
        topic: m.topic,
        payload: portable.payload(m),
        qos: m.qos,
        retain: m.retain,
        ...portable.properties(m),
      })
      await done(() => outcome.acks.length >= acks && Object.keys(client.outgoing).length === 0)
    }

    if (client.connected) {
      report({ outcome })
    }
  })
  return async () => {
    await new Promise((resolve) => broker.disconnect(resolve))
    await inTurn(() => RED.runtime.flows.deleteFlow({ id: flow }))
  }
}

async function main() {
  RED.init({
    userDir: process.argv[3],
    flowFile: 'flows.json',
    httpAdminRoot: false,
    httpNodeRoot: false,
    credentialSecret: false,
    mqttReconnectTime: 2 ** 30,
    telemetry: { enabled: false },
    logging: { console: { level: 'off' } },
  })
  RED.hooks.add('onSend', (sent) => sent.forEach((e) => receivers.get(e.source.node.z)?.(e.msg)))
  await Promise.all([events.once(RED.events, 'flows:started'), RED.start()])
  serve(connect)
}

main()
