package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"

	"wayside/edge"
	"wayside/edge/topic"
)

// propertyRoutes: what administrators note with a topic (protocol 5.2, captures
// curl-topics). PUT adds to what is there, DELETE removes one key. A partitioned topic
// has some of its own, which its partitions do not share. Subscriptions, here on every
// partition, and namespaces have some too.
func (s *Server) propertyRoutes(domain string) {
	s.handleTopic(domain, "GET", "/properties", s.getProperties)
	s.handleTopic(domain, "PUT", "/properties", s.putProperties)
	s.handleTopic(domain, "DELETE", "/properties", s.deleteProperty)
	s.handleSubscription(domain, "GET", "/subscription/{subscription}/properties", s.subscriptionProperties)
	s.handleSubscription(domain, "PUT", "/subscription/{subscription}/properties", s.putSubscriptionProperties)
}

func (s *Server) subscriptionProperties(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	all := map[string]string{}
	return all, s.onEach(r, name, subscription, func(t *topic.Topic) error {
		properties, err := t.SubscriptionProperties(r.Context(), subscription)
		maps.Copy(all, properties)
		return err
	})
}

// putSubscriptionProperties replaces them all.
func (s *Server) putSubscriptionProperties(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	properties, err := propertiesIn(r)
	if err != nil {
		return nil, err
	}
	return nil, s.onEach(r, name, subscription, func(t *topic.Topic) error {
		return t.SetSubscriptionProperties(r.Context(), subscription, properties)
	})
}

// namespacePropertyRoutes: PUT adds to what is there, as for a topic.
func (s *Server) namespacePropertyRoutes() {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	s.handle("GET"+ns+"properties", func(r *http.Request) (any, error) {
		return s.changeNamespaceProperties(r, nil)
	})
	s.handle("PUT"+ns+"properties", func(r *http.Request) (any, error) {
		properties, err := propertiesIn(r)
		if err == nil {
			_, err = s.changeNamespaceProperties(r, func(have map[string]string) { maps.Copy(have, properties) })
		}
		return nil, err
	})
	s.handle("DELETE"+ns+"properties", func(r *http.Request) (any, error) {
		_, err := s.changeNamespaceProperties(r, func(have map[string]string) { clear(have) })
		return nil, err
	})
	s.handle("PUT"+ns+"property/{key}/{value}", func(r *http.Request) (any, error) {
		_, err := s.changeNamespaceProperties(r, func(have map[string]string) { have[r.PathValue("key")] = r.PathValue("value") })
		return nil, err
	})
	s.handle("GET"+ns+"property/{key}", s.namespaceProperty(nil))
	s.handle("DELETE"+ns+"property/{key}", s.namespaceProperty(func(have map[string]string, key string) { delete(have, key) }))
}

// namespaceProperty answers the value that one had, bare as the reference does.
func (s *Server) namespaceProperty(change func(map[string]string, string)) handler {
	return func(r *http.Request) (any, error) {
		key := r.PathValue("key")
		had, err := s.changeNamespaceProperties(r, nil)
		value, ok := had[key]
		if err == nil && ok && change != nil {
			_, err = s.changeNamespaceProperties(r, func(have map[string]string) { change(have, key) })
		}
		if !ok {
			return empty{}, err
		}
		return text(value), err
	}
}

// changeNamespaceProperties lets change, if not nil, edit what is noted with a namespace,
// and answers what is noted.
func (s *Server) changeNamespaceProperties(r *http.Request, change func(map[string]string)) (map[string]string, error) {
	ns, err := s.existing(r)
	if err != nil {
		return nil, err
	}
	var k kept
	read := func(stored []byte) error {
		if err := json.Unmarshal(stored, &k); err != nil {
			return fmt.Errorf("read what is stored of %s: %w", ns, err)
		}
		k.Properties = dictionary(k.Properties)
		return nil
	}
	if change == nil {
		stored, _ := s.broker.Catalog().NamespaceData(ns)
		err = read(stored)
		return k.Properties, err
	}
	err = s.broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.broker.Catalog().UpdateNamespaceData(ctx, ns, func(stored []byte) ([]byte, error) {
			if err := read(stored); err != nil {
				return nil, err
			}
			change(k.Properties)
			return encode(k)
		})
	})
	if err != nil {
		return nil, err // the change may still be running and write k
	}
	return k.Properties, nil
}

// scalar is a property's value; numbers and booleans are kept as text.
type scalar string

// UnmarshalJSON refuses lists and objects.
func (v *scalar) UnmarshalJSON(data []byte) error {
	var text string
	if json.Unmarshal(data, &text) == nil {
		*v = scalar(text)
		return nil
	}
	if data[0] == '{' || data[0] == '[' {
		return errors.New("a property is a string")
	}
	*v = scalar(data)
	return nil
}

// propertiesIn reads a body of properties, none if there is no body.
func propertiesIn(r *http.Request) (map[string]string, error) {
	var in map[string]scalar
	if _, err := body(r, &in); err != nil {
		return nil, err
	}
	properties := make(map[string]string, len(in))
	for k, v := range in {
		properties[k] = string(v)
	}
	return properties, nil
}

func (s *Server) getProperties(r *http.Request, name edge.TopicName) (any, error) {
	if _, ok := s.broker.Catalog().Partitions(name); ok {
		properties, err := s.broker.Catalog().PartitionProperties(name)
		if properties == nil && err == nil {
			return empty{}, nil
		}
		return properties, err
	}
	var properties map[string]string
	err := s.withTopic(r.Context(), name, func(t *topic.Topic) error {
		properties = t.Properties()
		return nil
	})
	return dictionary(properties), err
}

func (s *Server) putProperties(r *http.Request, name edge.TopicName) (any, error) {
	properties, err := propertiesIn(r)
	if err != nil {
		return nil, err
	}
	return nil, s.changeProperties(r, name, func(have map[string]string) { maps.Copy(have, properties) })
}

func (s *Server) deleteProperty(r *http.Request, name edge.TopicName) (any, error) {
	key := r.URL.Query().Get("key")
	return nil, s.changeProperties(r, name, func(have map[string]string) { delete(have, key) })
}

func (s *Server) changeProperties(r *http.Request, name edge.TopicName, change func(map[string]string)) error {
	if _, ok := s.broker.Catalog().Partitions(name); ok {
		return s.broker.Catalog().ChangePartitionProperties(r.Context(), name, change)
	}
	return s.withTopic(r.Context(), name, func(t *topic.Topic) error {
		return t.ChangeProperties(r.Context(), change)
	})
}
