# The configuration of `make run`: small limits and loopback only. scripts/dev/playground overrides the addresses, and
# the uplink's URL and route.

edge:
  id: playground

storage:
  path: ./data
  quota: 256MiB

listen:
  pulsar: "127.0.0.1:6650"
  mqtt: "127.0.0.1:1883"
  admin: "127.0.0.1:8080"

uplink:
  url: pulsar://127.0.0.1:7650
  routes:
    # This includes the topic mqtt, which stores the messages of MQTT clients.
    - from: public/default/*
      to: public/default/{edge}-{topic}
      compression: zstd
