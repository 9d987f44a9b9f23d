# The configuration of `make run`: small limits and loopback only. scripts/dev/playground overrides the addresses, and
# the uplink's URL and target topic. The route is that of the README.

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
    - mqtt: "home/#"
      to: acme/plant/readings   # one cloud topic for all gateways
      compression: zstd         # compresses each batch
      linger: 5s                # readings wait this long to share a batch, which saves traffic
