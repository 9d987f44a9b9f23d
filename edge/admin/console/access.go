package console

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// AccessPath tells who asks, with GET. ?topic= names a topic in full, and adds what may be
// done with it.
const AccessPath = "/admin/v2/wayside/access"

// Access is what a role may do, so that nobody is offered what would be refused.
type Access struct {
	Asked   bool   `json:"asked"`   // roles count; without, everybody may do everything
	Role    string `json:"role"`    // "" for nobody in particular
	Super   bool   `json:"super"`   // may do everything
	Produce bool   `json:"produce"` // to the topic
	Consume bool   `json:"consume"` // from it
}

func (s *service) access(r *http.Request) (any, error) {
	role := rest.Role(r)
	a := Access{Asked: s.Broker.Options().Authorize, Role: role, Super: s.Broker.Authorizer().IsSuperuser(role)}
	if topic := r.URL.Query().Get("topic"); topic != "" {
		name, err := edge.ParseTopicName(topic)
		if err != nil {
			return nil, err
		}
		a.Produce = s.Broker.Authorizer().AllowProduce(role, "", name) == nil
		a.Consume = s.Broker.Authorizer().Allow(role, "", name, catalog.Consume) == nil
	}
	return a, nil
}
