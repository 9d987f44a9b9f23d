# Wayside's configuration: every key with its default. A file of your own needs only what differs.
#
# Sizes: 512KiB, 32MiB, 2GiB (powers of two), 512KB, 32MB, 2GB (powers of ten), or bare bytes.
# Durations: 500ms, 90s, 15m, 36h, 7d.
# Flags beat the file, the file beats these defaults: wayside serve -c FILE --set storage.quota=2GiB
# Check a file with: wayside config check -c FILE. See what holds, and why, with: wayside config show -c FILE

edge:
  # Names this device to the cloud: letters, digits and _ - = : . only. Empty: the machine's name and eight random
  # hex digits, made at the first start and kept in the store from then on.
  id: ""

storage:
  # The data directory. Its parent must exist; the directory itself is made if it is missing. If this key is not set and
  # an ordinary user cannot write to the default, $XDG_DATA_HOME/wayside or ~/.local/share/wayside is used.
  path: /var/lib/wayside
  # Bytes of all topics together that some subscription has not acknowledged yet.
  quota: 1GiB
  # Bytes that the files may take on disk, of which up to a quarter is reserved for the journal. 0: twice the quota. The journal
  # can exceed its share, and the files this limit, if a segment or a message is larger than a 32nd of the limit, while the journal's
  # transfer to the main file lags, or by acknowledgements in a full store. A damaged file that recovery keeps can exceed it too.
  file_limit: 0
  # Acknowledged data that stays readable, for readers and for seeks backwards: less where the room beside it is less.
  keep_acked: 32MiB
  # At the quota: hold (producers wait until there is room), fail (producers are refused at once) or
  # drop-oldest (the slowest subscriptions lose their oldest messages).
  when_full: hold
  # Waits this long for more to write before each sync, to spare flash memory. Receipts wait too: nothing is
  # confirmed that is not on disk. At most 10s.
  commit_delay: 0s
  # Size of the journal's files, written in turn: larger ones cost fewer syncs, smaller ones suit a small card. The journal
  # takes two more than it needs. 0: a quarter of the journal, at most 16MiB.
  segment_size: 0
  # Bytes that the card or disk bears being written in its life, the TBW of its data sheet, such as 17TB: for the forecast
  # in status, dashboard and metrics. 0: 250 times the size of the file system, as of a cheap card.
  flash_tbw: 0

listen:
  # Where Pulsar clients connect. The default accepts clients on this machine only. To accept remote clients use ":6650"
  # (all addresses) and set auth.enabled. Empty disables the listener, which requires listen.pulsar_tls.
  pulsar: "127.0.0.1:6650"
  # The same over TLS, pulsar+ssl:// to clients; usually port 6651. Empty: none.
  pulsar_tls: ""
  # Health, metrics and the admin interface. Empty: none. Without auth.enabled keep it on loopback, or on a network that
  # you trust.
  admin: "127.0.0.1:8080"
  # The same over TLS, https://; usually port 8443. Empty: none.
  admin_tls: ""
  # DNS names under which the admin listeners accept requests without credentials, such as [pump-7.local]. Other names
  # get 403, which protects against DNS rebinding. Always accepted: IP addresses, localhost, the hosts of listen.admin,
  # listen.admin_tls and listen.advertised, and the names in tls.cert_file.
  admin_hosts: []
  # A host, HOST:PORT or pulsar:// URL that clients are told to connect to. Empty: each stays on the address that it
  # dialled, which is right unless they reach the broker through something that changes addresses. Clients that use TLS
  # are told the same host with the port of pulsar_tls.
  advertised: ""

tls:
  # The certificate that clients are shown where they connect over TLS: PEM, the chain behind it if there is one. Read
  # again for each client: replace the files in place, nobody is cut off. One that is missing, torn or does not match
  # leaves in force what was there before.
  cert_file: ""
  # And its key, PEM without a password.
  key_file: ""
  # Authorities of clients' certificates. With auth.enabled a certificate is one way to log in; without, only clients
  # that have one come in over TLS. Empty: no client is asked for one.
  client_ca_file: ""

