package admin

import (
	"net/http"

	"wayside/edge"
)

// absentRoutes: what is asked about things that a single broker does not have. It answers
// that there are none, as the reference does where nobody has made any.
func (s *Server) absentRoutes() {
	for path, none := range map[string]any{
		"/clusters/{cluster}/peers":                             empty{},
		"/clusters/{cluster}/failureDomains":                    struct{}{},
		"/resourcegroups":                                       []string{},
		"/persistent/{tenant}/{namespace}/{topic}/offload":      map[string]string{"status": "NOT_RUN", "lastError": ""},
		"/persistent/{tenant}/{namespace}/{topic}/shadowSource": empty{},
	} {
		s.handle("GET /admin/v2"+path, func(*http.Request) (any, error) { return none, nil })
	}
	const replicated = "/subscription/{subscription}/replicatedSubscriptionStatus"
	s.handleSubscription(edge.Persistent, "GET", replicated, func(_ *http.Request, name edge.TopicName, _ string) (any, error) {
		status := map[string]bool{}
		for _, n := range s.each(name) {
			status[n.String()] = false
		}
		return status, nil
	})
	s.handleSubscription(edge.Persistent, "POST", replicated, func(r *http.Request, _ edge.TopicName, _ string) (any, error) {
		on := false
		if _, err := body(r, &on); err != nil || !on {
			return nil, err
		}
		return nil, refuse(http.StatusNotImplemented, "Subscriptions are not replicated by this broker")
	})
}
