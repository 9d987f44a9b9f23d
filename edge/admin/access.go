package admin

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
)

// Who may use which route (protocol 5.1, captures curl-auth). A route that nothing is said
// of takes the superuser, or, where its path names a tenant, who governs that.
//
// Deviations: denied is 403 everywhere. A transaction's metadata lists only the topics on which
// the role has a permission; Pulsar lists all. /healthz and /readyz need no
// credentials, nor does /metrics by default.

// free are the routes that want no login.
var free = []string{"GET /healthz", "GET /readyz"}

// common are those for whoever is known.
var common = []string{"GET /admin/v2/clusters", "GET /admin/v2/brokers/version", "GET " + AccessPath, "GET " + TopicPagePath, transactionRoute}

// Last parts of paths below a topic, or the first of several, that a right on the topic is
// enough for: to read what is told of it takes either of the two.
var (
	told     = []string{"partitions", "stats", "partitioned-stats", "internalStats", "partitioned-internalStats", "schema", "schemas", "metadata", "version"}
	consumed = []string{"subscriptions", "subscription", "all_subscription", "lastMessageId", "ledger", "examinemessage", "messageid", "backlogSize", "wayside"}
)

// permit finds out who asks, and says why that role may not. It returns the role, "" where
// nobody is asked for one.
func (s *Server) permit(r *http.Request, pattern string) (role string, err error) {
	if s.opts.Authenticator == nil || slices.Contains(free, pattern) {
		return "", nil
	}
	login, err := s.authenticate(r)
	if err == nil && login.Method == "" {
		err = s.checkHost(r)
	}
	if err != nil {
		return "", err
	}
	if slices.Contains(common, pattern) {
		return login.Role, nil
	}
	err = s.allow(login.Role, r, pattern)
	if errors.Is(err, edge.ErrUnauthorized) && !errors.As(err, new(*edge.HintError)) {
		err = refuse(http.StatusForbidden, "Role %s is not authorized to %s %s", login.Role, r.Method, r.URL.EscapedPath())
	}
	return login.Role, err
}

// errUnauthenticated answers a request whose credentials are missing or invalid.
var errUnauthenticated = refuse(http.StatusUnauthorized, "Authentication required")

// authenticate identifies the sender of a request. Login.Method is "" for the anonymous role.
func (s *Server) authenticate(r *http.Request) (edge.Identity, error) {
	login, err := s.opts.Authenticator.Authenticate(r.Context(), shown(r))
	if err != nil {
		s.logUnauthenticated(r, err)
		return login, errUnauthenticated
	}
	return login, nil
}

func (s *Server) logUnauthenticated(r *http.Request, err error) {
	host, _ := hostAndPort(r.RemoteAddr)
	s.complaints.About(host, "admin request refused: authentication failed", "from", r.RemoteAddr, "path", r.URL.EscapedPath(), "error", err)
}

// protectMetrics enforces Options.AuthenticateMetrics.
func (s *Server) protectMetrics(next http.Handler) http.Handler {
	if !s.opts.AuthenticateMetrics || s.opts.Authenticator == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		login, err := s.authenticate(r)
		if err == nil && login.Method == "" {
			s.logUnauthenticated(r, errors.New("no credentials, and auth.authenticate_metrics is set"))
			err = errUnauthenticated
		}
		if err != nil {
			s.answer(w, r, err)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// shown are the credentials of a request: the header's, or else the client's certificate.
func shown(r *http.Request) edge.Credentials {
	c := edge.Credentials{TLS: r.TLS}
	scheme, value, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	user, password, basic := r.BasicAuth()
	switch {
	case basic:
		c.Method, c.Data = "basic", []byte(user+":"+password)
	case scheme != "": // what is not a token is refused as one: nobody who shows something is anonymous
		c.Method = "token"
		if strings.EqualFold(scheme, "Bearer") {
			c.Data = []byte(value)
		}
	case r.TLS != nil && len(r.TLS.PeerCertificates) > 0:
		c.Method = "tls"
	}
	return c
}

// allow looks at what a path names.
func (s *Server) allow(role string, r *http.Request, pattern string) error {
	method, path, _ := strings.Cut(pattern, " ")
	tenant, namespace := r.PathValue("tenant"), r.PathValue("namespace")
	governs := s.broker.Authorizer().IsTenantAdmin(role, tenant)
	switch {
	case s.broker.Authorizer().IsSuperuser(role):
		return nil
	case r.PathValue("least") != "": // a transaction, which is its owner's
		id, err := transactionOf(r)
		if err == nil {
			err = s.broker.Coordinator().Allow(role, id)
		}
		return err
	case tenant == "", namespace == "" && strings.HasPrefix(path, "/admin/v2/tenants/") && method != http.MethodGet,
		strings.HasPrefix(path, "/admin/v2/namespaces/") && strings.HasSuffix(path, "/unload"):
		return edge.ErrUnauthorized
	case governs:
		return nil
	case !s.hasTenant(tenant) && strings.HasPrefix(path, "/admin/v2/namespaces/"): // as the reference tells every role
		return edge.ErrTenantNotFound
	case !s.hasTenant(tenant) && namespace != "":
		return edge.ErrNamespaceNotFound
	case namespace == "":
		return edge.ErrUnauthorized
	case r.PathValue("topic") != "":
		return s.allowTopic(role, r, method, path)
	case method == http.MethodGet && (strings.HasSuffix(path, "/{namespace}/topics") || !strings.HasPrefix(path, "/admin/v2/namespaces/")): // lists of topics
		return s.broker.Authorizer().AllowNamespace(role, "", tenant, tenant+"/"+namespace)
	}
	return edge.ErrUnauthorized
}

func (s *Server) hasTenant(name string) bool {
	return slices.Contains(s.broker.Catalog().Tenants(), name)
}

func (s *Server) allowTopic(role string, r *http.Request, method, path string) error {
	domain := edge.Persistent
	if strings.Contains(path, "/"+edge.NonPersistent+"/") {
		domain = edge.NonPersistent
	}
	name, err := topicOf(r, domain)
	if err != nil {
		return err
	}
	_, below, _ := strings.Cut(path, "{topic}")
	word, _, _ := strings.Cut(strings.TrimPrefix(below, "/"), "/")
	schemas := strings.HasPrefix(path, "/admin/v2/schemas/")
	switch {
	case strings.HasPrefix(path, "/lookup/"), slices.Contains(told, word) && (method == http.MethodGet || word == "version"):
		return s.broker.Authorizer().Allow(role, "", name, catalog.Produce, catalog.Consume)
	case schemas && method == http.MethodPost:
		if _, known, _ := s.broker.Known(name); !known && word == "schema" { // it would take room that no limit of the role counts
			return edge.ErrUnauthorized
		}
		return s.broker.Authorizer().AllowProduce(role, "", name)
	case word == "subscription" && method != http.MethodGet && !strings.HasSuffix(path, "/analyzeBacklog"):
		return s.broker.Authorizer().AllowManage(role, name, r.PathValue("subscription"))
	case word == "subscription":
		return s.broker.Authorizer().AllowSubscribe(role, name, r.PathValue("subscription"))
	case word == "wayside" && method == http.MethodPost:
		return s.broker.Authorizer().AllowProduce(role, "", name)
	case slices.Contains(consumed, word):
		return s.broker.Authorizer().Allow(role, "", name, catalog.Consume)
	}
	return edge.ErrUnauthorized
}
