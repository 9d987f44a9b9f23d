package config

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"wayside/edge/setting"
)

// Reloaded returns the configuration that is in effect after a reload of from, and the keys that differ but need a
// restart; that list is never nil. It fails if the reloaded keys cannot work together with the others. It does not
// modify l.
func (l *Loaded) Reloaded(from *Loaded) (next *Loaded, needRestart []string, err error) {
	next = new(*l)
	needRestart = []string{}
	next.Config = l.clone()
	next.Input = from.Input
	next.Received = from.Received
	next.ReceivedError = from.ReceivedError
	wanted := from.Keys()
	for i, k := range next.Keys() {
		uplinkOff := section(k.Path) == "uplink" && l.Uplink.URL == ""
		switch {
		case slices.Equal(settingText(k.Value), settingText(wanted[i].Value)):
		case k.Reloadable && !uplinkOff:
			k.Value.CopyFrom(wanted[i].Value)
		default:
			needRestart = append(needRestart, k.Path)
		}
	}

	next.origins = mergeOrigins(l.origins, from.origins, needRestart)

	var problems setting.Problems
	next.checkMQTTKeys(&problems)
	next.checkExpect(&problems)
	next.checkComponents(&problems)
	if len(problems) > 0 {
		problems[0].Message += " while the settings that need a restart keep their values; restart the broker instead"
		return nil, nil, exitError(from.locate(problems[:1]))
	}

	return next, needRestart, nil
}

// mergeOrigins returns the origins in old for the given keys, and those in now for all others.
func mergeOrigins(old, now map[string]origin, keys []string) map[string]origin {
	isOld := func(path string, _ origin) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return path == key || isBelow(path, key) })
	}
	merged := maps.Clone(now)
	maps.DeleteFunc(merged, isOld)

	for path, at := range old {
		if isOld(path, at) {
			merged[path] = at
		}
	}

	return merged
}

// Settings holds the value of each key as text. A list or a map of groups has one element for each of them.
type Settings map[string][]string

// Settings returns the values of all keys, including secrets.
func (c *Config) Settings() Settings {
	s := Settings{}
	for _, k := range c.Keys() {
		s[k.Path] = settingText(k.Value)
	}

	return s
}

// machineKeys differ between gateways with the same job, because wayside init and wayside join derive them.
var machineKeys = []string{
	"edge.id", "storage.path", "storage.quota", "storage.commit_delay", "mqtt.qos0_sync_interval", "limits.memory",
	"clock.mode", "storage.keep_acked", "storage.file_limit", "uplink.config_from", "uplink.config_generation",
}

// Hash identifies the configuration in 12 hex digits. It covers the keys that differ from their defaults, so that a
// new key does not change it, but neither machineKeys nor secrets.
func (c *Config) Hash() string {
	hash := sha256.New()
	defaults := new(Default()).Settings()
	for _, k := range c.Keys() {
		isCovered := !k.Secret && !slices.Contains(machineKeys, k.Path)
		if text := settingText(k.Value); isCovered && !slices.Equal(text, defaults[k.Path]) {
			fmt.Fprintf(hash, "%s=%q\n", k.Path, text)
		}
	}

	return fmt.Sprintf("%.6x", hash.Sum(nil))
}

// settingText returns the entry of Settings for v. It omits the members of a group that have their default.
func settingText(v setting.Value) (items []string) {
	if v.Get != nil {
		return []string{v.Get()}
	}

	defaults := itemKeys(v)
	if defaults == nil {
		return []string{format(v)}
	}

	for _, item := range v.Members() {
		var changed []setting.Key
		for i, m := range item.Value.Members() {
			if !isSameValue(m.Value, defaults[i].Value) {
				changed = append(changed, m)
			}
		}

		items = append(items, strings.TrimSpace(item.Path+" "+format(setting.Group(changed))))
	}

	return items
}

// isSameValue compares scalars without formatting them as YAML, which is slow.
func isSameValue(a, b setting.Value) bool {
	if a.Get != nil && !a.Absent && !b.Absent {
		return a.Get() == b.Get()
	}

	return format(a) == format(b)
}

// Text returns the value of a scalar key, or "" if s does not have it.
func (s Settings) Text(path string) string { return strings.Join(s[path], "") }

