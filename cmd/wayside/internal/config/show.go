package config

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"
)

// Print writes the effective configuration as YAML, with the source of each value in a comment.
func (l *Loaded) Print(w io.Writer) {
	group := ""
	for _, k := range allFields() {
		indent := ""
		for i, part := range strings.Split(k.path, ".") {
			depth := strings.Join(strings.SplitN(k.path, ".", i+2)[:i+1], ".")
			if depth != k.path && !strings.HasPrefix(group+".", depth+".") {
				fmt.Fprintf(w, "%s%s:\n", indent, part)
			}
			if depth == k.path {
				l.printField(w, indent+part+":", k)
			}
			indent += "  "
		}
		group = k.path
	}
}

func (l *Loaded) printField(w io.Writer, name string, k field[*Config]) {
	switch k.path {
	case "namespaces":
		l.printNamespaces(w, name)
		return
	case "mqtt.mappings":
		printList(l, w, name, k.path, l.MQTT.Mappings, mappingFields())
		return
	case "rules":
		printList(l, w, name, k.path, l.Rules, ruleFields())
		return
	case "uplink.routes":
		printList(l, w, name, k.path, l.Uplink.Routes, routeFields())
		return
	case "uplink.downlinks":
		printList(l, w, name, k.path, l.Uplink.Downlinks, downlinkFields())
		return
	}
	value := yamlScalar(k.tags, k.get(&l.Config))
	if k.secret && k.get(&l.Config) != "" {
		value = `"***"`
	}
	printLine(w, name+" "+value, l.origin(k.path))
}

// printList prints a list of mappings, one per line.
func printList[T any](cfg *Loaded, w io.Writer, name, path string, list []T, keys []field[*T]) {
	if len(list) == 0 {
		printLine(w, name+" []", cfg.origin(path))
		return
	}
	fmt.Fprintln(w, name)
	indent := name[:len(name)-len(strings.TrimLeft(name, " "))]
	for i := range list {
		printLine(w, indent+"  - "+flowMapping(&list[i], keys), cfg.origin(fmt.Sprintf("%s[%d]", path, i)))
	}
}

// flowMapping formats the keys of from that are not empty on one line.
func flowMapping[T any](from T, keys []field[T]) string {
	var members []string
	for _, k := range keys {
		if text := k.get(from); text != "" {
			members = append(members, k.path+": "+yamlScalar(k.tags, text))
		}
	}
	return "{" + strings.Join(members, ", ") + "}"
}

func printLine(w io.Writer, text string, from Position) {
	if from.line > 0 {
		fmt.Fprintf(w, "%-42s # %s:%d\n", text, from.source, from.line)
		return
	}
	fmt.Fprintf(w, "%-42s # %s\n", text, from.source)
}

// yamlScalar formats a scalar, quoting strings that YAML could misread.
func yamlScalar(tags []string, text string) string {
	if len(tags) > 1 || tags[0] != "!!str" {
		return text
	}
	return yamlString(text)
}

func yamlString(text string) string {
	if isPlainScalar(text) {
		return text
	}
	return strconv.Quote(text)
}

// isPlainScalar reports whether s needs no quotes in YAML. It may return false negatives.
func isPlainScalar(s string) bool {
	if s == "" || strings.ContainsAny(s, "{}[],?#\"'`\\ \n\t") || strings.HasSuffix(s, ":") {
		return false
	}
	var n yaml.Node
	if yaml.Unmarshal([]byte(s), &n) != nil || len(n.Content) != 1 {
		return false
	}
	scalar := n.Content[0]
	return scalar.Kind == yaml.ScalarNode && scalar.Tag == "!!str" && scalar.Value == s
}
