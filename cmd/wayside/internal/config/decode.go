package config

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// Position is the source of a value: a location in a file, a flag or an environment variable.
type Position struct {
	source string
	line   int // 1-based; 0 for a flag or a variable
	column int
}

func (p Position) String() string {
	if p.line == 0 {
		return p.source
	}
	return fmt.Sprintf("%s:%d:%d", p.source, p.line, p.column)
}

// FieldError is a configuration error at a position.
type FieldError struct {
	pos     Position
	path    string
	message string
}

func (e FieldError) String() string {
	if e.path == "" {
		return fmt.Sprintf("%v: %s", e.pos, e.message)
	}
	return fmt.Sprintf("%v: %s: %s", e.pos, e.path, e.message)
}

// decoder applies a YAML document or a flag to a configuration. It collects all errors instead of
// stopping at the first.
type decoder struct {
	source  string
	lines   []string // the text of a file; nil for a flag or a variable
	env     func(string) (string, bool)
	origins map[string]Position // by key path, for every value that was set
	errs    []FieldError

	literalSecrets bool // the source is an environment variable, which may hold a secret itself
}

func (d *decoder) report(n *yaml.Node, path, format string, args ...any) {
	d.errs = append(d.errs, FieldError{d.position(n), path, fmt.Sprintf(format, args...)})
}

func (d *decoder) position(n *yaml.Node) Position {
	if n.Line == 0 {
		return Position{source: d.source}
	}
	return Position{d.source, n.Line, n.Column}
}

// readGroup decodes a mapping of keys and nested groups into to. A null node changes nothing.
func readGroup[T any](d *decoder, to T, n *yaml.Node, prefix, group string, keys []field[T]) {
	if n.Kind == yaml.ScalarNode && n.Tag == "!!null" {
		return
	}
	if n.Kind != yaml.MappingNode {
		d.report(n, strings.TrimSuffix(prefix+group, "."), "expected a mapping, got %s", describe(n))
		return
	}
	seen := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, value := n.Content[i], n.Content[i+1]
		path := join(group, name.Value)
		if first, ok := seen[name.Value]; ok {
			d.report(name, prefix+path, "duplicate key, first set on line %d", first)
			continue
		}
		seen[name.Value] = name.Line
		readMember(d, to, name, value, prefix, path, keys)
	}
}

func readMember[T any](d *decoder, to T, name, value *yaml.Node, prefix, path string, keys []field[T]) {
	at := slices.IndexFunc(keys, func(k field[T]) bool { return k.path == path })
	switch {
	case value.Kind == yaml.AliasNode || value.Anchor != "":
		d.report(value, prefix+path, "YAML anchors and aliases are not supported")
	case at >= 0:
		readKey(d, to, value, prefix+path, keys[at])
	case isGroup(keys, path):
		readGroup(d, to, value, prefix, path, keys)
	default:
		d.report(name, prefix+path, "unknown key%s", suggestKey(keys, prefix, path))
	}
}

// readKey decodes one value. It checks the YAML type first, to distinguish `id: 12` from `id:
// "12"`.
func readKey[T any](d *decoder, to T, n *yaml.Node, path string, k field[T]) {
	switch {
	case d.startsWithTag(n):
		d.report(n, path, "a value that starts with ! needs quotes")
		return
	case n.Kind == yaml.ScalarNode && n.Tag == "!!null":
		d.report(n, path, "missing value, expected %s", k.expected)
		return
	case !slices.Contains(k.tags, n.Tag) && k.secret: // do not print a numeric password
		d.report(n, path, "invalid secret, expected %s", k.expected)
		return
	case !slices.Contains(k.tags, n.Tag):
		d.report(n, path, "expected %s, got %s", k.expected, describe(n))
		return
	}
	d.origins[path] = d.position(n)
	if k.decodeList != nil {
		k.decodeList(d, to, n, path)
		return
	}
	text, err := d.expand(n.Value, k.secret)
	if err == nil {
		err = k.set(to, text)
	}
	if err != nil {
		d.report(n, path, "%v", err)
	}
}

var envReference = regexp.MustCompile(`^\$\{([A-Za-z_][A-Za-z0-9_]*)\}$`)

// expand resolves a ${NAME} environment reference, which only secrets may use. Literal secrets are
// rejected, because configuration files and command lines are often readable by other users.
func (d *decoder) expand(text string, secret bool) (string, error) {
	match := envReference.FindStringSubmatch(text)
	switch {
	case !secret && match != nil:
		return "", fmt.Errorf("%s: environment references are allowed only for secrets", text)
	case !secret || text == "" || match == nil && d.literalSecrets:
		return text, nil
	case match == nil:
		return "", fmt.Errorf("literal secrets are not allowed; use a ${NAME} environment reference or a file")
	}
	value, ok := d.env(match[1])
	if !ok || value == "" {
		return "", fmt.Errorf("%s is not set in the environment", match[1])
	}
	return value, nil
}

// readRoutes reads uplink.routes. Each route starts from the defaults.
func readRoutes(d *decoder, to *Config, n *yaml.Node, path string) {
	to.Uplink.Routes = nil
	for i, item := range n.Content {
		route, prefix := defaultRoute(), fmt.Sprintf("%s[%d]", path, i)
		before := len(d.errs)
		readGroup(d, &route, item, prefix+".", "", routeFields())
		if len(d.errs) == before {
			d.checkRoute(item, prefix, route)
		}
		d.origins[prefix] = d.position(item)
		to.Uplink.Routes = append(to.Uplink.Routes, route)
	}
}

