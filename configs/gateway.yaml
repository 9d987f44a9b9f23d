# A small gateway: a Raspberry Pi with an SD card on a site's network, which keeps what the sensors say through days
# without a link and forwards it to the cloud over TLS, with a token.

edge:
  # The cloud sees this name in topics and producers; give each device its own.
  id: plant-7-gateway

storage:
  path: /var/lib/wayside
  # A card of 16 GB: room for a backlog of some days beside the system.
  quota: 4GiB
  file_limit: 8GiB
  # Sensors are patient and cards wear out: up to this long readings gather for one write. Receipts wait with them.
  commit_delay: 200ms

listen:
  # Accepts clients on this machine only. For sensors on the network use ":6650", and enable auth unless you trust
  # everyone on that network.
  pulsar: "127.0.0.1:6650"
  admin: "127.0.0.1:8080"

limits:
  message_size: 1MiB
  memory: 32MiB
  connections: 200

topics:
  auto_create_namespaces: true
  # A sensor that did not see its receipt sends again; the second copy is dropped here.
  deduplication: true

uplink:
  url: pulsar+ssl://pulsar.example.com:6651
  auth:
    # Put there by whoever sets the device up; read again for each connection, so it can be renewed in place. With a
    # certificate of the device's own it is instead:
    #   tls: {cert_file: /etc/wayside/device.crt, key_file: /etc/wayside/device.key}
    token_file: /etc/wayside/cloud.token
  tls:
    ca_file: /etc/ssl/certs/ca-certificates.crt
  # Leaves room on a thin link for others.
  rate_limit: 100KiB
  routes:
    # Everything that the plant's sensors say, as it comes.
    - from: plant/sensors/*
      to: plant/{edge}/{topic}
      compression: zstd
    # Alarms only after the local panel has acknowledged them.
    - from: plant/alarms/*
      to: plant/{edge}/alarms-{topic}
      forward: acknowledged
      subscription: panel
  downlinks:
    # Settings for all gateways of the plant. What was published while the link was down comes when it is back.
    - from: plant/common/settings
      to: plant/settings/current
