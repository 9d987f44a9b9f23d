// The driver for MQTT.js on Node.js.
'use strict'
const fs = require('node:fs')
const mqtt = require('mqtt')
const { serve, portable } = require('./common')

serve((r, report) => {
  const [ca, cert] = [r.ca, r.cert].map((path) => path && fs.readFileSync(path))
  return portable.carryOut(mqtt, r, report, { ca, cert, key: cert })
})
