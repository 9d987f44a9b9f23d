package console

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/inproc"
	"wayside/edge/topic"
)

// publishRequest is a text message to publish. The server's body limit bounds its size.
type publishRequest struct {
	Payload *string `json:"payload"` // required
	Key     string  `json:"key"`     // optional
}

// publish stores a test message and returns its ID once it is durable.
func (s *service) publish(r *http.Request, name edge.TopicName) (any, error) {
	var p publishRequest
	err := rest.DecodeStrict(r, &p, "payload", "key")
	if err == nil && p.Payload == nil {
		err = rest.Errorf(http.StatusBadRequest, "Body needs a payload, as in {\"payload\": \"hello\"}")
	}
	if err != nil {
		return nil, err
	}
	var receipt edge.Receipt
	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		peer := inproc.Peer{Addr: r.RemoteAddr, Role: rest.Role(r), ClientVersion: "wayside dashboard"}
		receipt, err = inproc.PublishOnce(r.Context(), s.Broker, t, peer, p.Key, []byte(*p.Payload))
		return err
	})
	return map[string]string{"id": receipt.Position.String()}, err
}
