package daemon

import (
	"net/http"
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/edge/admin/history"
	"wayside/edge/admin/rest"
	"wayside/edge/mqtt/acl"
	"wayside/uplink/api"
)

// reload applies the reloadable keys of cfg and the MQTT ACL, and reports the changed keys that need
// a restart. If err is not nil or the ACL is invalid, that is logged and nothing changes.
func (s *server) reload(cfg config.Loaded, err error) (api.ReloadResult, error) {
	r := api.ReloadResult{Waiting: []string{}}
	var list *acl.List
	if err == nil {
		list, err = s.readACL()
	}
	if err == nil {
		err = s.reloadUplink(&cfg.Config)
	}
	if err == nil {
		// Rules come last: config.Load has validated them, so this step cannot fail after the uplink
		// has changed, and a new rule's first result finds its route.
		err = s.rules.Reload(cfg.Rules)
	}
	if err != nil {
		for _, line := range exit.Lines(err) {
			s.log.Error("failed to reload the configuration", "problem", line)
		}
		s.history.Add(history.KindReload, history.Warning, "the configuration was not reloaded, because it is invalid; see the log")
		return r, err
	}
	if list != nil {
		s.mqttServer.Load().SetACL(list)
		s.aclProblem.Store(nil)
	}
	if server := s.mqttServer.Load(); server != nil {
		server.EndRevokedSessions()
	}
	s.configMu.Lock()
	r.Waiting = s.Update(&cfg.Config)
	s.configMu.Unlock()
	s.level.Set(logLevel(s.Log.Level))
	r.From = cfg.Source()
	s.log.Info("configuration reloaded", "from", r.From)
	s.history.Add(history.KindReload, history.Info, "the configuration was reloaded from "+r.From)
	if len(r.Waiting) > 0 {
		s.log.Warn("some configuration changes require a restart", "keys", strings.Join(r.Waiting, ", "))
	}
	return r, nil
}

// reloadUplink applies the routes, the rate limit and the data cap.
func (s *server) reloadUplink(from *config.Config) error {
	if s.uplink == nil {
		return nil
	}
	if err := s.uplink.Reload(config.UplinkRoutes(from), from.Uplink.RateLimit); err != nil {
		return err
	}
	return s.uplink.SetDataCap(from.DataCap()) // validated by config.Load
}

// configRoutes returns the endpoint that shows the configuration in effect.
func (s *server) configRoutes() []rest.Route {
	return []rest.Route{{Pattern: "GET " + console.ConfigPath, Permission: rest.Superuser, Handler: func(*http.Request) (any, error) {
		s.configMu.Lock()
		defer s.configMu.Unlock()
		var text strings.Builder
		s.Print(&text)
		return console.Config{Source: s.Source(), YAML: text.String()}, nil
	}}}
}
