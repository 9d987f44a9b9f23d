package topics

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
)

// lookupRoutes registers topic lookup, which clients with an http:// service URL use. The result is
// always this broker, and listener names are ignored.
//
// The status is 404 for a missing namespace or a partition index out of range. Unlike LOOKUP in the
// binary protocol, it is also 404 for a missing topic if automatic creation is disabled.
func (s *topicService) lookupRoutes(rt *rest.Router) {
	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		path := "GET /lookup/v2/topic/" + domain + "/{tenant}/{namespace}/{topic}"
		rt.Handle(path, rest.Lookup, s.lookup)
		rt.Handle(path+"/bundle", rest.Lookup, s.lookupBundle)
	}
}

// lookupData is the lookup result of Pulsar 4.0.7. BrokerURLSSL is deprecated and always empty.
type lookupData struct {
	BrokerURL    string `json:"brokerUrl"`
	BrokerURLTLS string `json:"brokerUrlTls,omitempty"`
	HTTPURL      string `json:"httpUrl"`
	HTTPURLTLS   string `json:"httpUrlTls,omitempty"`
	NativeURL    string `json:"nativeUrl"`
	BrokerURLSSL string `json:"brokerUrlSsl"`
}

func (s *topicService) lookup(r *http.Request) (any, error) {
	name, err := rest.TopicName(r)
	if err != nil {
		return nil, err
	}

	if err := s.Broker.Lookup(name); err != nil {
		return nil, err
	}

	_, known, err := s.Broker.Describe(name)
	if err == nil && !known && !s.Broker.AutoCreates(name) {
		err = edge.ErrTopicNotFound
	}

	if err != nil {
		return nil, rest.Reword(err, edge.ErrTopicNotFound, "Topic not found %s", name)
	}

	a := s.Addresses(r)

	return lookupData{
		BrokerURL:    a.PulsarURL(),
		BrokerURLTLS: a.PulsarTLSURL(),
		HTTPURL:      a.PlainHTTPURL(),
		HTTPURLTLS:   a.HTTPSURL(),
		NativeURL:    a.PulsarURL(),
	}, nil
}

func (s *topicService) lookupBundle(r *http.Request) (any, error) {
	name, err := rest.TopicName(r)
	if err != nil {
		return nil, err
	}

	if err := s.Broker.Lookup(name); err != nil {
		return nil, err
	}

	bundle, err := s.TopicBundle(name)

	return rest.Text(bundle), err
}
