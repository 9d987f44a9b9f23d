# Settings that the official clients' test suites expect. scripts/e2e/clients/run sets the ports and the data
# directory.

storage:
  # Some tests publish until they reach the quota.
  quota: 1GiB

limits:
  # Some tests send a little more than this and expect to be refused.
  message_size: 1MiB
  memory: 128MiB

topics:
  # Tests use arbitrary tenants and namespaces.
  auto_create_namespaces: true
  backlog_check_interval: 1s
  transactions: true
  # The admin tests set tiered storage policies and read them back.
  ignore_unsupported_policies: true
