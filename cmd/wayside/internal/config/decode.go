package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// Position is where a value was written: a line of a file, or a flag.
type Position struct {
	source string
	line   int // from 1; 0 for a flag
	column int
}

func (p Position) String() string {
	if p.line == 0 {
		return p.source
	}
	return fmt.Sprintf("%s:%d:%d", p.source, p.line, p.column)
}

// FieldError is one thing wrong with the configuration.
type FieldError struct {
	pos     Position
	path    string
	message string
}

func (p FieldError) String() string {
	if p.path == "" {
		return fmt.Sprintf("%v: %s", p.pos, p.message)
	}
	return fmt.Sprintf("%v: %s: %s", p.pos, p.path, p.message)
}

// decoder overlays a configuration with what a document says. It goes on after a
// problem, so that all of them are told in one go.
type decoder struct {
	source  string
	env     func(string) (string, bool)
	origins map[string]Position // of every value that was set, by path
	errs    []FieldError
}

func (r *decoder) report(n *yaml.Node, path, format string, args ...any) {
	r.errs = append(r.errs, FieldError{r.position(n), path, fmt.Sprintf(format, args...)})
}

func (r *decoder) position(n *yaml.Node) Position {
	if n.Line == 0 {
		return Position{source: r.source}
	}
	return Position{r.source, n.Line, n.Column}
}

// readGroup reads a mapping whose members are keys, or groups of keys, of a T.
// An empty group says nothing.
func readGroup[T any](r *decoder, to T, n *yaml.Node, prefix, group string, keys []field[T]) {
	if n.Kind == yaml.ScalarNode && n.Tag == "!!null" {
		return
	}
	if n.Kind != yaml.MappingNode {
		r.report(n, strings.TrimSuffix(prefix+group, "."), "wants a group of keys, has %s", describe(n))
		return
	}
	seen := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, value := n.Content[i], n.Content[i+1]
		path := join(group, name.Value)
		if first, ok := seen[name.Value]; ok {
			r.report(name, prefix+path, "is repeated, first in line %d", first)
			continue
		}
		seen[name.Value] = name.Line
		readMember(r, to, name, value, prefix, path, keys)
	}
}

func readMember[T any](r *decoder, to T, name, value *yaml.Node, prefix, path string, keys []field[T]) {
	at := slices.IndexFunc(keys, func(k field[T]) bool { return k.path == path })
	switch {
	case value.Kind == yaml.AliasNode || value.Anchor != "":
		r.report(value, prefix+path, "has an anchor or alias, write the value out")
	case at >= 0:
		readKey(r, to, value, prefix+path, keys[at])
	case isGroup(keys, path):
		readGroup(r, to, value, prefix, path, keys)
	default:
		r.report(name, prefix+path, "unknown key%s", suggestKey(keys, prefix, path))
	}
}

// readKey checks the written type before the text, so that `id: 12` is told from `id: "12"`.
func readKey[T any](r *decoder, to T, n *yaml.Node, path string, k field[T]) {
	switch {
	case n.Kind == yaml.ScalarNode && n.Tag == "!!null":
		r.report(n, path, "has no value, remove the line or write one: wants %s", k.expected)
		return
	case !slices.Contains(k.tags, n.Tag) && k.secret: // a password of digits is not to be repeated
		r.report(n, path, "is a secret, wants %s", k.expected)
		return
	case !slices.Contains(k.tags, n.Tag):
		r.report(n, path, "wants %s, has %s", k.expected, describe(n))
		return
	}
	r.origins[path] = r.position(n)
	if k.decodeList != nil {
		k.decodeList(r, to, n, path)
		return
	}
	text, err := r.expand(n.Value, k.secret)
	if err == nil {
		err = k.set(to, text)
	}
	if err != nil {
		r.report(n, path, "%v", err)
	}
}

var envReference = regexp.MustCompile(`^\$\{([A-Za-z_][A-Za-z0-9_]*)\}$`)

