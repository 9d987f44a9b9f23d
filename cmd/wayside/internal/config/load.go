package config

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
)

// DataDir inspects the configured data directory. It creates the parents of the per-user default.
func (s *Settings) DataDir() (host.DataDir, error) {
	if s.perUser {
		if err := os.MkdirAll(filepath.Dir(s.Storage.Path), 0o700); err != nil {
			return host.DataDir{}, exit.Failed(exit.ExitFailed, "cannot create the data directory", s.Storage.Path, exit.Reason(err)+"; name another directory with --data")
		}
	}
	return host.InspectDataDir(s.Storage.Path)
}

// maxConfigFile bounds what is read of a configuration file, in bytes.
const maxConfigFile = 1 << 20

// Override is a value given by a flag.
type Override struct {
	Flag  string // as typed, for messages
	Path  string
	Value string
}

// Settings is a whole configuration and where each of its values comes from.
type Settings struct {
	Config
	file    string // "" without one
	origins map[string]place
	perUser bool // Storage.Path is the per-user default, whose parents are created on demand
}

// LoadConfig overlays the defaults with the file, unless its name is empty, and
// with the overrides. The error is a *fault that lists every problem.
func LoadConfig(file string, overrides []Override, env func(string) (string, bool)) (Settings, error) {
	s := Settings{Config: DefaultConfig(), file: file, origins: map[string]place{}}
	var problems []problem
	if file != "" {
		r := &reader{source: file, env: env, origins: s.origins}
		if err := r.readFile(&s.Config); err != nil {
			return s, err
		}
		problems = r.problems
	}
	for _, o := range overrides {
		r := &reader{source: o.Flag, env: env, origins: s.origins}
		r.readOverride(&s.Config, o)
		problems = append(problems, r.problems...)
	}
	if len(problems) == 0 {
		problems = s.check()
	}
	if len(problems) > 0 {
		return s, badConfig(problems)
	}
	return s, nil
}

func badConfig(problems []problem) error {
	lines := make([]string, len(problems))
	for i, p := range problems {
		lines[i] = p.String()
	}
	return &exit.Fault{Code: exit.ExitUsage, Lines: lines}
}

// readFile returns an error if there is no document to read at all.
func (r *reader) readFile(to *Config) error {
	data, err := readBounded(r.source)
	if err != nil {
		return err
	}
	return r.readText(to, data)
}

func (r *reader) readText(to *Config, data []byte) error {
	var document, second yaml.Node
	decoder := yaml.NewDecoder(strings.NewReader(string(data)))
	err := decoder.Decode(&document)
	switch {
	case errors.Is(err, io.EOF):
		return exit.Failed(exit.ExitUsage, "configuration file is empty", r.source, "write at least one key, or leave -c away to run on the defaults")
	case err != nil:
		r.problems = syntaxProblems(r.source, string(data), err)
		return nil
	}
	readGroup(r, to, document.Content[0], "", "", configKeys())
	if err := decoder.Decode(&second); err == nil {
		r.report(&second, "", "a second document begins here, one is all that is read")
	}
	return nil
}

func readBounded(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, exit.Failed(exit.ExitUsage, "cannot open the configuration", name, exit.Reason(err))
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxConfigFile+1))
	switch {
	case err != nil:
		return nil, exit.Failed(exit.ExitUsage, "cannot read the configuration", name, exit.Reason(err))
	case len(data) > maxConfigFile:
		return nil, exit.Failed(exit.ExitUsage, "configuration file is too large", name, "at most "+units.FormatSize(maxConfigFile))
	}
	return data, nil
}

// syntaxProblems turns the parser's error into places. Indentation by tabs, which it
// reports in words nobody understands and one at a time, is found by ourselves.
func syntaxProblems(source, text string, err error) []problem {
	var found []problem
	for i, line := range strings.Split(text, "\n") {
		indent := line[:len(line)-len(strings.TrimLeft(line, " \t"))]
		if at := strings.IndexByte(indent, '\t'); at >= 0 && indent != line {
			found = append(found, problem{place{source, i + 1, at + 1}, "", "a tab, indent with spaces"})
		}
	}
	if len(found) > 0 {
		return found
	}
	message, at := strings.TrimPrefix(err.Error(), "yaml: "), place{source, 1, 1}
	line, rest, _ := strings.Cut(strings.TrimPrefix(message, "line "), ": ")
	if n, err := strconv.Atoi(line); err == nil {
		at.line, message = n, rest
	}
	return []problem{{at, "", "is not YAML: " + message}}
}

// readOverride sets one key from a flag. A scalar is taken as typed, without YAML's
// quoting; a list is YAML.
func (r *reader) readOverride(to *Config, o Override) {
	keys, at := configKeys(), &yaml.Node{}
	i := slices.IndexFunc(keys, func(k key[*Config]) bool { return k.path == o.Path })
	switch {
	case i < 0 && isGroup(keys, o.Path):
		r.report(at, o.Path, "is a group, name one of its keys")
		return
	case i < 0:
		r.report(at, o.Path, "unknown key%s", hint(keys, "", o.Path))
		return
	}
	k := keys[i]
	value := &yaml.Node{Kind: yaml.ScalarNode, Tag: k.tags[0], Value: o.Value}
	if k.list != nil {
		var document yaml.Node
		if err := yaml.Unmarshal([]byte(o.Value), &document); err != nil || len(document.Content) == 0 {
			r.report(at, o.Path, "wants %s, written as YAML", k.wants)
			return
		}
		value = document.Content[0]
		withoutPlace(value)
	}
	readKey(r, to, value, o.Path, k)
}

// withoutPlace drops lines and columns, which mean nothing inside a flag.
func withoutPlace(n *yaml.Node) {
	n.Line, n.Column = 0, 0
	for _, c := range n.Content {
		withoutPlace(c)
	}
}

// origin tells where a value was set.
func (s *Settings) origin(path string) place {
	if at, ok := s.origins[path]; ok {
		return at
	}
	return place{source: "default"}
}

// UseUserDataDir switches to the per-user data directory if storage.path is not set and this user
// cannot use the system-wide default.
func (s *Settings) UseUserDataDir(env func(string) (string, bool)) {
	if _, configured := s.origins["storage.path"]; configured {
		return
	}
	if dir := host.UserDataDir(s.Storage.Path, os.Geteuid(), env); dir != "" {
		s.Storage.Path, s.perUser = dir, true
		s.origins["storage.path"] = place{source: "default for this user"}
	}
}

// Name is what people call the configuration.
func (s *Settings) Name() string {
	if s.file == "" {
		return "built-in defaults"
	}
	return s.file
}