// readRoles reads auth.superuser_roles.
func readRoles(d *decoder, to *Config, n *yaml.Node, path string) {
	to.Auth.Superusers = nil
	for i, item := range n.Content {
		if item.Tag != "!!str" || item.Value == "" {
			d.report(item, fmt.Sprintf("%s[%d]", path, i), "expected a role name, got %s", describe(item))
		}
		to.Auth.Superusers = append(to.Auth.Superusers, item.Value)
	}
}

// readAdminHosts reads listen.admin_hosts.
func readAdminHosts(d *decoder, to *Config, n *yaml.Node, path string) {
	to.Listen.AdminHosts = nil
	for i, item := range n.Content {
		if item.Tag != "!!str" || item.Value == "" || checkHost(item.Value) != nil || strings.Contains(item.Value, "*") {
			d.report(item, fmt.Sprintf("%s[%d]", path, i), "expected a host name without port or wildcard, got %s", describe(item))
		}
		to.Listen.AdminHosts = append(to.Listen.AdminHosts, item.Value)
	}
}

// readOrigins reads a list of web origins (RFC 6454).
func readOrigins(d *decoder, n *yaml.Node, path string) (origins []string) {
	for i, item := range n.Content {
		u, err := url.Parse(item.Value)
		isOrigin := err == nil && u.Host != "" && strings.EqualFold(item.Value, u.Scheme+"://"+u.Host) && !strings.Contains(u.Host, "*")
		if item.Tag != "!!str" || !isOrigin && item.Value != "*" {
			d.report(item, fmt.Sprintf("%s[%d]", path, i), `expected SCHEME://HOST[:PORT] without a path, or "*", got %s`, describe(item))
		}
		origins = append(origins, item.Value)
	}
	return origins
}

// readDownlinks reads uplink.downlinks. Each downlink starts from the defaults.
func readDownlinks(dec *decoder, to *Config, n *yaml.Node, path string) {
	to.Uplink.Downlinks = nil
	for i, item := range n.Content {
		d, prefix := defaultDownlink(), fmt.Sprintf("%s[%d]", path, i)
		before := len(dec.errs)
		readGroup(dec, &d, item, prefix+".", "", downlinkFields())
		if len(dec.errs) == before && d.From == "" {
			dec.report(item, prefix, "missing from, the cloud topic to read")
		}
		dec.origins[prefix] = dec.position(item)
		to.Uplink.Downlinks = append(to.Uplink.Downlinks, d)
	}
}

func (d *decoder) checkRoute(n *yaml.Node, path string, route Route) {
	switch {
	case route.From == "":
		d.report(n, path, "missing from, the topic or pattern to forward")
	case route.Forward == "acknowledged" && route.Subscription == "":
		d.report(n, path, "missing subscription, which forward: acknowledged requires")
	case route.Forward != "acknowledged" && route.Subscription != "":
		d.report(n, path+".subscription", "requires forward: acknowledged")
	}
}

func join(group, name string) string {
	if group == "" {
		return name
	}
	return group + "." + name
}

func isGroup[T any](keys []field[T], path string) bool {
	return slices.ContainsFunc(keys, func(k field[T]) bool { return strings.HasPrefix(k.path, path+".") })
}

// renamedKeys maps former key names, which are rejected, to the names to suggest.
var renamedKeys = map[string]string{
	"auth.token.key_set_file":   "auth.token.jwks_file",
	"auth.token.key_set_url":    "auth.token.jwks_url",
	"storage.endurance":         "storage.flash_tbw",
	"topics.delays":             "topics.delayed_delivery",
	"topics.keep_moot_policies": "topics.ignore_unsupported_policies",
	"uplink.budget":             "uplink.data_cap.monthly",
	"uplink.budget_day":         "uplink.data_cap.reset_day",
	"uplink.cloud_memory":       "uplink.dedup_window",
	"uplink.hours":              "uplink.schedule",

	// Keys of a route.
	"by":     "subscription",
	"expire": "apply_ttl",
	"lanes":  "order",
	"park":   "dead_letter_topic",
}

// suggestKey returns a "did you mean" suffix for an unknown key, or "". In order, it tries the
// key's new name, a similar sibling, the same name in another group, and any similar key.
func suggestKey[T any](keys []field[T], prefix, path string) string {
	group, name := "", path
	if i := strings.LastIndex(path, "."); i >= 0 {
		group, name = path[:i+1], path[i+1:]
	}
	var siblings, all []string
	for _, k := range keys {
		all = append(all, k.path)
		if rest, ok := strings.CutPrefix(k.path, group); ok {
			member, _, _ := strings.Cut(rest, ".")
			siblings = append(siblings, member)
		}
	}
	suggestion := ""
	if renamed := renamedKeys[path]; slices.Contains(all, renamed) {
		suggestion = renamed
	} else if near := Suggest(name, siblings); near != "" {
		suggestion = group + near
	}
	for _, p := range all {
		if suggestion == "" && strings.HasSuffix(p, "."+name) {
			suggestion = p
		}
	}
	if suggestion == "" {
		suggestion = Suggest(path, all)
	}
	if suggestion == "" {
		return ""
	}
	return ", did you mean " + prefix + suggestion + "?"
}

// describe describes a node's type and value for error messages.
func describe(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a mapping"
	case yaml.SequenceNode:
		return "a list"
	}
	names := map[string]string{"!!str": "the string", "!!int": "the number", "!!float": "the number", "!!bool": "the boolean", "!!timestamp": "the date"}
	if name, ok := names[n.Tag]; ok {
		return fmt.Sprintf("%s %s", name, n.Value)
	}
	if n.Tag == "!!null" {
		return "no value"
	}
	return "the tag " + n.Tag
}
