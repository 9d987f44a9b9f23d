package doctor

import "context"

// checkKafka checks where Kafka clients are directed, how they send passwords, and whether an
// abandoned group can fill the quota for good.
func (d *doctor) checkKafka(ctx context.Context) {
	if !d.KafkaEnabled() {
		return
	}
	d.checkAdvertisedHost(ctx, "kafka", d.Kafka.Advertised, "correct kafka.advertised, or leave it empty so that clients get the local address of their connection")
	if d.Auth.Enabled && d.Listen.Kafka != "" {
		d.report(Note, "kafka", "SASL PLAIN sends passwords and tokens unencrypted on listen.kafka", "use listen.kafka_tls on a network that you do not trust")
	}
	if d.Kafka.GroupExpiry == 0 {
		d.report(Note, "kafka", "consumer groups never expire, so the backlog of an abandoned one can fill storage.quota", "set kafka.group_expiry, or delete unused groups")
	}
}
