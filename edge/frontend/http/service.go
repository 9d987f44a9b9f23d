package http

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
	"wayside/edge/pattern"
)

// Service holds the state that publish requests share. It is safe for concurrent use.
type Service struct {
	opts       rest.Host
	broker     *broker.Broker
	ctx        context.Context // ends all requests
	bodies     *bodyReader
	publishers publishers
	layout     pattern.Layout // the topics of MQTT messages

	decoding chan struct{} // semaphore of one; parsed schemas and JSON values are large
	turn     atomic.Uint32 // selects the partition of messages without a key

	stats edge.Counters[Status]
}

// New returns a Service whose requests fail once h.Aborted is done.
func New(h rest.Host) *Service {
	return &Service{
		opts: h, broker: h.Broker, ctx: h.Aborted, bodies: newBodyReader(h), decoding: make(chan struct{}, 1),
		publishers: publishers{clients: h.Clients.FrontEnd(rest.ProtocolHTTP), byKey: map[publisherKey]*publisher{}},
	}
}

// Shutdown implements rest.Service. Requests end by themselves.
func (s *Service) Shutdown(context.Context) error { return nil }

// Register adds the routes to rt. It may be called for several routers.
func (s *Service) Register(rt *rest.Router) {
	rt.Rewrite(normalizeURL)
	const topic = "/{tenant}/{namespace}/{topic}"
	rt.HandleData("POST /publish/{topic}", rest.Authenticated, s.handler(s.publishRaw))
	rt.HandleData("POST /publish"+topic, rest.Produce, s.handler(s.publishRaw))

	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		rt.HandleData("POST /publish/"+domain+topic, rest.Produce, s.handler(s.publishRaw))
		rt.HandleData("POST /topics/"+domain+topic, rest.Produce, s.handler(s.publishJSON))
		rt.HandleData("POST /topics/"+domain+topic+"/partitions/{partition}", rest.Produce, s.handler(s.publishJSON))
	}
}

// Status returns a snapshot of the counters.
func (s *Service) Status() Status {
	status := s.stats.Load()
	status.Connections = s.opts.Connections()
	return status
}

// request is one publish request in progress.
type request struct {
	*http.Request
	ctx   context.Context // has the client's role, and outlives the client's connection
	conn  *http.ResponseController
	topic edge.TopicName

	stored int // the number of stored messages
}

// handler returns the handler that authorizes a request, calls publish and sends its value as JSON.
func (s *Service) handler(publish func(*request) (any, error)) rest.DataHandler {
	return func(w http.ResponseWriter, r *http.Request) (err error) {
		req := &request{Request: r, ctx: rest.OnBehalfOf(s.ctx, r, rest.Role(r)), conn: http.NewResponseController(w)}
		var value any
		if req.topic, err = s.authorize(r); err == nil {
			defer func() { s.publishers.done(r, req.topic, req.stored, err) }()

			value, err = publish(req)
		}

		_ = req.conn.SetWriteDeadline(time.Now().Add(s.opts.Timeout)) // an upload may outlast the server's deadline
		var body []byte
		if err == nil {
			body, err = rest.Marshal(value)
		}

		if err != nil {
			s.stats.Update(func(total *Status) { total.Failures++ })
			hint := s.mqttHint(req)
			if hint != "" && rest.Status(err) == http.StatusNotFound && strings.HasPrefix(r.URL.Path, "/publish/") {
				return rest.Errorf(http.StatusNotFound, "Namespace %s not found; %s", req.topic.NamespaceName(), hint)
			}

			return explain(err, req.topic)
		}

		rest.WriteBody(w, http.StatusOK, "application/json", append(body, '\n'))

		return nil
	}
}

// authorize returns the topic of r, if its client may publish to it.
func (s *Service) authorize(r *http.Request) (name edge.TopicName, err error) {
	if r.PathValue("tenant") == "" {
		name, err = edge.ParseTopicName(r.PathValue("topic"))
	} else {
		name, err = rest.TopicName(r)
	}

	if err != nil {
		return name, err
	}

	return name, s.broker.Authorizer().AllowProduce(rest.Role(r), "Produce", name)
}

// explain adapts the status and the reason of an error of the core to a client that publishes.
func explain(err error, name edge.TopicName) error {
	if errors.As(err, new(*rest.Error)) || errors.Is(err, edge.ErrUnauthorized) { // the router adds role and topic
		return err
	}

	status := rest.Status(err)
	reason := err.Error()
	switch {
	case errors.Is(err, edge.ErrQuotaHold), errors.Is(err, edge.ErrQuotaFail):
		reason = "The message was not stored, because the backlog quota of " + name.String() +
			" is exceeded: retry later"
	case errors.Is(err, edge.ErrInvalidTopicName):
		reason += "; to publish to an MQTT topic, use /publish/mqtt?key=NAME"
	case errors.Is(err, edge.ErrNotAllowed):
		status = http.StatusBadRequest // 405 would blame the method
	case errors.Is(err, edge.ErrLimit):
		status = http.StatusServiceUnavailable
	case status >= http.StatusInternalServerError, status == http.StatusNotFound:
		return rest.TopicError(err, name) // the text of err may name files
	}

	if errors.As(err, new(*edge.HintError)) {
		reason = rest.Reason(err)
	}

	return &rest.Error{Status: status, Reason: reason, Cause: err}
}

func badRequest(format string, args ...any) error {
	return rest.Errorf(http.StatusBadRequest, format, args...)
}
