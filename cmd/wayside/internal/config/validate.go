package config

import (
	"fmt"
	"slices"
	"strings"

	"wayside/edge/units"
	"wayside/uplink"
)

// validate checks the constraints that involve more than one key.
func (l *Loaded) validate() []FieldError {
	var found []FieldError
	report := func(path, format string, args ...any) {
		found = append(found, l.Problem(path, format, args...))
	}
	if l.Storage.FileLimit != 0 && l.Storage.FileLimit < l.Storage.Quota {
		report("storage.file_limit", "%s is less than storage.quota (%s)", units.FormatSize(l.Storage.FileLimit), units.FormatSize(l.Storage.Quota))
	}
	if l.Limits.MessageSize > l.Limits.Memory/4 {
		report("limits.message_size", "%s exceeds a quarter of limits.memory (%s)", units.FormatSize(l.Limits.MessageSize), units.FormatSize(l.Limits.Memory))
	}
	if minimum := l.Uplink.InFlight * max(l.Uplink.BatchSize*memoryPerByte, l.Uplink.BatchCount*memoryPerMessage); minimum > l.Limits.Memory {
		report("limits.memory", "%s is too small for uplink.batch, which needs %dMiB", units.FormatSize(l.Limits.Memory), (minimum-1)>>20+1)
	}
	l.checkListeners(report)
	l.checkAuth(report)
	l.checkMQTT(report)
	l.checkKafka(report)
	l.checkUplink(report)
	l.checkRuleReturns(report)
	return found
}

func (l *Loaded) checkUplink(report func(path, format string, args ...any)) {
	u := l.Uplink
	_, urlGiven := l.origins["uplink.url"]
	switch {
	case len(u.Routes) > 0 && !urlGiven:
		report("uplink.routes", "requires uplink.url (set it to \"\" to disable the uplink)")
	case len(u.Downlinks) > 0 && !urlGiven:
		report("uplink.downlinks", "requires uplink.url (set it to \"\" to disable the uplink)")
	}
	if len(u.Routes)+len(u.Downlinks) > 0 {
		l.checkRoutes(report)
	}
	l.checkUplinkAuth(report)
}

// checkListeners checks that addresses are distinct and that the TLS keys match the listeners.
func (l *Loaded) checkListeners(report func(path, format string, args ...any)) {
	tlsKey, all := "", l.Listeners()
	for i, spec := range all {
		if j := slices.IndexFunc(all[:i], spec.conflictsWith); j >= 0 {
			report(spec.Key, "%s is already used by %s", spec.Address, all[j].Key)
		}
		if spec.TLS {
			tlsKey = spec.Key
		}
	}
	if l.Listen.Pulsar == "" && l.Listen.PulsarTLS == "" {
		report("listen.pulsar", "must be set unless listen.pulsar_tls is set")
	}
	for _, f := range []struct{ path, value string }{{"tls.cert_file", l.TLS.CertFile}, {"tls.key_file", l.TLS.KeyFile}} {
		if tlsKey != "" && f.value == "" {
			report(tlsKey, "requires %s", f.path)
		}
	}
	for _, f := range []struct{ path, value string }{
		{"tls.cert_file", l.TLS.CertFile}, {"tls.key_file", l.TLS.KeyFile}, {"tls.client_ca_file", l.TLS.ClientCAFile},
	} {
		if tlsKey == "" && f.value != "" {
			report(f.path, "requires a TLS listener, such as listen.pulsar_tls")
		}
	}
}

// checkAuth checks that some client can authenticate, and that no auth key is silently ignored.
func (l *Loaded) checkAuth(report func(path, format string, args ...any)) {
	a := &l.Auth
	if a.Enabled && a.Anonymous+a.SecretKeyFile+a.PublicKeyFile+a.JWKSFile+a.JWKSURL+a.PasswordFile+l.TLS.ClientCAFile == "" {
		report("auth.enabled", "requires one of auth.token, auth.basic, tls.client_ca_file or auth.anonymous_role")
	}
	if a.Metrics && !a.Enabled {
		report("auth.authenticate_metrics", "requires auth.enabled: true")
	}
	l.checkJWKS(report)
	if _, isSet := l.origins["auth.enabled"]; isSet {
		return
	}
	for _, f := range []struct{ path, value string }{
		{"auth.anonymous_role", a.Anonymous}, {"auth.token.secret_key_file", a.SecretKeyFile}, {"auth.token.public_key_file", a.PublicKeyFile},
		{"auth.token.jwks_file", a.JWKSFile}, {"auth.token.jwks_url", a.JWKSURL},
		{"auth.basic.htpasswd_file", a.PasswordFile}, {"auth.superuser_roles", strings.Join(a.Superusers, ",")},
	} {
		if f.value != "" {
			report(f.path, "requires auth.enabled: true")
		}
	}
}

