package remote

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// maxRedirects bounds the redirects of one lookup, as in the official clients.
const maxRedirects = 20

// BrokerSet finds the brokers that own topics and holds one connection to each. It is not
// safe for concurrent use.
type BrokerSet struct {
	pool    *Pool
	ctx     context.Context // closes all connections when it is canceled
	host    string          // the host of the service URL that answered, as host:port
	service *Conn           // the connection to host
	conns   map[brokerAddress]*Conn
	dialed  []string // the advertised addresses that it has tried to connect to directly
}

// brokerAddress is a broker's host:port and whether it is reached through the service URL.
type brokerAddress struct {
	host    string
	proxied bool
}

// OpenBrokerSet connects to the first host of the service URL that answers. The caller must close
// the set.
func (p *Pool) OpenBrokerSet(ctx context.Context) (*BrokerSet, error) {
	conn, err := p.handshake(ctx)
	if err != nil {
		return nil, err
	}

	host := p.hosts[conn.host]

	return &BrokerSet{
		pool:    p,
		ctx:     ctx,
		host:    host,
		service: conn,
		conns:   map[brokerAddress]*Conn{{host: host}: conn},
	}, nil
}

// FailOver makes the next connection prefer another host of the service URL after a request
// that began at since has failed with err. It covers a host that accepts connections but
// cannot serve them, and does nothing while other traffic passes.
func (s *BrokerSet) FailOver(err error, since time.Time) {
	if pool, host := s.pool, s.service.host; Classify(err) == ClassUnreachable && pool.Breaker.SilentSince(since) {
		pool.host.CompareAndSwap(int32(host), int32((host+1)%len(pool.hosts)))
	}
}

// AwaitEnd blocks until the connection to the service URL is closed, or has missed two keepalives.
func (s *BrokerSet) AwaitEnd() {
	for err := error(nil); err == nil; {
		_, err = s.service.Next()
	}
}

// Close closes all connections.
func (s *BrokerSet) Close() { s.Retain(nil) }

// Retain closes all connections except those in keep.
func (s *BrokerSet) Retain(keep map[*Conn]bool) {
	for address, c := range s.conns {
		if !keep[c] {
			c.close()
			delete(s.conns, address)
		}
	}
}

// Partitions returns the number of partitions of a topic, 0 if it is not partitioned.
func (s *BrokerSet) Partitions(topic string) (int, error) {
	n, err := s.partitionCount(topic)
	if n > maxSourcePartitions {
		return 0, &BrokerError{pulsarpb.ServerError_NotAllowedError,
			fmt.Sprintf("the topic has %d partitions and a downlink reads at most %d; name a single partition",
				n, maxSourcePartitions)}
	}

	return int(n), err
}

// partitionCount is like Partitions, but has no limit.
func (s *BrokerSet) partitionCount(topic string) (uint32, error) {
	c := s.service
	reply, err := c.Request(&pulsarpb.CommandPartitionedTopicMetadata{Topic: &topic, RequestId: c.RequestID()},
		pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE)
	if err != nil {
		return 0, err
	}

	r := reply.GetPartitionMetadataResponse()
	if r.GetResponse() == pulsarpb.CommandPartitionedTopicMetadataResponse_Failed {
		return 0, c.pool.newError(r.GetError(), r.GetMessage())
	}

	return r.GetPartitions(), nil
}

