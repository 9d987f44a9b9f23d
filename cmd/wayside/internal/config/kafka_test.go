package config

import (
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

func TestKafkaErrorsHavePositions(t *testing.T) {
	const both = "listen: {kafka: \":9092\", kafka_tls: \":9093\"}\ntls: {cert_file: c, key_file: k}\n"
	for _, c := range []struct{ name, text, want string }{
		{
			"namespace without a tenant",
			"kafka: {namespace: plant}\n",
			`f.yaml:1:20: kafka.namespace: "plant" is not TENANT/NAMESPACE`,
		},
		{
			"Kafka's listener syntax",
			"kafka: {advertised: \"PLAINTEXT://a:9092\"}\n",
			`f.yaml:1:21: kafka.advertised: "PLAINTEXT://a:9092" is neither a host nor HOST:PORT`,
		},
		{"invalid port", "kafka: {advertised: \"a:70000\"}\n", "f.yaml:1:21: kafka.advertised: "},
		{
			"one port for two listeners",
			both + "kafka: {advertised: \"a:19092\"}\n",
			"f.yaml:3:21: kafka.advertised: port 19092 cannot stand for both",
		},
		{
			"TLS without a certificate",
			"listen: {kafka_tls: \":9093\"}\ntls: {key_file: k}\n",
			"f.yaml:1:21: listen.kafka_tls: requires tls.cert_file",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmdtest.ChdirWithConfig(t, c.text)
			_, err := Load("f.yaml", nil, cmdtest.Env())
			if err == nil {
				t.Fatal("the configuration is accepted")
			}

			if lines := exit.Lines(err); len(lines) != 1 || !strings.HasPrefix(lines[0], c.want) {
				t.Errorf("got %q, want one line that starts with %q", lines, c.want)
			}
		})
	}
}
