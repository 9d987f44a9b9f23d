package daemon

import (
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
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
	if err != nil {
		for _, line := range exit.Lines(err) {
			s.log.Error("failed to reload the configuration", "problem", line)
		}
		return r, err
	}
	if list != nil {
		s.mqttServer.Load().SetACL(list)
		s.aclProblem.Store(nil)
	}
	r.Waiting = s.Update(&cfg.Config)
	s.level.Set(logLevel(s.Log.Level))
	r.From = cfg.Source()
	s.log.Info("configuration reloaded", "from", r.From)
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
