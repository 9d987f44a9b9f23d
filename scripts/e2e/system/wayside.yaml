# The guest's configuration. edge.id is not set, so the first start generates it.
listen:
  pulsar: ":6650"
  mqtt: ":1883"
  trusted_network: true
topics:
  deduplication: true
uplink:
  # The test replaces the port for each machine, through the environment.
  url: pulsar://10.0.2.2:6650
  routes:
    - from: "*"
      to: "{edge}-{topic}"
