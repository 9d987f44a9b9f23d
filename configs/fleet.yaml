uplink:
  # This file is the configuration that all gateways of a fleet share. It goes at the end of the file that
  # "wayside init" writes. Keep "uplink:" as its first line, because an update replaces everything from that line on.
  # See docs/guides/fleet.md.
  url: pulsar+ssl://pulsar.example.com:6651
  # If the cluster has a private CA, uncomment the next line.
  # tls: {ca_file: /etc/wayside/cloud-ca.crt}
  auth:
    token_file: /etc/wayside/cloud.token
  # The gateway's health, for "wayside fleet".
  status: {to: acme/status/wayside.status, every: 15m}
  # Commands for this gateway, and for all gateways. {edge} is the gateway's name.
  downlinks:
    - {from: "acme/commands/{edge}", mqtt: "cmnd/#"}
    - {from: acme/commands/all, mqtt: "all/#"}
  routes:
    - mqtt: "home/#"
      to: acme/plant/readings   # one cloud topic for all gateways
      compression: zstd         # compresses each batch
      linger: 5s                # readings wait this long to share a batch, which saves traffic
