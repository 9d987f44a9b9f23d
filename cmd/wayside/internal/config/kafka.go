package config

import (
	"fmt"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/frontend/kafka"
)

// Kafka is the kafka section. It has no effect without a Kafka listener.
type Kafka struct {
	Namespace   string        // tenant/namespace
	Advertised  string        // empty: the local address of each connection
	GroupExpiry time.Duration // 0: never
}

func kafkaFields() []field[*Config] {
	return []field[*Config]{
		bind("kafka.namespace", stringType("TENANT/NAMESPACE", checkNamespaceName), func(c *Config) *string { return &c.Kafka.Namespace }),
		bind("kafka.advertised", stringType("a host or HOST:PORT", checkKafkaAdvertised), func(c *Config) *string { return &c.Kafka.Advertised }),
		bind("kafka.group_expiry", durationType(0, maxAge), func(c *Config) *time.Duration { return &c.Kafka.GroupExpiry }),
	}
}

func checkNamespaceName(s string) error {
	if tenant, local, _ := strings.Cut(s, "/"); !edge.ValidPart(tenant) || !edge.ValidPart(local) {
		return fmt.Errorf("%q is not TENANT/NAMESPACE, using only letters, digits and '_-=:.'", s)
	}
	return nil
}

func checkKafkaAdvertised(s string) error {
	if err := checkNoUserInfo(s); err != nil {
		return err
	}
	if strings.ContainsAny(s, " /,") {
		return fmt.Errorf("%q is neither a host nor HOST:PORT; give one address, without a scheme", s)
	}
	_, _, err := kafka.ParseAdvertised(s)
	return err
}

// checkKafka checks the kafka section against the listeners.
func (l *Loaded) checkKafka(report func(path, format string, args ...any)) {
	_, port, _ := kafka.ParseAdvertised(l.Kafka.Advertised) // validated by checkKafkaAdvertised
	if port != 0 && l.Listen.Kafka != "" && l.Listen.KafkaTLS != "" {
		report("kafka.advertised", "port %d cannot stand for both listen.kafka and listen.kafka_tls; give only the host, or disable one listener", port)
	}
}

// KafkaEnabled reports whether a Kafka listener is configured.
func (c *Config) KafkaEnabled() bool { return c.Listen.Kafka+c.Listen.KafkaTLS != "" }

// KafkaOptions converts a validated configuration to Kafka options. The caller sets the logger, the
// authenticator and the client registry.
func KafkaOptions(c *Config) kafka.Options {
	o := kafka.DefaultOptions()
	o.Namespace, o.Advertised, o.GroupExpiry = c.Kafka.Namespace, c.Kafka.Advertised, c.Kafka.GroupExpiry
	o.MaxMessageSize = int(c.Limits.MessageSize)
	return o
}
