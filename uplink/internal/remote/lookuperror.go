package remote

import (
	"reflect"
	"strings"
	"sync"

	"github.com/apache/pulsar-client-go/pulsar/log"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

// lookupError is the cloud's answer to a failed LOOKUP or PARTITIONED_METADATA request of the official client.
type lookupError struct{ BrokerError }

// lookupErrors restores the answers to the failed lookups of one official client. It is safe for concurrent use.
//
// The client returns only the error code of such an answer. If a Pulsar proxy has answered PARTITIONED_METADATA with
// a failed LOOKUP_RESPONSE, it drops the code too. But it passes the whole answer to its logger before it returns.
// Asking again on a Conn would cost a handshake for each retry of each refused topic.
type lookupErrors struct {
	mu     sync.Mutex
	topics map[string]*watchedTopic // only those with a request in progress
}

type watchedTopic struct {
	requests int
	answer   *lookupError // the latest, or nil
}

// watch must precede a request that looks up topic. The caller must pass its result to restore exactly once,
// and use the returned error instead.
func (l *lookupErrors) watch(topic string) (restore func(error) error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.topics == nil {
		l.topics = map[string]*watchedTopic{}
	}

	if l.topics[topic] == nil {
		l.topics[topic] = &watchedTopic{}
	}

	w := l.topics[topic]
	w.requests++

	return func(err error) error {
		l.mu.Lock()
		defer l.mu.Unlock()

		if w.requests--; w.requests == 0 {
			delete(l.topics, topic)
		}

		if err != nil && w.answer != nil && hidesAnswer(err) {
			return w.answer
		}

		return err
	}
}

// hidesAnswer reports whether err is what the client returns instead of the answer to a lookup.
func hidesAnswer(err error) bool {
	_, isBareCode := pulsarpb.ServerError_value[err.Error()]
	return isBareCode || strings.HasPrefix(err.Error(), "no partitioned metadata for topic")
}

// record keeps an answer, which may be nil, for the requests in progress on topic.
func (l *lookupErrors) record(topic string, answer *lookupError) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if w := l.topics[topic]; w != nil && answer != nil {
		w.answer = answer
	}
}

// receivedPartitions is the format of the client's debug line whose arguments are a topic and the result of its
// PARTITIONED_METADATA request.
const receivedPartitions = "Got topic{%s} partitioned metadata response: %+v"

// observePartitions takes the arguments of receivedPartitions. The type of result is in an internal package.
func (c *client) observePartitions(topic, result any) {
	name, _ := topic.(string)
	value := reflect.Indirect(reflect.ValueOf(result))
	if value.Kind() != reflect.Struct {
		return
	}

	if field := value.FieldByName("Response"); field.IsValid() {
		if command, ok := reflect.TypeAssert[proto.Message](field); ok {
			c.lookupErrors.record(name, c.failedLookup(command))
		}
	}
}

// observeFields takes the fields of a log line. Only the line about a failed LOOKUP has an error code.
func (c *client) observeFields(fields log.Fields) {
	if code, ok := fields["error"].(protoreflect.Enum); ok {
		topic, _ := fields["topic"].(string)
		message, _ := fields["message"].(string)
		c.lookupErrors.record(topic, &lookupError{*c.pool.newError(pulsarpb.ServerError(code.Number()), message)})
	}
}

// observeNotReady takes a received command. The client closes its connection when a lookup fails with ServiceNotReady,
// so that answer is the cause of whatever else fails on it.
func (c *client) observeNotReady(command proto.Message) {
	if answer := c.failedLookup(command); answer != nil && answer.code == pulsarpb.ServerError_ServiceNotReady {
		c.pool.setHint(DescribeError(answer, ""), false)
	}
}

// failedLookup returns the error in a response to either kind of lookup, or nil.
func (c *client) failedLookup(command proto.Message) *lookupError {
	if r := convertCommand(command, pulsarpb.BaseCommand_LOOKUP_RESPONSE).GetLookupTopicResponse(); r != nil &&
		r.Error != nil {
		return &lookupError{*c.pool.newError(r.GetError(), r.GetMessage())}
	}

	r := convertCommand(command, pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE).GetPartitionMetadataResponse()
	if r != nil && r.Error != nil {
		return &lookupError{*c.pool.newError(r.GetError(), r.GetMessage())}
	}

	return nil
}
