package tenancy

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"

	"wayside/edge/admin/rest"
)

// namespacePropertyRoutes registers the properties of namespaces. PUT merges into the existing
// ones.
func (s *namespaceService) namespacePropertyRoutes(rt *rest.Router) {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	rt.Handle("GET"+ns+"properties", rest.TenantAdmin, func(r *http.Request) (any, error) {
		return s.updateProperties(r, nil)
	})
	rt.Handle("PUT"+ns+"properties", rest.TenantAdmin, func(r *http.Request) (any, error) {
		properties, err := rest.DecodeProperties(r)
		if err == nil {
			_, err = s.updateProperties(r, func(current map[string]string) { maps.Copy(current, properties) })
		}
		return nil, err
	})
	rt.Handle("DELETE"+ns+"properties", rest.TenantAdmin, func(r *http.Request) (any, error) {
		_, err := s.updateProperties(r, func(current map[string]string) { clear(current) })
		return nil, err
	})
	rt.Handle("PUT"+ns+"property/{key}/{value}", rest.TenantAdmin, func(r *http.Request) (any, error) {
		_, err := s.updateProperties(r, func(current map[string]string) { current[r.PathValue("key")] = r.PathValue("value") })
		return nil, err
	})
	rt.Handle("GET"+ns+"property/{key}", rest.TenantAdmin, s.namespaceProperty(nil))
	rt.Handle("DELETE"+ns+"property/{key}", rest.TenantAdmin, s.namespaceProperty(func(current map[string]string, key string) { delete(current, key) }))
}

// namespaceProperty returns a handler that applies change, if not nil, to one property. It answers
// with the previous value, unquoted as in Pulsar.
func (s *namespaceService) namespaceProperty(change func(map[string]string, string)) rest.Handler {
	return func(r *http.Request) (any, error) {
		key := r.PathValue("key")
		previous, err := s.updateProperties(r, nil)
		value, ok := previous[key]
		if err == nil && ok && change != nil {
			_, err = s.updateProperties(r, func(current map[string]string) { change(current, key) })
		}
		if !ok {
			return rest.Empty{}, err
		}
		return rest.Text(value), err
	}
}

// updateProperties applies change, if not nil, to the properties of a namespace and returns them.
func (s *namespaceService) updateProperties(r *http.Request, change func(map[string]string)) (map[string]string, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	var nsData namespaceData
	read := func(stored []byte) error {
		if err := json.Unmarshal(stored, &nsData); err != nil {
			return fmt.Errorf("read stored data of namespace %s: %w", ns, err)
		}
		nsData.Properties = rest.NonNilMap(nsData.Properties)
		return nil
	}
	if change == nil {
		stored, _ := s.Broker.Catalog().NamespaceData(ns)
		err = read(stored)
		return nsData.Properties, err
	}
	err = s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.Broker.Catalog().UpdateNamespaceData(ctx, ns, func(stored []byte) ([]byte, error) {
			if err := read(stored); err != nil {
				return nil, err
			}
			change(nsData.Properties)
			return rest.Marshal(nsData)
		})
	})
	if err != nil {
		return nil, err // the change may still be running and write k
	}
	return nsData.Properties, nil
}
