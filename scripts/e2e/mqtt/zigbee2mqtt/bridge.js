// Runs the MQTT module of Zigbee2MQTT without a radio, with the configuration in $ZIGBEE2MQTT_DATA. It confirms each
// command to a device as that device's state.
//
//   node bridge.js ZIGBEE2MQTT-PACKAGE-DIR
'use strict'
const load = (name) => require(`${process.argv[2]}/dist/${name}`).default

async function main() {
  load('util/logger').init()

  const events = new (load('eventBus'))()
  const mqtt = new (load('mqtt'))(events)
  events.onMQTTMessage(main, ({ topic, message }) => {
    const [, device, command] = topic.split('/')
    if (command === 'set') {
      mqtt.publish(device, message, { clientOptions: { retain: true, qos: 1 } })
    }
  })
  await mqtt.connect()
  console.log('subscribed')
}

main()