// Normalize rewrites each value in the form that this build gives it, so that the settings that another build has
// stored differ only where their meaning does. It keeps the values that it cannot decode.
func (s Settings) Normalize() {
	keys := new(Default()).Keys()
	for _, k := range keys {
		items, known := s[k.Path]
		if !known || k.Secret {
			continue
		}

		text := strings.Join(items, ", ")
		if itemKeys(k.Value) != nil {
			text = "[" + text + "]"
		}

		d := &decoder{origins: map[string]origin{}}
		d.readOverride(keys, Override{Path: k.Path, Value: text})
		if len(d.errs) == 0 {
			s[k.Path] = settingText(k.Value)
		}
	}
}

// DeleteSecrets removes the keys that can hold a secret.
func (s Settings) DeleteSecrets() {
	for _, k := range new(Default()).Keys() {
		if k.Secret {
			delete(s, k.Path)
		}
	}
}

// ChangedKeys lists the keys of s that have another value in to, in the order of the default file.
func (s Settings) ChangedKeys(to Settings) (changed []string) {
	for _, k := range new(Default()).Keys() {
		if old, known := s[k.Path]; known && !slices.Equal(old, to[k.Path]) {
			changed = append(changed, k.Path)
		}
	}

	return changed
}

// Changes describes each difference from s to another configuration in one line, without secrets.
func (s Settings) Changes(to Settings) (lines []string) {
	changed := s.ChangedKeys(to)
	for _, k := range new(Default()).Keys() {
		switch old, now := s[k.Path], to[k.Path]; {
		case !slices.Contains(changed, k.Path):
		case k.Secret:
			lines = append(lines, k.Path+": changed")
		case itemKeys(k.Value) != nil:
			lines = append(lines, listChanges(k.Path, old, now)...)
		default:
			lines = append(lines, fmt.Sprintf("%s: %s -> %s",
				k.Path, cmp.Or(strings.Join(old, ""), `""`), cmp.Or(now[0], `""`)))
		}
	}

	return lines
}

// listChanges describes how a list has changed. An item counts as changed if its first key, which is
// its name, filter or source, is the same.
func listChanges(path string, old, now []string) (lines []string) {
	without := func(list, other []string) []string {
		inOther := map[string]bool{}
		for _, item := range other {
			inOther[item] = true
		}

		return slices.DeleteFunc(slices.Clone(list), func(item string) bool { return inOther[item] })
	}
	shared := func(list, other []string) []string { return without(list, without(list, other)) }
	identity := func(item string) string {
		first, _, _ := strings.Cut(item, ", ")
		first, _, _ = strings.Cut(first, " {")
		return strings.TrimSuffix(first, "}")
	}
	removed := without(old, now)
	unpaired := map[string][]int{} // positions in removed, by identity

	for i, item := range removed {
		unpaired[identity(item)] = append(unpaired[identity(item)], i)
	}

	isPaired := make([]bool, len(removed))
	for _, item := range without(now, old) {
		candidates := unpaired[identity(item)]
		if len(candidates) == 0 {
			lines = append(lines, path+": added "+item)
			continue
		}

		i := candidates[0]
		unpaired[identity(item)] = candidates[1:]
		isPaired[i] = true
		lines = append(lines, path+": changed "+abridge(removed[i], item)+" -> "+abridge(item, removed[i]))
	}

	for i, item := range removed {
		if !isPaired[i] {
			lines = append(lines, path+": removed "+item)
		}
	}

	if !slices.Equal(shared(old, now), shared(now, old)) {
		lines = append(lines, path+": reordered")
	}

	return lines
}

// abridge replaces the keys that an item shares with other at its start and at its end by "...". It keeps
// the first key.
func abridge(item, other string) string {
	a := strings.Split(strings.TrimSuffix(item, "}"), ", ")
	b := strings.Split(strings.TrimSuffix(other, "}"), ", ")
	shared := min(len(a), len(b))
	head := 1
	tail := 0

	for head < shared && a[head] == b[head] {
		head++
	}

	for head+tail < shared && a[len(a)-1-tail] == b[len(b)-1-tail] {
		tail++
	}

	dots := []string{"..."}

	return strings.Join(slices.Concat(a[:1], dots[:min(head-1, 1)], a[head:len(a)-tail], dots[:min(tail, 1)]), ", ") +
		"}"
}
