# A Raspberry Pi with an SD card that buffers sensor data for days and forwards it to the cloud with TLS and a token.

edge:
  # This name appears in cloud topics and producer names. It must be unique per gateway.
  id: plant-7-gateway

storage:
  path: /var/lib/wayside
  # Several days of backlog on a 16 GB card.
  quota: 2GiB
  # If an outage lasts longer, the oldest messages are lost, and the site keeps running.
  when_full: drop-oldest
  # Collect readings for up to this long before each sync, to reduce flash wear. Receipts are delayed too.
  commit_delay: 200ms

listen:
  # Accepts clients on this gateway only. For sensors on the network use ":6650" and ":1883", and enable auth unless
  # you trust everyone on that network.
  pulsar: "127.0.0.1:6650"
  mqtt: "127.0.0.1:1883"
  admin: "127.0.0.1:6652"

limits:
  message_size: 1MiB
  memory: 64MiB

namespaces:
  plant/sensors: {}
  plant/alarms: {}

topics:
  # Discard messages that a sensor resends after a lost receipt.
  deduplication: true

# To send one-minute averages instead of every reading, publish the readings below raw/, which no route matches.
# The first route then forwards the results. Try a rule with wayside rules test; see docs/guides/rules.md.
# rules:
#   - name: power
#     mqtt: "raw/meters/+"
#     to_mqtt: "tele/1m/{key}"
#     window: {every: 1m, of: {watts: value.volts * value.amps}}
#     select: '{t: value.start, avg: round(value.watts.avg, 1), max: value.watts.max}'

uplink:
  url: pulsar+ssl://pulsar.example.com:6651
  auth:
    # The file can be replaced without a restart. To use a client certificate instead:
    #   tls: {cert_file: /etc/wayside/gateway.crt, key_file: /etc/wayside/gateway.key}
    token_file: /etc/wayside/cloud.token
  tls:
    ca_file: /etc/ssl/certs/ca-certificates.crt
  # Leave bandwidth for other traffic.
  rate_limit: 100KiB
  routes:
    # Forward the MQTT messages below tele/. In the cloud, the MQTT topic is the message key.
    - mqtt: "tele/#"
      to: plant/{edge}/mqtt
      compression: zstd
      linger: 60s
    # Forward the sensor data of Pulsar, Kafka and HTTP clients.
    - from: plant/sensors/*
      to: plant/{edge}/{topic}
      compression: zstd
      # Collect readings on disk for up to a minute and send them as one batch, which takes far less traffic.
      linger: 60s
    # Forward alarms after the local panel has acknowledged them.
    - from: plant/alarms/*
      to: plant/{edge}/alarms-{topic}
      forward: acknowledged
      subscription: panel
  downlinks:
    # Settings for all gateways. Messages published during an outage arrive afterwards.
    # The message key, such as settings/pump-7, names the MQTT topic to deliver to.
    - from: plant/common/settings
      mqtt: "settings/#"