func (l *Loaded) checkJWKS(report func(path, format string, args ...any)) {
	const needsJWKS = "requires auth.token.jwks_file or auth.token.jwks_url"
	switch a := &l.Auth; {
	case a.JWKSFile != "" && a.JWKSURL != "":
		report("auth.token.jwks_url", "cannot be combined with auth.token.jwks_file")
	case a.JWKSFile+a.JWKSURL != "":
		if a.Audience == "" {
			report("auth.token.audience", "is required with a JWKS, to reject tokens issued for other services")
		}
	case a.Audience != "":
		report("auth.token.audience", needsJWKS)
	case a.Issuer != "":
		report("auth.token.issuer", needsJWKS)
	}
}

// uplinkAuthMethods lists the key prefix and the required key of each uplink authentication method.
var uplinkAuthMethods = []struct{ group, required string }{
	{"uplink.auth.token_file", "uplink.auth.token_file"},
	{"uplink.auth.token", "uplink.auth.token"},
	{"uplink.auth.tls.", "uplink.auth.tls.cert_file"},
	{"uplink.auth.basic.", "uplink.auth.basic.user"},
	{"uplink.auth.oauth2.", "uplink.auth.oauth2.key_file"},
}

// checkUplinkAuth checks that at most one authentication method is set and that it is complete.
func (l *Loaded) checkUplinkAuth(report func(path, format string, args ...any)) {
	set := map[string]bool{}
	var order []string
	for _, k := range uplinkFields() {
		if k.decodeList == nil && k.get(&l.Config) != "" {
			set[k.path] = true
			order = append(order, k.path)
		}
	}
	previous := ""
	for _, method := range uplinkAuthMethods {
		for _, path := range order {
			if inGroup := strings.HasSuffix(method.group, ".") && strings.HasPrefix(path, method.group); path != method.group && !inGroup {
				continue
			}
			if previous != "" {
				report(path, "cannot be combined with %s", previous)
			}
			if !set[method.required] {
				report(path, "requires %s", method.required)
			}
			previous = path
			break
		}
	}
	switch u := &l.Uplink; {
	case u.CertFile != "" && u.KeyFile == "":
		report("uplink.auth.tls.cert_file", "requires uplink.auth.tls.key_file")
	case u.Password != "" && u.PasswordFile != "":
		report("uplink.auth.basic.password", "cannot be combined with uplink.auth.basic.password_file")
	case u.User != "" && u.Password+u.PasswordFile == "":
		report("uplink.auth.basic.user", "requires uplink.auth.basic.password_file")
	}
	if l.Uplink.ProxyCredentialsFile != "" && l.Uplink.ProxyURL == "" {
		report("uplink.proxy.credentials_file", "requires uplink.proxy.url")
	}
	if l.Uplink.URL == "" || strings.HasPrefix(l.Uplink.URL, "pulsar+ssl://") {
		return
	}
	for _, path := range []string{"uplink.auth.tls.cert_file", "uplink.tls.ca_file", "uplink.tls.server_name"} {
		if set[path] {
			report(path, "requires a pulsar+ssl:// URL, but uplink.url is %s", l.Uplink.URL)
		}
	}
}

// checkRoutes validates each route and downlink alone, so that errors have a position, and then all
// together to detect duplicate names and loops.
func (l *Loaded) checkRoutes(report func(path, format string, args ...any)) {
	o := UplinkOptions(&l.Config, "edge")
	if l.Edge.ID != "" {
		o.EdgeID = l.Edge.ID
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

// uplinkErrors returns one message for each validation error in o.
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
