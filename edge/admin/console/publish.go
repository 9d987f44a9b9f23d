package console

import (
	"crypto/rand"
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/inproc"
	"wayside/edge/topic"
	"wayside/wire/pulsarpb"
)

// publishRequest is a text message to publish. The server's body limit bounds its size.
type publishRequest struct {
	Payload *string `json:"payload"` // required
	Key     string  `json:"key"`     // optional
	QoS     *uint8  `json:"qos"`     // optional; 0 to 2, for MQTT subscribers
	Retain  bool    `json:"retain"`  // optional; makes it the retained message of the MQTT topic Key
}

// properties returns the message properties that carry the MQTT fields.
func (p *publishRequest) properties() (list []*pulsarpb.KeyValue) {
	if p.QoS != nil {
		list = append(list, &pulsarpb.KeyValue{Key: new("mqtt.qos"), Value: new(strconv.Itoa(int(*p.QoS)))})
	}

	if p.Retain {
		list = append(list, &pulsarpb.KeyValue{Key: new(edge.RetainProperty), Value: new("1")})
	}

	return list
}

// Endpoint POST /wayside/messages (produce): Publishes one message and returns its `id` once it is durable. The
// optional fields `qos` (0 to 2) and `retain` apply to MQTT subscribers. The message does not count as a report of an
// [expected sensor](docs/operations/monitoring.md#silent-sensors).
// Input: `{"payload": "text", "key": "..."}`.

// publish stores a test message and returns its ID once it is durable. It does not count as a sensor's report.
func (s *service) publish(r *http.Request, name edge.TopicName) (any, error) {
	var p publishRequest
	err := rest.DecodeStrict(r, &p, "payload", "key", "qos", "retain")
	if err == nil && p.Payload == nil {
		err = rest.Errorf(http.StatusBadRequest, "Body needs a payload, as in {\"payload\": \"hello\"}")
	}

	if err != nil {
		return nil, err
	}

	if p.QoS != nil && *p.QoS > 2 {
		return nil, rest.Errorf(http.StatusBadRequest, "Field qos must be 0, 1 or 2")
	}

	var receipt edge.Receipt
	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		peer := inproc.Peer{Addr: r.RemoteAddr, Role: rest.Role(r), ClientVersion: "wayside dashboard"}
		producer := edge.DashboardProducerPrefix + rand.Text()[:8] // concurrent producers need distinct names
		receipt, err = inproc.PublishOnce(r.Context(), s.Broker, t, peer, producer, p.Key, []byte(*p.Payload),
			p.properties()...)

		return err
	})

	return map[string]string{"id": receipt.Position.String()}, err
}
