package http

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// maxQueryProperties bounds the properties in the query of one request.
const maxQueryProperties = 100

// rawResponse is the response to POST /publish.
type rawResponse struct {
	Topic     string `json:"topic"`
	MessageID string `json:"messageId"`
	Duplicate bool   `json:"duplicate,omitempty"`
	Hint      string `json:"hint,omitempty"`
}

// normalizeURL rewrites /publish/persistent://tenant/namespace/topic, whose empty path segment no
// route can match, to /publish/persistent/tenant/namespace/topic. It escapes the slashes of /publish/a/b
// and /publish/a/b/c/d, so that the response explains the invalid topic name. It leaves other URLs unchanged.
func normalizeURL(u *url.URL) {
	name, ok := strings.CutPrefix(u.EscapedPath(), "/publish/")
	hasDomain := strings.HasPrefix(strings.TrimPrefix(name, "non-"), edge.Persistent)
	slashes := strings.Count(name, "/")
	isInvalidName := slashes == 1 || (slashes > 2 && !hasDomain)
	if ok && isInvalidName && !strings.HasSuffix(name, "/") {
		u.RawPath = "/publish/" + strings.ReplaceAll(name, "/", "%2F")
	}

	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		prefix := "/publish/" + domain + "://"
		if strings.HasPrefix(u.Path, prefix) && strings.HasPrefix(u.EscapedPath(), prefix) {
			u.Path = strings.Replace(u.Path, "://", "/", 1)
			u.RawPath = strings.Replace(u.RawPath, "://", "/", 1)
		}
	}
}

// publishRaw publishes the body of r as one message. Everything that can refuse the message is
// checked before the body is read.
func (s *Service) publishRaw(r *request) (any, error) {
	meta, producerName, err := parseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}

	hint := s.mqttHint(r)
	meta.ProducerName = new(cmp.Or(producerName, unnamedProducer))
	meta.PublishTime = new(uint64(s.opts.Clock().UnixMilli()))
	header, err := wire.Build(meta, nil)
	if err != nil {
		return nil, err
	}

	if err := s.checkSize(r.topic, int64(len(header)), max(r.ContentLength, 0)); err != nil {
		return nil, err
	}

	p, err := s.addRawProducer(r, meta.PartitionKey, producerName)
	if err != nil {
		return nil, err
	}
	defer p.close()

	entry, lease, err := s.bodies.read(r, header, func(entry []byte) int64 { return int64(len(entry)) + entryOverhead })
	if err != nil {
		return nil, err
	}

	if err := s.checkSize(r.topic, int64(len(header)), int64(len(entry)-len(header))); err != nil {
		// the length may have been unknown
		lease.Release()
		return nil, err
	}

	wire.UpdateChecksum(entry)

	ctx, cancel := context.WithTimeout(r.ctx, s.opts.Timeout)
	defer cancel()

	outcome := p.publish(entry, lease)
	id, err := s.await(ctx, outcome)
	if err != nil {
		return nil, err
	}

	r.stored = 1

	return rawResponse{Topic: p.topic.String(), MessageID: id, Duplicate: outcome.receipt.Duplicate, Hint: hint}, nil
}

// mqttHint returns advice if the topic of r may be meant as an MQTT topic, because its namespace does not exist.
func (s *Service) mqttHint(r *request) string {
	l := &s.layout
	if !l.On || s.broker.Catalog().HasNamespace(r.topic.NamespaceName()) {
		return ""
	}

	return fmt.Sprintf("to publish to the MQTT topic %s/%s, use /publish/%s?key=%[1]s/%[2]s",
		r.topic.NamespaceName(), r.topic.Local,
		strings.TrimPrefix(l.Default.NamespaceName()+"/"+l.Default.Local, "public/default/"))
}

// addRawProducer adds a producer to the topic of r or to one of its partitions. It creates a missing
// topic if the policies allow that.
func (s *Service) addRawProducer(r *request, key *string, producerName string) (*producer, error) {
	ctx, cancel := context.WithTimeout(r.ctx, s.opts.Timeout)
	defer cancel()

	partitions, err := s.broker.PartitionMetadata(ctx, r.topic, broker.CreateIfMissing)
	if err != nil {
		return nil, err
	}

	turn := 0
	if partitions > 0 {
		turn = int(s.turn.Add(1) & math.MaxInt32)
	}

	return s.addProducer(ctx, r, route(r.topic, partitions, key, producerName, turn), producerName, nil)
}

// parseQuery returns the message metadata and the producer name in the query of a request.
func parseQuery(raw string) (meta *pulsarpb.MessageMetadata, producerName string, err error) {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return nil, "", badRequest("The query is invalid: %v", err)
	}

	if query.Has("producer") != query.Has("sequence") {
		return nil, "", badRequest("The parameters producer and sequence must be used together")
	}

	meta = &pulsarpb.MessageMetadata{SequenceId: new(uint64)}
	for name, values := range query {
		if slices.ContainsFunc(values, func(value string) bool { return !utf8.ValidString(value) }) {
			return nil, "", badRequest("Parameter %.64q is not valid UTF-8", name)
		}

		if len(values) > 1 && name != "property" {
			return nil, "", badRequest("Parameter %.64q is repeated", name)
		}

		switch value := values[0]; name {
		case "key":
			if value != "" {
				meta.PartitionKey = &value
			}
		case "property":
			meta.Properties, err = parseProperties(values)
		case "event_time":
			meta.EventTime, err = parseNumber(name, value)
		case "sequence":
			meta.SequenceId, err = parseNumber(name, value)
		case "producer":
			producerName = value
			if value == "" || len(value) > maxProducerName {
				err = badRequest("Parameter producer must have 1 to %d bytes", maxProducerName)
			}
		default:
			err = badRequest(
				"Parameter %.64q is unknown: use key, property=NAME=VALUE, event_time, producer or sequence, "+
					"and send the message as the body", name)
		}

		if err != nil {
			return nil, "", err
		}
	}

	return meta, producerName, nil
}

func parseProperties(pairs []string) ([]*pulsarpb.KeyValue, error) {
	if len(pairs) > maxQueryProperties {
		return nil, badRequest("The query has %d properties, but the maximum is %d", len(pairs), maxQueryProperties)
	}

	properties := make([]*pulsarpb.KeyValue, len(pairs))
	for i, pair := range pairs {
		name, value, ok := strings.Cut(pair, "=")
		if !ok || name == "" {
			return nil, badRequest("Property %.64q is not NAME=VALUE", pair)
		}

		if slices.ContainsFunc(properties[:i], func(p *pulsarpb.KeyValue) bool { return p.GetKey() == name }) {
			return nil, badRequest("Property %.64q is repeated", name)
		}

		properties[i] = &pulsarpb.KeyValue{Key: &name, Value: &value}
	}

	return properties, nil
}

func parseNumber(name, value string) (*uint64, error) {
	n, err := strconv.ParseUint(value, 10, 63)
	if err != nil {
		return nil, badRequest("%s must be an integer from 0 to 2^63-1, got %.64q", name, value)
	}

	return &n, nil
}
