package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Update copies the reloadable keys of from into c. It returns the other keys that differ, which
// take effect only after a restart; the result is never nil.
func (c *Config) Update(from *Config) (needRestart []string) {
	needRestart = []string{}
	for _, path := range c.Settings().ChangedKeys(from.Settings()) {
		if !c.apply(path, from) {
			needRestart = append(needRestart, path)
		}
	}
	return needRestart
}

// Reloaded returns the configuration that is in effect after a reload of from, and the keys that
// need a restart. It fails if the reloaded keys cannot work together with the others.
func (l *Loaded) Reloaded(from *Loaded) (next Config, needRestart []string, err error) {
	mixed := Loaded{Config: l.Config}
	needRestart = mixed.Update(&from.Config)
	mixed.checkRuleReturns(func(path, format string, args ...any) {
		err = exitError([]FieldError{from.Problem(path, format+" with the downlinks that are running; restart the broker instead", args...)})
	})
	return mixed.Config, needRestart, err
}

// apply copies one key and reports whether it is reloadable. Uplink keys are reloadable only
// while the uplink is enabled.
func (c *Config) apply(path string, from *Config) bool {
	if strings.HasPrefix(path, "uplink.") && c.Uplink.URL == "" {
		return false
	}
	switch path {
	case "log.level":
		c.Log.Level = from.Log.Level
	case "rules":
		c.Rules = from.Rules
	case "uplink.rate_limit":
		c.Uplink.RateLimit = from.Uplink.RateLimit
	case "uplink.data_cap.monthly":
		c.Uplink.MonthlyCap = from.Uplink.MonthlyCap
	case "uplink.data_cap.reset_day":
		c.Uplink.CapResetDay = from.Uplink.CapResetDay
	case "uplink.schedule":
		c.Uplink.Schedule = from.Uplink.Schedule
	case "uplink.routes":
		c.Uplink.Routes = from.Uplink.Routes
	default:
		return false
	}
	return true
}

// KeyInfo describes a configuration key for the generated reference.
type KeyInfo struct {
	Path       string // such as "storage.quota"
	Env        string // the variable that sets it, such as "WAYSIDE_STORAGE_QUOTA"
	Type       string // accepted values, such as "true or false"
	Default    string // as written in a file; empty if there is none
	Reloadable bool   // applied by a reload, without a restart
}

// Keys returns all keys in the order of the default file.
func Keys() []KeyInfo {
	defaults, running := Default(), Default()
	running.Uplink.URL = "pulsar://cloud"
	var all []KeyInfo
	for _, k := range allFields() {
		info := KeyInfo{Path: k.path, Env: envName(k.path), Type: k.expected, Reloadable: running.apply(k.path, &defaults)}
		if k.get != nil {
			info.Default = k.get(&defaults)
		}
		all = append(all, info)
	}
	return all
}

// Settings holds the value of each key as text. A list has one element for each of its items.
type Settings map[string][]string

// Settings returns the values of all keys, including secrets.
func (c *Config) Settings() Settings {
	s := Settings{
		"mqtt.mappings":    listItems(c.MQTT.Mappings, Mapping{StoreQoS0: true}, mappingFields()),
		"rules":            listItems(c.Rules, defaultRule(), ruleFields()),
		"uplink.routes":    listItems(c.Uplink.Routes, defaultRoute(), routeFields()),
		"uplink.downlinks": listItems(c.Uplink.Downlinks, defaultDownlink(), downlinkFields()),
		"namespaces":       nil,
	}
	for _, ns := range c.Namespaces {
		s["namespaces"] = append(s["namespaces"], ns.Name+" "+ns.policies())
	}
	slices.Sort(s["namespaces"])
	for _, k := range allFields() {
		if k.get != nil {
			s[k.path] = []string{k.get(c)}
		}
	}
	return s
}

// listItems formats each item with the keys that differ from their defaults.
func listItems[T any](list []T, defaults T, keys []field[*T]) (items []string) {
	for i := range list {
		isDefault := func(k field[*T]) bool { return k.get(&list[i]) == k.get(&defaults) }
		items = append(items, flowMapping(&list[i], slices.DeleteFunc(slices.Clone(keys), isDefault)))
	}
	return items
}

// DeleteSecrets removes the keys that can hold a secret.
func (s Settings) DeleteSecrets() {
	for _, k := range allFields() {
		if k.secret {
			delete(s, k.path)
		}
	}
}

// ChangedKeys lists the keys of s that have another value in to, in the order of the default file.
func (s Settings) ChangedKeys(to Settings) (changed []string) {
	for _, k := range allFields() {
		if old, known := s[k.path]; known && !slices.Equal(old, to[k.path]) {
			changed = append(changed, k.path)
		}
	}
	return changed
}

// Changes describes each difference from s to another configuration in one line, without secrets.
func (s Settings) Changes(to Settings) (lines []string) {
	changed := s.ChangedKeys(to)
	for _, k := range allFields() {
		switch old, now := s[k.path], to[k.path]; {
		case !slices.Contains(changed, k.path):
		case k.secret:
			lines = append(lines, k.path+": changed")
		case k.get == nil:
			lines = append(lines, listChanges(k.path, old, now)...)
		default:
			lines = append(lines, fmt.Sprintf("%s: %s -> %s", k.path, cmp.Or(strings.Join(old, ""), `""`), cmp.Or(now[0], `""`)))
		}
	}
	return lines
}

// listChanges describes how a list has changed. An item counts as changed if its first key, which is
// its name, filter or source, is the same.
func listChanges(path string, old, now []string) (lines []string) {
	only := func(in, other []string, shared bool) []string {
		return slices.DeleteFunc(slices.Clone(in), func(item string) bool { return slices.Contains(other, item) != shared })
	}
	identity := func(item string) string {
		first, _, _ := strings.Cut(item, ", ")
		first, _, _ = strings.Cut(first, " {")
		return strings.TrimSuffix(first, "}")
	}
	removed := only(old, now, false)
	for _, item := range only(now, old, false) {
		i := slices.IndexFunc(removed, func(r string) bool { return identity(r) == identity(item) })
		if i < 0 {
			lines = append(lines, path+": added "+item)
			continue
		}
		lines = append(lines, path+": changed "+abridge(removed[i], item)+" -> "+abridge(item, removed[i]))
		removed = slices.Delete(removed, i, i+1)
	}
	for _, item := range removed {
		lines = append(lines, path+": removed "+item)
	}
	if !slices.Equal(only(old, now, true), only(now, old, true)) {
		lines = append(lines, path+": reordered")
	}
	return lines
}

// abridge replaces the keys that an item shares with other at its start and at its end by "...". It keeps
// the first key.
func abridge(item, other string) string {
	a, b := strings.Split(strings.TrimSuffix(item, "}"), ", "), strings.Split(strings.TrimSuffix(other, "}"), ", ")
	shared := min(len(a), len(b))
	head, tail := 1, 0
	for head < shared && a[head] == b[head] {
		head++
	}
	for head+tail < shared && a[len(a)-1-tail] == b[len(b)-1-tail] {
		tail++
	}
	dots := []string{"..."}
	return strings.Join(slices.Concat(a[:1], dots[:min(head-1, 1)], a[head:len(a)-tail], dots[:min(tail, 1)]), ", ") + "}"
}