auth:
  # Clients and admin requests have to say who they are, by any of the ways that are set below, and may do only what their
  # role may. Files are read again for each client, like those above.
  enabled: false
  # Require credentials for /metrics, which contains the names of all topics. Any role but the anonymous one is accepted.
  authenticate_metrics: false
  # The role of those who show nothing. Empty: they are refused.
  anonymous_role: ""
  token:
    # The key of tokens (JWT) that are signed with a shared secret, HS256 to HS512: at least 32 bytes, taken as they are.
    # wayside token keygen makes one, wayside token create the tokens.
    secret_key_file: ""
    # The public key of those signed by RSA or ECDSA, PEM or DER.
    public_key_file: ""
    # The keys of an issuer whose tokens OAuth2 clients bring: a JSON Web Key Set, RSA or ECDSA.
    jwks_file: ""
    # Or where it publishes them, its jwks_uri. Fetched every hour, and within five minutes of a token with an unknown
    # key. The last ones are kept in the store, so clients come in without a link too.
    jwks_url: ""
    # Whom the issuer's tokens have to be for (aud). Needed with a key set: it signs those of other services too.
    audience: ""
    # And whom from (iss), where several issuers share keys. Empty: anybody who has them.
    issuer: ""
  basic:
    # Users with their passwords' hashes, as htpasswd writes them: bcrypt (-B), SHA (-s) or MD5 (-m).
    htpasswd_file: ""
  # Roles that may do everything: manage tenants, grant rights, see the status. What others may is kept in the store and
  # changed over HTTP, see the README.
  superuser_roles: []

limits:
  # The largest message, its metadata included, as sent. At most a quarter of the memory.
  message_size: 5MiB
  # The process's own memory, heap and stacks: buffers are cut to size from it and the Go runtime's soft limit stays
  # within it. Pages of mapped files belong to the kernel and are not counted. From about 100MiB on some
  # of it is spent on speed: garbage is collected less often. Connections, topics, subscriptions and other objects
  # may use five eighths of it; further ones are refused.
  memory: 32MiB
  # Connections of Pulsar clients at once. Each is charged to limits.memory: 13KiB, or 37KiB with TLS.
  connections: 1000
  # Of these, from one address other than this machine's own.
  connections_per_address: 250
  # With auth.enabled, topics that one role may have made, each partition counted; what is deleted counts no more.
  # Superusers have no such limit.
  topics_per_role: 1000
  # And durable subscriptions.
  subscriptions_per_role: 5000

topics:
  # Producers and consumers create topics that are missing.
  auto_create: true
  # With so many partitions, 0 for topics without.
  auto_partitions: 0
  # And the tenant and namespace, if these are missing. Without it only public/default is there from the start.
  auto_create_namespaces: false
  # How often quota, trimming and idle topics are looked after.
  backlog_check_interval: 5s
  # Drops what a producer sends again, by its name and sequence id, on every topic.
  deduplication: false
  # Clients may publish and acknowledge in transactions. Switched off, what is open still ends when its time is over.
  transactions: true
  # When a delayed message is due. absolute: at the time that it names, as in Pulsar. relative: as long after its arrival
  # as that time lies after its publishing, which is right whatever a sensor's clock says.
  delayed_delivery: absolute
  # Policies of tiered storage and of groups of storage nodes, which one broker does not have, are refused. true keeps
  # them, without any effect and with a warning, so that a script that sets up the cloud runs here unchanged.
  ignore_unsupported_policies: false

# Namespaces that are there from the start, as "tenant/namespace": {key: value}. A key that is named here is the file's:
# changing it over HTTP is refused. All else can be set there, and a topic's own policy beats its namespace's.
#   ttl             messages that no consumer has acknowledged for so long expire, but not for the uplink. 0s: never
#   retention       acknowledged messages stay readable for so long
#   retention_size  and up to so many bytes of each topic; either of the two may stand alone
#   quota           bytes that each topic may hold unacknowledged, within storage.quota
#   when_full       at that quota: hold, fail or drop-oldest. Default: storage.when_full
#   deduplication   in place of topics.deduplication
namespaces: {}

schemas:
  # Which schemas may follow those that a topic has, unless its namespace or the topic itself says otherwise: FULL,
  # BACKWARD, FORWARD, FULL_TRANSITIVE, BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE, ALWAYS_COMPATIBLE or
  # ALWAYS_INCOMPATIBLE.
  compatibility: FULL
  # Producers and consumers may bring new schemas. Without it only administrators may.
  auto_update: true
  # Producers without a schema are refused on topics that have one.
  required: false

