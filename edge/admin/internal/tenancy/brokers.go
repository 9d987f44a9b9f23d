package tenancy

import (
	"net/http"
	"slices"
	"strconv"

	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// pulsarVersion is the Pulsar release whose API this broker implements. Some tools check it.
const pulsarVersion = "4.0.7"

// brokerRoutes registers the broker list, the leader, the version and the configuration. This
// broker is the only member of any cluster name. configuration/runtime returns the Pulsar settings
// that have an equivalent here; pulsar-admin reads the cluster name from it.
func (s *service) brokerRoutes(rt *rest.Router) {
	rt.Handle("GET /admin/v2/brokers", rest.Superuser, s.listBrokers)
	rt.Handle("GET /admin/v2/brokers/{cluster}", rest.Superuser, s.listBrokers)
	rt.Handle("GET /admin/v2/brokers/leaderBroker", rest.Superuser, s.leaderBroker)
	rt.Handle("GET /admin/v2/brokers/configuration/runtime", rest.Superuser, s.runtimeConfiguration)
	rt.Handle("GET /admin/v2/brokers/configuration", rest.Superuser,
		constant([]string{autoSubscriptions, sheddingExclusions}))
	rt.Handle("GET /admin/v2/brokers/configuration/values", rest.Superuser, s.dynamicSettings)
	rt.Handle("POST /admin/v2/brokers/configuration/{name}/{value}", rest.Superuser, s.updateSetting)
	rt.Handle("DELETE /admin/v2/brokers/configuration/{name}", rest.Superuser, s.updateSetting)
	rt.Handle("GET /admin/v2/brokers/version", rest.Authenticated, constant(rest.Text(pulsarVersion)))
}

// unimplementedBrokerPaths are Pulsar endpoints that would otherwise match brokers/{cluster}.
var unimplementedBrokerPaths = []string{"internal-configuration", "backlog-quota-check", "shutdown"}

func (s *service) listBrokers(r *http.Request) (any, error) {
	if slices.Contains(unimplementedBrokerPaths, r.PathValue("cluster")) {
		return nil, rest.ErrNotFound
	}

	return []string{s.BrokerID(r)}, nil
}

func (s *service) leaderBroker(r *http.Request) (any, error) {
	return struct {
		ServiceURL string `json:"serviceUrl"`
		BrokerID   string `json:"brokerId"`
	}{s.Addresses(r).HTTPURL(), s.BrokerID(r)}, nil
}

func (s *service) runtimeConfiguration(*http.Request) (any, error) {
	o := s.Broker.Options()
	auto := s.Broker.Catalog().Policies(catalog.BrokerScope).AutoSubscriptions

	return map[string]string{
		autoSubscriptions:                   strconv.FormatBool(auto == nil || auto.Allow),
		"clusterName":                       s.Cluster,
		"maxMessageSize":                    strconv.Itoa(o.MaxMessageSize),
		"allowAutoTopicCreation":            strconv.FormatBool(o.AutoCreate),
		"brokerDeduplicationEnabled":        strconv.FormatBool(o.Deduplication),
		"forceDeleteNamespaceAllowed":       "false",
		"forceDeleteTenantAllowed":          "false",
		"maxUnackedMessagesPerConsumer":     strconv.Itoa(o.UnackedPerConsumer),
		"maxUnackedMessagesPerSubscription": strconv.Itoa(o.UnackedPerSubscription),
	}, nil
}

// These are the settings that can be changed over HTTP. All others come from the configuration file.
const (
	autoSubscriptions = "allowAutoSubscriptionCreation"
	// sheddingExclusions accepts any value, because a single broker never sheds load.
	sheddingExclusions = "loadBalancerSheddingExcludedNamespaces"
)

func (s *service) dynamicSettings(*http.Request) (any, error) {
	all := map[string]any{}
	for _, name := range []string{autoSubscriptions, sheddingExclusions} {
		if value := passthroughValue(s.Broker.Catalog().Policies(catalog.BrokerScope), name); value != nil {
			all[name] = value
		}
	}

	return all, nil
}

// updateSetting sets a dynamic setting, or resets it if the path has no value.
func (s *service) updateSetting(r *http.Request) (any, error) {
	name := r.PathValue("name")
	if name != autoSubscriptions && name != sheddingExclusions {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Can't update non-dynamic configuration")
	}

	value := r.PathValue("value")

	return rest.Empty{}, s.Broker.UpdatePolicies(r.Context(), catalog.BrokerScope, func(p *catalog.Policies) error {
		switch allow, err := strconv.ParseBool(value); {
		case value == "":
			if name == autoSubscriptions {
				p.AutoSubscriptions = nil
			}

			setPassthroughValue(p, name, nil)

			return nil
		case name == sheddingExclusions: // The value is only stored.
		case err == nil:
			p.AutoSubscriptions = &catalog.AutoSubscriptions{Allow: allow}
		case s.ignoreUnsupported:
			s.Log.Warn("stored a setting value that has no effect", "setting", autoSubscriptions)
		default:
			return rest.Errorf(http.StatusPreconditionFailed, "%s must be true or false", autoSubscriptions)
		}

		data, err := rest.Marshal(value)
		setPassthroughValue(p, name, data)

		return err
	})
}