// Lookup returns a connection to the broker that owns a topic. The set owns the connection.
func (s *BrokerSet) Lookup(topic string) (*Conn, error) {
	c := s.service
	authoritative := false
	for range maxRedirects {
		q := &pulsarpb.CommandLookupTopic{
			Topic:         &topic,
			RequestId:     c.RequestID(),
			Authoritative: proto.Bool(authoritative),
		}
		if s.pool.cfg.Listener != "" {
			q.AdvertisedListenerName = &s.pool.cfg.Listener
		}

		reply, err := c.Request(q, pulsarpb.BaseCommand_LOOKUP_RESPONSE)
		if err != nil {
			return nil, err
		}

		r := reply.GetLookupTopicResponse()
		if r.GetResponse() == pulsarpb.CommandLookupTopicResponse_Failed {
			return nil, c.pool.newError(r.GetError(), r.GetMessage())
		}

		if c, err = s.connect(r); err != nil || r.GetResponse() == pulsarpb.CommandLookupTopicResponse_Connect {
			return c, err
		}

		authoritative = r.GetAuthoritative()
	}

	return nil, fmt.Errorf("lookup of %s was redirected %d times", topic, maxRedirects)
}

// advertisedAddress returns the broker that a lookup response names. service is the host of the
// service URL that the lookup began at.
func (p *Pool) advertisedAddress(r *pulsarpb.CommandLookupTopicResponse, service string) (brokerAddress, error) {
	advertised := r.GetBrokerServiceUrl()
	if strings.HasPrefix(p.cfg.URL, "pulsar+ssl:") {
		advertised = r.GetBrokerServiceUrlTls()
	}

	hosts, err := Hosts(advertised)
	if err != nil {
		return brokerAddress{},
			fmt.Errorf("lookup returned the broker URL %.100q; check the cloud's advertised listeners", advertised)
	}

	return brokerAddress{host: hosts[0], proxied: r.GetProxyThroughServiceUrl() && hosts[0] != service}, nil
}

// connect returns the connection to the broker that a lookup response names.
func (s *BrokerSet) connect(r *pulsarpb.CommandLookupTopicResponse) (*Conn, error) {
	address, err := s.pool.advertisedAddress(r, s.host)
	if err != nil {
		return nil, err
	}

	if c := s.conns[address]; c != nil {
		return c, nil
	}

	if len(s.conns) >= maxBrokers {
		return nil, errors.New("the topic's partitions are spread over too many brokers; name a single partition")
	}

	o := dialOptions{address: address.host}
	if address.proxied {
		o = dialOptions{address: s.host, proxyTo: address.host}
	} else {
		s.dialed = append(s.dialed, address.host)
	}

	if o.authData, err = s.pool.auth.GetData(); err != nil {
		return nil, s.pool.explain(err, o.address)
	}

	c, err := s.pool.dialBroker(s.ctx, o)
	if err != nil {
		return nil, s.pool.explain(err, o.address)
	}

	s.conns[address] = c

	return c, nil
}

// Limits of one downlink, which bound its memory.
const (
	maxSourcePartitions = 1024
	maxBrokers          = 64
)

// GetSchema fetches a schema over a separate connection. It returns nil if the cloud does not have
// the version.
func (p *Pool) GetSchema(ctx context.Context, topic string, version []byte) (*edge.Schema, error) {
	brokers, err := p.OpenBrokerSet(ctx)
	if err != nil {
		return nil, err
	}
	defer brokers.Close()

	c := brokers.service
	reply, err := c.Request(&pulsarpb.CommandGetSchema{RequestId: c.RequestID(), Topic: &topic, SchemaVersion: version},
		pulsarpb.BaseCommand_GET_SCHEMA_RESPONSE)
	if err != nil {
		return nil, err
	}

	r := reply.GetGetSchemaResponse()
	switch {
	case r.ErrorCode != nil && r.GetErrorCode() != pulsarpb.ServerError_TopicNotFound:
		return nil, c.pool.newError(r.GetErrorCode(), r.GetErrorMessage())
	case r.ErrorCode != nil || r.Schema == nil:
		return nil, nil
	}

	s := &edge.Schema{Name: r.Schema.GetName(), Type: int32(r.Schema.GetType()), Data: r.Schema.GetSchemaData()}
	for _, property := range r.Schema.GetProperties() {
		if s.Properties == nil {
			s.Properties = map[string]string{}
		}

		s.Properties[property.GetKey()] = property.GetValue()
	}

	return s, nil
}
