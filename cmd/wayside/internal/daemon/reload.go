package daemon

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/history"
	"wayside/edge/admin/rest"
	"wayside/uplink/api"
)

// reload applies the reloadable keys of cfg, and reports what has changed. If err is
// not nil or the edit is refused, that is logged and nothing changes.
func (s *server) reload(cfg config.Loaded, err error) (r api.ReloadResult, _ error) {
	var applies []func() (changes, effects []string)
	if err == nil {
		err = checkNewProblems(&s.Loaded, &cfg)
	}
	if err == nil {
		r, err = s.preview(&cfg)
	}
	if err == nil {
		applies, err = s.prepareComponents(&cfg.Config)
	}
	if err == nil {
		err = s.reloadUplink(&cfg.Config)
	}
	if err != nil {
		for _, line := range exit.Lines(err) {
			s.log.Error("failed to reload the configuration", "problem", line)
		}
		s.history.Add(history.KindReload, edge.SeverityWarning, "the configuration was not reloaded, because it is invalid; see the log")
		return r, err
	}
	for _, apply := range applies { // after the uplink, so that what a component publishes finds its new route
		changes, effects := apply()
		r.Changes, r.Effects = append(r.Changes, changes...), append(r.Effects, effects...)
	}
	s.configMu.Lock()
	s.Update(&cfg.Config)
	s.configMu.Unlock()
	s.saveSettings()
	s.level.Set(min(s.level.Level(), logLevel(s.Log.Level))) // the report appears if either level shows it
	s.logEdit(r.Changes, r.Effects)
	s.log.Info("configuration reloaded", "from", r.From, "changes", len(r.Changes))
	s.history.Add(history.KindReload, edge.SeverityInfo, "the configuration was reloaded from "+r.From)
	if len(r.Waiting) > 0 {
		s.log.Warn("some configuration changes require a restart", "keys", strings.Join(r.Waiting, ", "),
			"changes", strings.Join(r.RestartChanges, "; "), "effects", strings.Join(r.RestartEffects, "; "))
	}
	s.level.Set(logLevel(s.Log.Level))
	return r, nil
}

// prepareComponents calls PrepareReload on each component, and returns the functions that apply the reload.
func (s *server) prepareComponents(next *config.Config) (applies []func() (changes, effects []string), _ error) {
	for i, c := range s.Components {
		apply, err := c.PrepareReload(next.Components[i])
		if err != nil {
			return nil, asUsageError(err)
		}
		if apply != nil {
			applies = append(applies, apply)
		}
	}
	return applies, nil
}

// preview returns what a reload of cfg and a later restart would do, or the reason for which either is
// refused. It changes nothing, and may run on any goroutine.
func (s *server) preview(cfg *config.Loaded) (r api.ReloadResult, err error) {
	s.configMu.Lock()
	running := s.Loaded
	running.Config = s.Clone()
	s.configMu.Unlock()
	next, waiting, err := running.Reloaded(cfg)
	if err != nil {
		return r, err
	}
	before, after := running.Settings(), next.Settings()
	r = api.ReloadResult{From: cfg.Source(), Waiting: waiting, Changes: before.Changes(after), RestartChanges: after.Changes(cfg.Settings())}
	if len(r.Changes) > 0 {
		r.Effects, err = s.effects(before, &next)
	}
	if len(waiting) > 0 && err == nil {
		r.RestartEffects, err = s.effects(after, &cfg.Config)
		r.RestartEffects = slices.DeleteFunc(r.RestartEffects, func(e string) bool { return slices.Contains(r.Effects, e) })
	}
	return r, err
}

// reloadUplink applies the routes, the rate limit and the data cap.
func (s *server) reloadUplink(from *config.Config) error {
	if s.uplink == nil {
		return nil
	}
	if err := s.uplink.Reload(from.Uplink.Routes, from.Uplink.RateLimit); err != nil {
		return err
	}
	return s.uplink.SetDataCap(from.Uplink.DataCap) // validated by config.Load
}

// configRoutes returns the endpoints that show the configuration in effect and preview another.
func (s *server) configRoutes() []rest.Route {
	return []rest.Route{{Pattern: "GET " + console.ConfigPath, Permission: rest.Superuser, Handler: func(*http.Request) (any, error) {
		s.configMu.Lock()
		defer s.configMu.Unlock()
		var text strings.Builder
		s.Print(&text)
		return console.Config{Source: s.Source(), YAML: text.String()}, nil
	}}, {Pattern: "POST " + PreviewPath, Permission: rest.Superuser, Handler: s.previewInput}}
}

// PreviewPath is where a POST of a [config.Input] returns the [api.ReloadResult] that it would have.
const PreviewPath = console.ConfigPath + "/preview"

// previewInput applies the broker's own environment and flags to the request, as a reload would. It opens no
// file that the request names, so that a client cannot use it to probe the file system.
func (s *server) previewInput(r *http.Request) (any, error) {
	var in config.Input
	if err := rest.DecodeStrict(r, &in, "file", "yaml", "overrides"); err != nil {
		return nil, err
	}
	in.File, in.Overrides = cmp.Or(in.File, "request"), slices.Concat(s.Input.Overrides, in.Overrides)
	var result api.ReloadResult
	cfg, err := in.Load(s.env)
	if err == nil {
		cfg.UseUserDataDir(s.env)
		result, err = s.preview(&cfg)
	}
	return result, invalidConfig(err)
}

// invalidConfig converts err, unless it is nil, to status 422 with one line for each problem.
func invalidConfig(err error) error {
	if err == nil {
		return nil
	}
	return rest.Errorf(http.StatusUnprocessableEntity, "%s", strings.Join(exit.Lines(err), "\n"))
}
