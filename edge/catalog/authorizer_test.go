package catalog_test

import (
	"testing"

	"wayside/edge"
	"wayside/edge/catalog"
)

func TestSuperusers(t *testing.T) {
	on := catalog.NewAuthorizer(nil, catalog.AuthorizerConfig{Enabled: true, Superusers: []string{"root"}})
	off := catalog.NewAuthorizer(nil, catalog.AuthorizerConfig{})
	for role, want := range map[string]bool{"root": true, edge.SystemPrincipal: true, "pump": false, "": false} {
		if got := on.IsSuperuser(role); got != want {
			t.Errorf("IsSuperuser(%q) = %t, want %t", role, got, want)
		}

		if !off.IsSuperuser(role) {
			t.Errorf("%q is no superuser although authorization is off", role)
		}
	}
}

func TestContextWithoutRoleBelongsToTheBroker(t *testing.T) {
	if got := catalog.RoleFrom(t.Context()); got != edge.SystemPrincipal {
		t.Errorf("role is %q", got)
	}

	if got := catalog.RoleFrom(catalog.WithRole(t.Context(), "")); got != "" {
		t.Errorf("an unauthenticated client has role %q", got)
	}
}
