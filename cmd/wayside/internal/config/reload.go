package config

import (
	"reflect"
	"slices"
	"strings"
)

// Update copies the reloadable keys of from into c. It returns the other keys that differ, which
// take effect only after a restart; the result is never nil.
func (c *Config) Update(from *Config) (needRestart []string) {
	needRestart = []string{}
	for _, path := range changedKeys(c, from) {
		if !c.apply(path, from) {
			needRestart = append(needRestart, path)
		}
	}
	return needRestart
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

// changedKeys lists the keys in which two configurations differ.
func changedKeys(a, b *Config) []string {
	var changed []string
	for _, k := range allFields() {
		same := k.get == nil || k.get(a) == k.get(b)
		switch k.path {
		case "uplink.routes":
			same = reflect.DeepEqual(a.Uplink.Routes, b.Uplink.Routes)
		case "rules":
			same = reflect.DeepEqual(a.Rules, b.Rules)
		case "mqtt.mappings":
			same = slices.Equal(a.MQTT.Mappings, b.MQTT.Mappings)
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
