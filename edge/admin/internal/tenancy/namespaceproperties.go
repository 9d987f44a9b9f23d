package tenancy

import (
	"context"
	"maps"
	"net/http"

	"wayside/edge/admin/rest"
)

// namespacePropertyRoutes registers the properties of namespaces. PUT merges into the existing
// ones.
func (s *service) namespacePropertyRoutes(rt *rest.Router) {
	s.handleNamespace(rt, "GET", "/properties", func(_ *http.Request, ns string) (any, error) {
		data, err := s.namespaceData(ns)
		return data.Properties, err
	})
	s.handleNamespace(rt, "PUT", "/properties", func(r *http.Request, ns string) (any, error) {
		properties, err := rest.DecodeProperties(r)
		if err != nil {
			return nil, err
		}

		return nil, s.updateProperties(r, ns, func(current map[string]string) { maps.Copy(current, properties) })
	})
	s.handleNamespace(rt, "DELETE", "/properties", func(r *http.Request, ns string) (any, error) {
		return nil, s.updateProperties(r, ns, func(current map[string]string) { clear(current) })
	})
	s.handleNamespace(rt, "PUT", "/property/{key}/{value}", func(r *http.Request, ns string) (any, error) {
		return nil, s.updateProperties(r, ns, func(current map[string]string) {
			current[r.PathValue("key")] = r.PathValue("value")
		})
	})
	s.handleNamespace(rt, "GET", "/property/{key}", s.namespaceProperty)
	s.handleNamespace(rt, "DELETE", "/property/{key}", s.namespaceProperty)
}

// namespaceProperty answers with the value of one property, unquoted as in Pulsar. DELETE also removes it.
func (s *service) namespaceProperty(r *http.Request, ns string) (any, error) {
	key := r.PathValue("key")
	data, err := s.namespaceData(ns)
	value, ok := data.Properties[key]
	if !ok {
		return rest.Empty{}, err
	}

	if r.Method == http.MethodDelete {
		err = s.updateProperties(r, ns, func(current map[string]string) { delete(current, key) })
	}

	return rest.Text(value), err
}

func (s *service) updateProperties(r *http.Request, ns string, change func(map[string]string)) error {
	return s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.Broker.Catalog().UpdateNamespaceData(ctx, ns, func(stored []byte) ([]byte, error) {
			data, err := decodeNamespaceData(stored)
			if err != nil {
				return nil, err
			}

			change(data.Properties)

			return rest.Marshal(data)
		})
	})
}
