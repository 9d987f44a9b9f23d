# The configuration of `make run`: small limits, loopback only, and an uplink to an optional local Pulsar. Until that
# is running, messages stay in the backlog.

edge:
  id: playground

storage:
  path: ./data
  quota: 256MiB

listen:
  pulsar: "127.0.0.1:6650"
  mqtt: "127.0.0.1:1883"
  admin: "127.0.0.1:8080"

topics:
  # Create missing tenants and namespaces, so that any topic name works.
  auto_create_namespaces: true

uplink:
  # Started by: PULSAR_PORT=16650 PULSAR_ADMIN=18080 scripts/dev/pulsar start
  url: pulsar://127.0.0.1:16650
  routes:
    # This includes the topic mqtt, which stores what MQTT clients publish.
    - from: public/default/*
      to: public/default/{edge}-{topic}
      compression: zstd
