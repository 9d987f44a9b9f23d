package main

import (
	"errors"
	"fmt"
	"reflect"
	"strings"

	"wayside/edge/admin"
)

// reload applies what can be changed while running and says what needs a restart. A
// configuration with errors changes nothing.
func (b *server) reload(s settings, err error) (admin.UplinkReload, error) {
	r := admin.UplinkReload{Waiting: []string{}}
	if err == nil {
		err = b.reloadUplink(&s.Config)
	}
	if err != nil {
		for _, line := range linesOf(err) {
			b.log.Error("configuration not reloaded", "problem", line)
		}
		return r, err
	}
	for _, path := range changedKeys(&b.Config, &s.Config) {
		if !b.apply(path, &s.Config) {
			r.Waiting = append(r.Waiting, path)
		}
	}
	r.From = s.name()
	b.log.Info("configuration reloaded", "from", r.From)
	if len(r.Waiting) > 0 {
		b.log.Warn("changed, but takes effect only after a restart", "keys", strings.Join(r.Waiting, ", "))
	}
	return r, nil
}

// reloadUplink hands routes, rate limit and tariff over.
func (b *server) reloadUplink(from *Config) error {
	if b.uplink == nil {
		return nil
	}
	if err := b.uplink.Reload(uplinkRoutes(from), from.Uplink.RateLimit); err != nil {
		return err
	}
	return b.uplink.SetTariff(from.tariff()) // checked as it was read
}

// apply takes over one key and reports whether that was possible.
func (b *server) apply(path string, from *Config) bool {
	switch path {
	case "log.level":
		b.Log.Level = from.Log.Level
		b.level.Set(logLevel(from.Log.Level))
		return true
	case "uplink.rate_limit":
		if b.uplink != nil {
			b.Uplink.RateLimit = from.Uplink.RateLimit
		}
		return b.uplink != nil
	case "uplink.data_cap.monthly", "uplink.data_cap.reset_day", "uplink.schedule":
		if b.uplink != nil {
			b.Uplink.Budget, b.Uplink.BudgetDay, b.Uplink.Hours = from.Uplink.Budget, from.Uplink.BudgetDay, from.Uplink.Hours
		}
		return b.uplink != nil
	case "uplink.routes":
		if b.uplink != nil {
			b.Uplink.Routes = from.Uplink.Routes
		}
		return b.uplink != nil
	}
	return false
}

// changedKeys lists the keys in which two configurations differ.
func changedKeys(a, b *Config) []string {
	var changed []string
	for _, k := range configKeys() {
		same := k.get == nil || k.get(a) == k.get(b)
		switch k.path {
		case "uplink.routes":
			same = reflect.DeepEqual(a.Uplink.Routes, b.Uplink.Routes)
		case "namespaces":
			same = reflect.DeepEqual(a.Namespaces, b.Namespaces)
		case "uplink.downlinks":
			same = reflect.DeepEqual(a.Uplink.Downlinks, b.Uplink.Downlinks)
		}
		if !same {
			changed = append(changed, k.path)
		}
	}
	return changed
}

func linesOf(err error) []string {
	var f *fault
	if errors.As(err, &f) {
		return f.lines
	}
	return []string{fmt.Sprint(err)}
}
