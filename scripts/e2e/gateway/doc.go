// Package gateway is the whole-gateway test: a randomized test of the built broker with all features on.
//
// A seed selects a configuration and a schedule of steps, which the test logs. Half of the seeds have a commit delay.
// The test has three parts:
//
//   - Bystanders are well-behaved clients of every protocol, each with its own role, address and topics.
//     They publish numbered messages, receive them, and reconnect periodically. Some of their topics are
//     routed to a cloud, or are the source of a rule or the target of a downlink, by name or by MQTT filter.
//     Others administer the broker through the local socket and with a dashboard session.
//   - Disturbances are misbehaving clients and injected faults. The clients open many connections, send
//     large messages, stall, abandon stored objects or lack permissions. The faults include outages, a slow
//     link, kills and a full disk. An operator also edits routes, downlinks, rules, mappings, listeners and
//     quotas, switches priority and schema_file, manages users and restores backups.
//     Several disturbances run at the same time.
//   - Invariants are checked throughout, and again after the disturbances have ended.
//
// In the code, a site is the broker under test with its files and its cloud. A step is one run of a
// disturbance, and an actor executes it. A stream is the message sequence of one bystander.
//
// # Invariants
//
//  1. Every acknowledged message arrives once and in order. Only an overflow under drop-oldest may lose any:
//     each that a route loses has its own index in a gap record, and the others are counted. No gap record lists
//     a message that has arrived. Only a restore may repeat messages in the cloud, and no more than are
//     counted. It sends one record to the gap topic, and may deliver messages late that the original has dropped.
//     No message from a client without permission arrives. A local subscriber may get a message with QoS 1
//     again, with DUP or after a restart. At the end, no retained value is older than an acknowledged message.
//  2. Every bystander is served within 10 seconds, or 60 during a flood. A flood continues while a bystander has
//     waited for more than 5 seconds, so that its end does not hide a stall. A store with less than 256 MiB of room
//     has no such limits, but must serve every bystander after the disturbances. A bystander may also wait while
//     health reports one of these causes:
//     the store is full and the bystander's topic has a backlog; several other roles have filled the
//     memory with stored objects and the bystander keeps creating more; or another program has filled
//     the disk.
//  3. The broker starts within seconds, and exits only when the test stops it.
//  4. Anonymous memory stays below twice limits.memory plus 16 MiB. The broker survives in a cgroup of twice
//     limits.memory plus 64 MiB, to which the size of a small disk is added, because that is a tmpfs. If no cgroup can
//     be created, the log says "NOT CHECKED".
//  5. The bytes written to disk are proportional to the clients' traffic, and the log stays short.
//  6. After the disturbances, the backlog drains and connections close without intervention.
//  7. No subscription that an edit has left without a reader retains new messages.
//  8. Health reports no problem for more than a minute after its cause has ended.
//  9. Routes are invisible locally: subscribers, readers, rule results and retained values equal those of a model
//     that knows no routes. Each cloud topic gets exactly the messages that a filter for it has selected, in order
//     for each MQTT topic unless its priority changes. The exact model needs one step at a time, so each seed
//     also runs routes_test.go.
//  10. Of a retained stream with store_qos0: false, the disk holds at most one message per shutdown.
//  11. A restricted user neither receives nor publishes outside its filters. A removed user is disconnected.
//     A client without credentials is admitted only from loopback.
//  12. Guessing a password is limited, and blocks only new logins of that user from that address. The
//     local owner can always administer.
//  13. Health does not call a slow link offline. This is checked until the first outage, restart or large
//     routed message.
//  14. After the disturbances, the cloud gets a new status record.
//  15. A small disk that another program fills while no client publishes costs no unacknowledged message.
//  16. The backlog of an mqtt route is compressed. One route is paused until the disturbances end, and they begin
//     only once its queue is compressed. Other queues reach that size in a few seconds of an outage.
//
// # Adding a feature
//
// Add the feature's configuration and its variants to edits_test.go. If it carries messages, add a
// bystander to bystanders_test.go. Add the ways in which a client can abuse it to disturbances_test.go.
// The parts for MQTT filters are in filters_test.go, those for authentication in access_test.go, and those
// for the slow link and the options of routes in link_test.go. losses_test.go accounts for losses and duplicates.
//
// The tests in buffers_test.go, collector_test.go, connections_test.go and fulldisk_test.go use the same
// helpers for fixed scenarios.
package gateway
