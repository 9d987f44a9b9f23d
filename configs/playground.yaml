# The playground of `make run`: small limits, everything on loopback, and an uplink to a Pulsar that may or may not
# be there. Until it is, what the sensors say waits on disk.

edge:
  id: playground

storage:
  path: ./data
  quota: 256MiB

listen:
  pulsar: "127.0.0.1:6650"
  admin: "127.0.0.1:8080"

topics:
  # Try any tenant/namespace/topic: what is missing is created.
  auto_create_namespaces: true

uplink:
  # Started by: PULSAR_PORT=16650 PULSAR_ADMIN=18080 scripts/dev/pulsar start
  url: pulsar://127.0.0.1:16650
  routes:
    - from: public/default/*
      to: public/default/{edge}-{topic}
      compression: zstd
