package config

import (
	"fmt"
	"strings"

	"wayside/cmd/wayside/internal/units"
	"wayside/uplink"
)

// validate looks at what only several values together tell.
func (s *Loaded) validate() []FieldError {
	var found []FieldError
	report := func(path, format string, args ...any) {
		found = append(found, FieldError{s.origin(path), path, fmt.Sprintf(format, args...)})
	}
	if s.Storage.FileLimit != 0 && s.Storage.FileLimit < s.Storage.Quota {
		report("storage.file_limit", "%s is less than storage.quota, %s", units.FormatSize(s.Storage.FileLimit), units.FormatSize(s.Storage.Quota))
	}
	if s.Limits.MessageSize > s.Limits.Memory/4 {
		report("limits.message_size", "%s is more than a quarter of limits.memory, %s", units.FormatSize(s.Limits.MessageSize), units.FormatSize(s.Limits.Memory))
	}
	if minimum := s.Uplink.InFlight * max(s.Uplink.BatchSize*memoryPerByte, s.Uplink.BatchCount*memoryPerMessage); minimum > s.Limits.Memory {
		report("limits.memory", "%s is too little for uplink.batch, which needs %dMiB", units.FormatSize(s.Limits.Memory), (minimum-1)>>20+1)
	}
	s.checkListeners(report)
	s.checkAuth(report)
	s.checkUplink(report)
	return found
}

func (s *Loaded) checkUplink(report func(path, format string, args ...any)) {
	u := s.Uplink
	_, urlGiven := s.origins["uplink.url"]
	switch {
	case len(u.Routes) > 0 && !urlGiven:
		report("uplink.routes", "leads nowhere, set uplink.url (\"\" keeps the routes at rest)")
	case len(u.Downlinks) > 0 && !urlGiven:
		report("uplink.downlinks", "come from nowhere, set uplink.url (\"\" keeps them at rest)")
	case u.URL != "" && len(u.Routes)+len(u.Downlinks) == 0:
		report("uplink.url", "is set, but uplink.routes names nothing to forward, and uplink.downlinks nothing to fetch")
	}
	if len(u.Routes)+len(u.Downlinks) > 0 {
		s.checkRoutes(report)
	}
	s.checkUplinkAuth(report)
}

// checkListeners sees to it that addresses differ, and that TLS has what it needs.
func (s *Loaded) checkListeners(report func(path, format string, args ...any)) {
	taken, byTLS := map[string]string{}, ""
	for _, d := range s.Listeners() {
		if other := taken[d.Address]; other != "" && !strings.HasSuffix(d.Address, ":0") {
			report(d.Key, "%s is the address of %s too", d.Address, other)
		}
		taken[d.Address] = d.Key
		if d.TLS {
			byTLS = d.Key
		}
	}
	if s.Listen.Pulsar == "" && s.Listen.PulsarTLS == "" {
		report("listen.pulsar", "is empty, and so is listen.pulsar_tls: no client could connect")
	}
	for _, f := range []struct{ path, value string }{{"tls.cert_file", s.TLS.CertFile}, {"tls.key_file", s.TLS.KeyFile}} {
		if byTLS != "" && f.value == "" {
			report(byTLS, "wants %s beside it", f.path)
		}
	}
	for _, f := range []struct{ path, value string }{
		{"tls.cert_file", s.TLS.CertFile}, {"tls.key_file", s.TLS.KeyFile}, {"tls.client_ca_file", s.TLS.ClientCAFile},
	} {
		if byTLS == "" && f.value != "" {
			report(f.path, "has no use without listen.pulsar_tls or listen.admin_tls")
		}
	}
}

// checkAuth sees to it that clients can come in, and that nobody only seems to be kept out.
func (s *Loaded) checkAuth(report func(path, format string, args ...any)) {
	a := &s.Auth
	if a.Enabled && a.Anonymous+a.SecretKeyFile+a.PublicKeyFile+a.JWKSFile+a.JWKSURL+a.PasswordFile+s.TLS.ClientCAFile == "" {
		report("auth.enabled", "lets nobody in: set auth.token, auth.basic, tls.client_ca_file or auth.anonymous_role")
	}
	if a.Metrics && !a.Enabled {
		report("auth.authenticate_metrics", "requires auth.enabled: true")
	}
	s.checkJWKS(report)
	if _, isSet := s.origins["auth.enabled"]; isSet {
		return
	}
	for _, f := range []struct{ path, value string }{
		{"auth.anonymous_role", a.Anonymous}, {"auth.token.secret_key_file", a.SecretKeyFile}, {"auth.token.public_key_file", a.PublicKeyFile},
		{"auth.token.jwks_file", a.JWKSFile}, {"auth.token.jwks_url", a.JWKSURL},
		{"auth.basic.htpasswd_file", a.PasswordFile}, {"auth.superuser_roles", strings.Join(a.Superusers, ",")},
	} {
		if f.value != "" {
			report(f.path, "has no use without auth.enabled: true")
		}
	}
}

