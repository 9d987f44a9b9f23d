package tenancy

import (
	"net/http"
	"slices"

	"wayside/edge/admin/rest"
)

// clusterRoutes registers the endpoints of the only cluster. No other cluster can be created,
// because nothing would replicate to it. Creating this cluster fails with 409, which setup scripts
// expect.
func (s *service) clusterRoutes(rt *rest.Router) {
	rt.Handle("GET /admin/v2/clusters", rest.Authenticated, constant([]string{s.Cluster}))
	rt.Handle("GET /admin/v2/clusters/{cluster}", rest.Superuser, s.getCluster)
	rt.Handle("PUT /admin/v2/clusters/{cluster}", rest.Superuser, s.putCluster)

	// A single broker has no resource groups, failure domains or peer clusters.
	rt.Handle("GET /admin/v2/resourcegroups", rest.Superuser, constant([]string{}))
	rt.Handle("GET /admin/v2/clusters/{cluster}/failureDomains", rest.Superuser, constant(struct{}{}))
	rt.Handle("GET /admin/v2/clusters/{cluster}/peers", rest.Superuser, func(r *http.Request) (any, error) {
		_, err := s.getCluster(r)
		return rest.Empty{}, err
	})
}

// clusterData is Pulsar's ClusterData without the TLS settings for clients.
type clusterData struct {
	ServiceURL            string `json:"serviceUrl"`
	ServiceURLTLS         string `json:"serviceUrlTls,omitempty"`
	BrokerServiceURL      string `json:"brokerServiceUrl"`
	BrokerServiceURLTLS   string `json:"brokerServiceUrlTls,omitempty"`
	ClientTLSEnabled      bool   `json:"brokerClientTlsEnabled"`
	AllowInsecure         bool   `json:"tlsAllowInsecureConnection"`
	ClientTLSWithKeyStore bool   `json:"brokerClientTlsEnabledWithKeyStore"`
}

func (s *service) getCluster(r *http.Request) (any, error) {
	if r.PathValue("cluster") != s.Cluster {
		return nil, rest.Errorf(http.StatusNotFound, "Cluster does not exist")
	}

	a := s.Addresses(r)

	return clusterData{
		ServiceURL:          a.PlainHTTPURL(),
		ServiceURLTLS:       a.HTTPSURL(),
		BrokerServiceURL:    a.PulsarURL(),
		BrokerServiceURLTLS: a.PulsarTLSURL(),
	}, nil
}

func (s *service) putCluster(r *http.Request) (any, error) {
	if _, err := rest.DecodeBody(r, &struct{}{}); err != nil {
		return nil, err
	}

	if r.PathValue("cluster") == s.Cluster {
		return nil, rest.Errorf(http.StatusConflict, "Cluster already exists")
	}

	return nil, rest.Errorf(http.StatusPreconditionFailed,
		"This broker is the only member of cluster %s and supports no other cluster", s.Cluster)
}

// otherClusters returns the elements of clusters that are not this broker's cluster.
func (s *service) otherClusters(clusters []string) []string {
	return slices.DeleteFunc(slices.Clone(clusters), func(c string) bool { return c == s.Cluster })
}
