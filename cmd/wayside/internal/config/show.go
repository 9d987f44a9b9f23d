package config

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"
)

// Show writes every key in effect as YAML, each with its origin behind it.
func (s *Settings) Show(w io.Writer) {
	group := ""
	for _, k := range configKeys() {
		indent := ""
		for i, part := range strings.Split(k.path, ".") {
			depth := strings.Join(strings.SplitN(k.path, ".", i+2)[:i+1], ".")
			if depth != k.path && !strings.HasPrefix(group+".", depth+".") {
				fmt.Fprintf(w, "%s%s:\n", indent, part)
			}
			if depth == k.path {
				s.showKey(w, indent+part+":", k)
			}
			indent += "  "
		}
		group = k.path
	}
}

func (s *Settings) showKey(w io.Writer, name string, k key[*Config]) {
	switch k.path {
	case "namespaces":
		s.showNamespaces(w, name)
		return
	case "uplink.routes":
		showList(s, w, name, k.path, s.Uplink.Routes, routeKeys())
		return
	case "uplink.downlinks":
		showList(s, w, name, k.path, s.Uplink.Downlinks, downlinkKeys())
		return
	}
	value := plain(k.tags, k.get(&s.Config))
	if k.secret && k.get(&s.Config) != "" {
		value = `"***"`
	}
	showLine(w, name+" "+value, s.origin(k.path))
}

// showList shows a list of groups, one a line.
func showList[T any](s *Settings, w io.Writer, name, path string, list []T, keys []key[*T]) {
	if len(list) == 0 {
		showLine(w, name+" []", s.origin(path))
		return
	}
	fmt.Fprintln(w, name)
	indent := name[:len(name)-len(strings.TrimLeft(name, " "))]
	for i := range list {
		var members []string
		for _, k := range keys {
			if text := k.get(&list[i]); text != "" {
				members = append(members, k.path+": "+plain(k.tags, text))
			}
		}
		at := s.origin(fmt.Sprintf("%s[%d]", path, i))
		showLine(w, fmt.Sprintf("%s  - {%s}", indent, strings.Join(members, ", ")), at)
	}
}

func showLine(w io.Writer, text string, from place) {
	if from.line > 0 {
		fmt.Fprintf(w, "%-42s # %s:%d\n", text, from.source, from.line)
		return
	}
	fmt.Fprintf(w, "%-42s # %s\n", text, from.source)
}

// plain writes a scalar as YAML would have it: texts that could be read as something
// else are quoted.
func plain(tags []string, text string) string {
	if len(tags) > 1 || tags[0] != "!!str" || isPlainText(text) {
		return text
	}
	return strconv.Quote(text)
}

// isPlainText reports whether YAML reads a text without quotes as that very text. It
// knows fewer such texts than YAML does.
func isPlainText(s string) bool {
	if s == "" || strings.ContainsAny(s, "{}[],#\"'`\\ \n\t") || strings.HasSuffix(s, ":") {
		return false
	}
	var n yaml.Node
	if yaml.Unmarshal([]byte(s), &n) != nil || len(n.Content) != 1 {
		return false
	}
	scalar := n.Content[0]
	return scalar.Kind == yaml.ScalarNode && scalar.Tag == "!!str" && scalar.Value == s
}