func (s *Loaded) checkJWKS(report func(path, format string, args ...any)) {
	const useless = "has no use without auth.token.jwks_file or auth.token.jwks_url"
	switch a := &s.Auth; {
	case a.JWKSFile != "" && a.JWKSURL != "":
		report("auth.token.jwks_url", "and auth.token.jwks_file are both set, keep one")
	case a.JWKSFile+a.JWKSURL != "":
		if a.Audience == "" {
			report("auth.token.audience", "is needed with a key set, or tokens that are meant for other services would count here")
		}
	case a.Audience != "":
		report("auth.token.audience", useless)
	case a.Issuer != "":
		report("auth.token.issuer", useless)
	}
}

// uplinkAuthMethods are the groups of keys by which the uplink can prove who it is, each with the key
// that it cannot do without.
var uplinkAuthMethods = []struct{ group, must string }{
	{"uplink.auth.token_file", "uplink.auth.token_file"},
	{"uplink.auth.token", "uplink.auth.token"},
	{"uplink.auth.tls.", "uplink.auth.tls.cert_file"},
	{"uplink.auth.basic.", "uplink.auth.basic.user"},
	{"uplink.auth.oauth2.", "uplink.auth.oauth2.key_file"},
}

// checkUplinkAuth sees to it that there is one way, and that nothing of it is missing.
func (s *Loaded) checkUplinkAuth(report func(path, format string, args ...any)) {
	set := map[string]bool{}
	var order []string
	for _, k := range uplinkFields() {
		if k.decodeList == nil && k.get(&s.Config) != "" {
			set[k.path] = true
			order = append(order, k.path)
		}
	}
	before := ""
	for _, way := range uplinkAuthMethods {
		for _, path := range order {
			if path != way.group && !(strings.HasSuffix(way.group, ".") && strings.HasPrefix(path, way.group)) {
				continue
			}
			if before != "" {
				report(path, "and %s are both set, keep one", before)
			}
			if !set[way.must] {
				report(path, "wants %s beside it", way.must)
			}
			before = path
			break
		}
	}
	switch u := &s.Uplink; {
	case u.CertFile != "" && u.KeyFile == "":
		report("uplink.auth.tls.cert_file", "wants uplink.auth.tls.key_file beside it")
	case u.Password != "" && u.PasswordFile != "":
		report("uplink.auth.basic.password", "and uplink.auth.basic.password_file are both set, keep one")
	case u.User != "" && u.Password+u.PasswordFile == "":
		report("uplink.auth.basic.user", "wants uplink.auth.basic.password_file beside it")
	}
	if s.Uplink.URL == "" || strings.HasPrefix(s.Uplink.URL, "pulsar+ssl://") {
		return
	}
	for _, path := range []string{"uplink.auth.tls.cert_file", "uplink.tls.ca_file", "uplink.tls.server_name"} {
		if set[path] {
			report(path, "has no use with %s, which is not pulsar+ssl://", s.Uplink.URL)
		}
	}
}

// checkRoutes has the uplink itself look at the routes and downlinks: each alone, so that the place
// of a mistake is known, then all together for names and loops.
func (s *Loaded) checkRoutes(report func(path, format string, args ...any)) {
	o := UplinkOptions(&s.Config, "edge")
	if s.Edge.ID != "" {
		o.EdgeID = s.Edge.ID
	}
	valid := true
	for i := range o.Routes {
		single := o
		single.Routes, single.Downlinks, single.SelfAddresses = o.Routes[i:i+1], nil, nil
		for _, text := range uplinkErrors(single) {
			valid = false
			report(fmt.Sprintf("uplink.routes[%d]", i), "%s", text)
		}
	}
	for i := range o.Downlinks {
		single := o
		single.Routes, single.Downlinks, single.SelfAddresses = nil, o.Downlinks[i:i+1], nil
		for _, text := range uplinkErrors(single) {
			valid = false
			report(fmt.Sprintf("uplink.downlinks[%d]", i), "%s", text)
		}
	}
	if !valid {
		return
	}
	for _, text := range uplinkErrors(o) {
		path := "uplink.routes"
		if strings.HasPrefix(text, "downlink ") {
			path = "uplink.downlinks"
		}
		report(path, "%s", text)
	}
}

// uplinkErrors are the texts of everything that is wrong with the options.
func uplinkErrors(o uplink.Options) []string {
	err := uplink.ValidateRoutes(o)
	if err == nil {
		return nil
	}
	var all []string
	for line := range strings.Lines(err.Error()) {
		all = append(all, strings.TrimSpace(line))
	}
	return all
}
