package daemon

import (
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
)

// reload applies what can be changed while running and says what needs a restart. A
// configuration with errors changes nothing.
func (b *server) reload(s config.Loaded, err error) (api.ReloadResult, error) {
	r := api.ReloadResult{Waiting: []string{}}
	if err == nil {
		err = b.reloadUplink(&s.Config)
	}
	if err != nil {
		for _, line := range exit.Lines(err) {
			b.log.Error("configuration not reloaded", "problem", line)
		}
		return r, err
	}
	r.Waiting = b.Update(&s.Config)
	b.level.Set(logLevel(b.Log.Level))
	r.From = s.Source()
	b.log.Info("configuration reloaded", "from", r.From)
	if len(r.Waiting) > 0 {
		b.log.Warn("changed, but takes effect only after a restart", "keys", strings.Join(r.Waiting, ", "))
	}
	return r, nil
}

// reloadUplink hands routes, rate limit and tariff over.
func (b *server) reloadUplink(from *config.Config) error {
	if b.uplink == nil {
		return nil
	}
	if err := b.uplink.Reload(config.UplinkRoutes(from), from.Uplink.RateLimit); err != nil {
		return err
	}
	return b.uplink.SetDataCap(from.DataCap()) // checked as it was read
}
