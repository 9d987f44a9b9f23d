# The configuration in the container image. WAYSIDE_* environment variables override it; see docs/guides/container.md.
#
# A published port reaches only a listener on the container's network address. Authentication is off, so publish the
# ports on 127.0.0.1 or a trusted network and set listen.trusted_network, or set auth.enabled.

storage:
  path: /var/lib/wayside

listen:
  pulsar: ":6650"
  admin: ":8080"
