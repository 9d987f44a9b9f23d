package topics

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
)

// lookupRoutes: GET /lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic} is asked by
// clients with an http:// service URL (protocol 5.2, captures curl-lookup). The answer
// is always this broker. 404 for a missing namespace, for a partition beyond the count,
// and, unlike LOOKUP of the binary protocol, for a missing topic where topics are not
// created by themselves. Listener names are ignored. Below it /bundle tells a bundle
// that exists in this answer alone.
func (s *topicService) lookupRoutes(rt *rest.Router) {
	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		path := "GET /lookup/v2/topic/" + domain + "/{tenant}/{namespace}/{topic}"
		rt.Handle(path, rest.Lookup, s.lookup)
		rt.Handle(path+"/bundle", rest.Lookup, s.bundleOf)
	}
}

// lookupData names the addresses, as Pulsar 4.0.7 does: the two TLS ones are absent
// without TLS, the last one is always there and empty.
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

func (s *topicService) bundleOf(r *http.Request) (any, error) {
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