uplink:
  # The cloud cluster, pulsar://HOST:PORT or pulsar+ssl://HOST:PORT. Empty: no uplink.
  url: ""
  # How this device proves to the cloud who it is: by one of the ways below, or by none. The files are read again for
  # each connection, so they can be renewed in place. One that is missing, torn or does not match leaves in force what
  # was there before; status says so.
  auth:
    # The token itself, never written here: ${NAME} takes it from the environment.
    token: ""
    # Or a file that holds it.
    token_file: ""
    tls:
      # Or a certificate of this device, with pulsar+ssl: PEM, the chain behind it if there is one.
      cert_file: ""
      # And its key, PEM without a password.
      key_file: ""
    basic:
      # Or a user.
      user: ""
      # With a password, never written here: ${NAME} takes it from the environment.
      password: ""
      # Or with a file that holds it.
      password_file: ""
    oauth2:
      # Or tokens from an issuer, by OAuth2's client credentials. Empty: the issuer that the key file names.
      issuer: ""
      # What the tokens are to be for, if the issuer wants to know.
      audience: ""
      # Scopes to ask for, separated by blanks, beside those of the key file.
      scope: ""
      # The key file as Pulsar's own clients take it: JSON with client_id and client_secret.
      key_file: ""
  tls:
    # Certificates that the cloud's own is checked against, with pulsar+ssl. Empty: those of the operating system. Read
    # again as those above are.
    ca_file: ""
    # The name that the cloud's certificate has to be for, and that a proxy on the way is told (SNI). Empty: the host in
    # uplink.url. For a tunnel, where that is another one.
    server_name: ""
  # Bytes per second to the cloud, retries included. 0: no limit, but a drain gives way to local publishers.
  rate_limit: 0
  # How a backlog leaves. This suits links of up to about 100 Mbit/s; docs/uplink.md has values for faster ones.
  batch:
    # Messages in a batch at most.
    messages: 100
    # Bytes that a batch aims at, before compression. One of unlike messages may have twice that, or 192KiB.
    size: 32KiB
    # Batches on their way at first; a link that has room gets up to six times the bytes. More than by default may need
    # a higher limits.memory: an error says how high.
    in_flight: 6
  # For how long the cloud certainly remembers what a producer that is away has sent: less than
  # brokerDeduplicationProducerInactivityTimeoutMinutes there, which is 6h. After a longer absence the end of a topic is
  # read back before what was on its way goes again.
  dedup_window: 5h
  data_cap:
    # Bytes that the link may carry per month in both directions, counted as a provider does: whole IP packets, including
    # TLS and retransmissions. At the cap all connections close until the next month. 0: no cap. Otherwise at least 1MiB.
    monthly: 0
    # Day of the month on which the data cap resets, 1 to 31. Shorter months use their last day.
    reset_day: 1
  # Times of day during which the link may be used, in the machine's time zone: 22:00-06:00, or several ranges separated
  # by commas. Empty: always.
  schedule: ""
  # What goes where; changed by SIGHUP too. Each route has
  #   from         a topic, or a pattern: topic or tenant/namespace/topic, with * for one or more characters within a
  #                part. All partitions of a topic match.
  #   to           the topic in the cloud, with {edge}, {tenant}, {namespace}, {topic}, and {1}, {2} … for what the
  #                stars stood for. Default: {tenant}/{namespace}/{topic}
  #   forward      stored, the default: every message. acknowledged: what a local subscription has acknowledged, in
  #                order; a gap waits.
  #   subscription with acknowledged, the name of that subscription
  #   compression  of what is sent: none (the default), lz4 or zstd
  #   provenance   properties added to each message: none, id (the default, one short property) or full
  #   order        fifo, the default: all in order. live-first: after an outage new messages go at once, and what waited
  #                behind them; each of both in order, and each message says which it was (property wayside.lane)
  #   mix_ordering_keys  true lets messages of different ordering keys share a batch, better for the link. A Key_Shared
  #                subscription in the cloud then hands a key's messages to whoever gets the batch. Default: false
  #   dead_letter_topic  the local topic for messages that the cloud will never take, written like to.
  #                Default: {tenant}/{namespace}/wayside.dlq
  #   apply_ttl    true lets the time to live of namespaces and topics drop what waits for the cloud too. Default: false
  #   rate_limit   bytes per second of all the route's topics together, beside the one above. 0, the default: no limit
  #   name         names the route's place in each topic: under another name it begins anew, at the earliest message.
  #                Default: made of from
  routes: []
  # What comes down: topics of the cloud, each through a durable subscription there. Each downlink has
  #   from          one topic of the cloud, all its partitions: topic or tenant/namespace/topic, no pattern
  #   to            the local topic, with {edge}, {tenant}, {namespace}, {topic}. Default: {tenant}/{namespace}/{topic}
  #   subscription  its name in the cloud, with {edge}. Two devices must not share one. Default: wayside.{edge}
  #   start         where it begins the first time: latest (the default), with what is published from then on, or
  #                 earliest, with the oldest message there
  # What came down is not sent up again, and what this edge sent up does not come down.
  downlinks: []

log:
  # debug, info, warn or error.
  level: info
  # text or json, to standard error.
  format: text
