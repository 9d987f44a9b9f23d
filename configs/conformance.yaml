# What the official clients' own test suites expect of a broker, where it differs from the defaults. Ports and the data
# directory are given by the script that starts it.

storage:
  # Some tests write until the quota stops them.
  quota: 1GiB

limits:
  # Some tests send a little more than this and expect to be refused.
  message_size: 1MiB
  memory: 128MiB

topics:
  # Tests invent tenants and namespaces.
  auto_create_namespaces: true
  backlog_check_interval: 1s
  # Those of the admin client set policies of tiered storage and read them back.
  ignore_unsupported_policies: true