// expand takes ${NAME} from the environment, for a secret and for nothing else. A
// secret that is written out is refused: files and command lines are read by many.
func (r *decoder) expand(text string, secret bool) (string, error) {
	match := envReference.FindStringSubmatch(text)
	switch {
	case !secret && match != nil:
		return "", fmt.Errorf("%s: only secrets are taken from the environment", text)
	case !secret || text == "":
		return text, nil
	case match == nil:
		return "", fmt.Errorf("is a secret, write ${NAME} and put it into the environment, or use a file")
	}
	value, ok := r.env(match[1])
	if !ok || value == "" {
		return "", fmt.Errorf("%s is not set in the environment", match[1])
	}
	return value, nil
}

// readRoutes reads the list of routes. Each starts from the defaults.
func readRoutes(r *decoder, to *Config, n *yaml.Node, path string) {
	to.Uplink.Routes = nil
	for i, item := range n.Content {
		route, prefix := defaultRoute(), fmt.Sprintf("%s[%d]", path, i)
		before := len(r.errs)
		readGroup(r, &route, item, prefix+".", "", routeFields())
		if len(r.errs) == before {
			r.checkRoute(item, prefix, route)
		}
		r.origins[prefix] = r.position(item)
		to.Uplink.Routes = append(to.Uplink.Routes, route)
	}
}

// readRoles reads a list of names.
func readRoles(r *decoder, to *Config, n *yaml.Node, path string) {
	to.Auth.Superusers = nil
	for i, item := range n.Content {
		if item.Tag != "!!str" || item.Value == "" {
			r.report(item, fmt.Sprintf("%s[%d]", path, i), "wants a name, has %s", describe(item))
		}
		to.Auth.Superusers = append(to.Auth.Superusers, item.Value)
	}
}

// readAdminHosts reads listen.admin_hosts.
func readAdminHosts(r *decoder, to *Config, n *yaml.Node, path string) {
	to.Listen.AdminHosts = nil
	for i, item := range n.Content {
		if item.Tag != "!!str" || item.Value == "" || checkHost(item.Value) != nil || strings.Contains(item.Value, "*") {
			r.report(item, fmt.Sprintf("%s[%d]", path, i), "wants a host name without port or wildcard, has %s", describe(item))
		}
		to.Listen.AdminHosts = append(to.Listen.AdminHosts, item.Value)
	}
}

// readDownlinks reads the list of downlinks in the same way.
func readDownlinks(r *decoder, to *Config, n *yaml.Node, path string) {
	to.Uplink.Downlinks = nil
	for i, item := range n.Content {
		d, prefix := defaultDownlink(), fmt.Sprintf("%s[%d]", path, i)
		before := len(r.errs)
		readGroup(r, &d, item, prefix+".", "", downlinkFields())
		if len(r.errs) == before && d.From == "" {
			r.report(item, prefix, "lacks from, the topic of the cloud that is to come down")
		}
		r.origins[prefix] = r.position(item)
		to.Uplink.Downlinks = append(to.Uplink.Downlinks, d)
	}
}

func (r *decoder) checkRoute(n *yaml.Node, path string, route Route) {
	switch {
	case route.From == "":
		r.report(n, path, "lacks from, the topic or pattern to forward")
	case route.Forward == "acknowledged" && route.Subscription == "":
		r.report(n, path, "lacks subscription, the local one whose acknowledgements are meant")
	case route.Forward != "acknowledged" && route.Subscription != "":
		r.report(n, path+".subscription", "goes with forward: acknowledged only")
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

// suggestKey names the known key that is meant: one beside it that looks alike, one of
// the same name in another group, or any that looks alike.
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

// describe names what a node is, in words of people.
func describe(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a group of keys"
	case yaml.SequenceNode:
		return "a list"
	}
	names := map[string]string{"!!str": "the text", "!!int": "the number", "!!float": "the number", "!!bool": "the switch", "!!timestamp": "the date"}
	if name, ok := names[n.Tag]; ok {
		return fmt.Sprintf("%s %s", name, n.Value)
	}
	if n.Tag == "!!null" {
		return "no value"
	}
	return "the tag " + n.Tag
}
