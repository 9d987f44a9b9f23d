package remote

import (
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestClassify(t *testing.T) {
	for _, c := range []struct {
		err  error
		want ErrorClass
		text string
	}{
		{errors.New("connection error"), ClassUnreachable, "the cloud cannot be reached: connection error"},
		{errors.New("request timed out"), ClassUnreachable, "the cloud does not answer: request timed out"},
		{pulsar.ErrProducerClosed, ClassUnreachable, "the cloud cannot be reached: producer already been closed"},
		{
			errors.New("server error: ProducerBusy: Producer with name 'x' is already connected to topic"),
			ClassUnreachable,
			"an earlier connection still holds the producer's name (Producer with name 'x' is already connected to topic)",
		},
		{errors.New("server error: ProducerBusy: Topic reached max same address producers limit"), ClassRefused,
			"a limit of the cloud is reached; raise it, or remove what uses it up (Topic reached max same address producers limit)"},
		{errors.New("server error: ConsumerBusy: Topic reached max consumers limit"), ClassRefused,
			"a limit of the cloud is reached; raise it, or remove what uses it up (Topic reached max consumers limit)"},
		{errors.New("server error: UnknownError: Exceed maximum number of topics in namespace."), ClassRefused,
			"a limit of the cloud is reached; raise it, or remove what uses it up (Exceed maximum number of topics in namespace.)"},
		{errors.New("server error: ConsumerBusy: Subscription is of different type"), ClassRefused,
			"other consumers use the cloud subscription; give the downlink its own (Subscription is of different type)"},
		{errors.New("server error: SubscriptionNotFound: no"), ClassRefused,
			"the subscription does not exist in the cloud and is not created automatically; create it there (no)"},
		{
			errors.New("server error: PersistenceError: Not enough bookies"),
			ClassUnreachable,
			"the cloud's storage has failed (Not enough bookies)",
		},
		{
			errors.New("server error: UnknownError: oops"),
			ClassUnreachable,
			"the cloud answers with UnknownError (oops)",
		},
		{errors.New("TooManyRequests"), ClassUnreachable, "the cloud is overloaded and limits requests"},
		{
			&net.OpError{
				Op:  "dial",
				Err: &net.DNSError{Err: "read udp: connection refused", Name: "cloud.example", Server: "127.0.0.53:53"},
			},
			ClassUnreachable,
			"the cloud cannot be reached: the host name cloud.example cannot be resolved, because the DNS server 127.0.0.53:53 is unreachable or failing",
		},
		{
			&net.OpError{Op: "dial", Err: &net.DNSError{Err: "no such host", Name: "cloud.example", IsNotFound: true}},
			ClassUnreachable,
			"the cloud cannot be reached: the host name cloud.example does not exist in DNS",
		},
		{
			errors.New("server error: ServiceNotReady: loading\nat java.lang"),
			ClassUnreachable,
			"the cloud is not ready (loading)",
		},
		{errors.New("server error: AuthorizationError: Client is not authorized to Produce"), ClassRefused,
			"the cloud does not allow producing to this topic (Client is not authorized to Produce); " +
				"a permission is missing, or the token may be revoked"},
		{errors.New("AuthorizationError"), ClassRefused,
			"the cloud does not allow producing to this topic; a permission is missing, or the token may be revoked"},
		{
			errors.New("server error: TopicNotFound: "),
			ClassRefused,
			"the namespace or topic does not exist in the cloud and is not created automatically",
		},
		{
			errors.New("server error: ProducerBlockedQuotaExceededError: full"),
			ClassRefused,
			"the cloud topic is over its backlog quota (full)",
		},
		{errors.New("server error: TopicTerminatedError: over"), ClassRefused, "the cloud topic is terminated (over)"},
		{errors.New("MetadataError"), ClassUnreachable, "the cloud cannot serve the topic at the moment"},
		{errors.New("server error: MetadataError: Namespace bundle a/b/0x0_0xf is being unloaded"), ClassUnreachable,
			"the cloud cannot serve the topic at the moment (Namespace bundle a/b/0x0_0xf is being unloaded)"},
		{
			errors.New(
				`server error: ServiceNotReady: {"errorMsg":"Namespace not found","reqId":7, "remote":"b:1", "local":"p:2"}`),
			ClassRefused,
			"the namespace or topic does not exist in the cloud and is not created automatically (Namespace not found)",
		},
		{errors.New("server error: MetadataError: Encryption is required in t"), ClassRefused,
			"the cloud topic has encryptionRequired, which the uplink cannot satisfy even with encrypted messages; turn it off"},
		{
			errors.New("server error: AuthenticationError: no"),
			ClassCredentials,
			"the cloud does not accept the credentials (no)",
		},
		{pulsar.ErrMessageTooLarge, ClassPoison, "the message exceeds the cloud's size limit"},
		{
			fmt.Errorf("encryptedPayload exceeds MaxMessageSize, size: 7, MaxMessageSize: 5"),
			ClassPoison,
			"the message exceeds the cloud's size limit",
		},
		{
			errors.Join(pulsar.ErrSchema,
				errors.New("get schema version fail, err: server error: IncompatibleSchema: no")),
			ClassPoison,
			"the cloud topic has an incompatible schema (no)",
		},
		{
			errors.Join(pulsar.ErrSchema, errors.New("get schema version fail, err: request timed out")),
			ClassUnreachable,
			"the cloud does not answer: request timed out",
		},
	} {
		if got := Classify(c.err); got != c.want {
			t.Errorf("%v: %d, want %d", c.err, got, c.want)
		}

		if got := DescribeError(c.err, ""); got != c.text {
			t.Errorf("%v: %q, want %q", c.err, got, c.text)
		}
	}

	got := DescribeError(errors.New("connection error"), "no route to host")
	if got != "the cloud cannot be reached: no route to host" {
		t.Error(got)
	}
}
