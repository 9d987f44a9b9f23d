package config

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// loadFiles loads f.yaml with the text main. dropIns has pairs of a name in f.d and a text.
func loadFiles(t *testing.T, main string, dropIns ...string) (Loaded, error) {
	t.Helper()
	cmdtest.ChdirWithConfig(t, main)
	if err := os.Mkdir("f.d", 0o755); err != nil {
		t.Fatal(err)
	}

	for pair := range slices.Chunk(dropIns, 2) {
		cmdtest.WriteFile(t, filepath.Join("f.d", pair[0]), []byte(pair[1]))
	}

	return Load("f.yaml", nil, cmdtest.Env())
}

func TestDropInsEqualOneMergedFile(t *testing.T) {
	got, err := loadFiles(t, `
storage: {quota: 1GiB, when_full: fail}
listen: {mqtt: ':1883', admin_hosts: [a, b]}
mqtt: {topic: m}
namespaces: {a/kept: {ttl: 1h}, a/replaced: {ttl: 1h}}
expect: [{mqtt: site/#, every: 1m}]
rules: [{name: site, from: a, to: b}]
uplink: {routes: [{from: site}], downlinks: [{from: site-commands}]}`,
		"20-later.yaml", "storage: {quota: 3GiB}\nrules: []\nexpect:\nuplink: {routes: [{from: later}]}",
		"10-fleet.yaml", `
storage: {quota: 2GiB}
listen: {admin_hosts: [c]}
mqtt:
namespaces: {a/replaced: {retention: 2h}, a/added: {}}
expect: [{mqtt: fleet/#, every: 2m}]
rules: [{name: fleet, from: c, to: d}]
uplink: {url: 'pulsar://cloud', routes: [{from: fleet}], downlinks: [{from: fleet-commands}]}`,
		"empty.yaml", "", "comment.yaml", "# nothing\n", "null.yaml", "---\n",
		".hidden.yaml", "invalid", "fleet.yaml.old", "invalid", "fleet.yaml~", "invalid")
	if err != nil {
		t.Fatal(exit.Lines(err))
	}

	want, err := Input{File: "merged.yaml", Text: `
storage: {quota: 3GiB, when_full: fail}
listen: {mqtt: ':1883', admin_hosts: [c]}
mqtt: {topic: m}
namespaces: {a/kept: {ttl: 1h}, a/replaced: {retention: 2h}, a/added: {}}
expect: [{mqtt: site/#, every: 1m}, {mqtt: fleet/#, every: 2m}]
rules: [{name: site, from: a, to: b}, {name: fleet, from: c, to: d}]
uplink:
  url: pulsar://cloud
  routes: [{from: site}, {from: fleet}, {from: later}]
  downlinks: [{from: site-commands}, {from: fleet-commands}]`}.Load(cmdtest.Env())
	if err != nil {
		t.Fatal(exit.Lines(err))
	}

	if changes := want.Settings().Changes(got.Settings()); len(changes) > 0 || got.Hash() != want.Hash() {
		t.Errorf("the hash is %s, want %s; the differences are %q", got.Hash(), want.Hash(), changes)
	}

	wantOrigins(t, &got, map[string]string{
		"when_full: fail": "f.yaml:2", "quota: 3GiB": "f.d/20-later.yaml:1", `"a/kept"`: "f.yaml:5",
		`"a/replaced"`: "f.d/10-fleet.yaml:5", "name: site": "f.yaml:7", "name: fleet": "f.d/10-fleet.yaml:7",
		"from: later": "f.d/20-later.yaml:4",
	})
}

// wantOrigins checks the comment on the first printed line that contains each key of want.
func wantOrigins(t *testing.T, cfg *Loaded, want map[string]string) {
	t.Helper()
	var text strings.Builder
	cfg.Print(&text)
	lines := strings.Split(text.String(), "\n")
	for part, origin := range want {
		i := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, part) })
		if i < 0 || !strings.HasSuffix(lines[i], "# "+origin) {
			t.Errorf("no line with %q is from %s:\n%s", part, origin, text.String())
		}
	}
}

func TestFlagReplacesAJoinedList(t *testing.T) {
	_, _ = loadFiles(t, "uplink: {url: 'pulsar://cloud', downlinks: [{from: a}]}",
		"fleet.yaml", "uplink: {downlinks: [{from: b}]}")
	cfg, err := Load("f.yaml", []Override{{Flag: "--set", Path: "uplink.downlinks", Value: "[]"}}, cmdtest.Env())
	if err != nil || len(cfg.Uplink.Downlinks) != 0 {
		t.Errorf("got the downlinks %v and %v", cfg.Uplink.Downlinks, err)
	}
}

func TestDropInErrorsNameTheirFiles(t *testing.T) {
	const main = `listen: {mqtt: ':1883'}
rules: [{name: site, from: a, to: b}]
uplink:
  url: pulsar://cloud
  routes: [{mqtt: home/#, to: x/y/z}, {name: r, from: r}]
  downlinks: [{from: commands}]`
	const other = "rules: [{name: other, from: o, to: p}]\nuplink: {routes: [{from: o}], downlinks: [{from: q}]}"
	const conflict = " (the conflict is between f.yaml and f.d/fleet.yaml)"
	for _, c := range []struct{ name, text, start, end string }{
		{"syntax", "a: b\n\tc", "f.d/fleet.yaml:2:1: ", "use spaces"},
		{"unknown setting", "storage: {qouta: 1GiB}", "f.d/fleet.yaml:1:11: ", "did you mean storage.quota?"},
		{"invalid entry", "expect: [{every: 1m}]", "f.d/fleet.yaml:1:10: expect[0]: ", "topic or pattern"},
		{"rule name", "rules: [{name: site, from: c, to: d}]", "f.d/fleet.yaml:1:16: ", "named site" + conflict},
		{"rule loop", "rules: [{name: back, from: b, to: a}]", "f.", conflict},
		{"route name", "uplink: {routes: [{name: r, from: s}]}", "f.d/fleet.yaml:1:", "duplicate name" + conflict},
		{"queue", "uplink: {routes: [{mqtt: a/#, to: x/y/z, compression: zstd}]}", "f.d/fleet.yaml:1:", conflict},
		{"downlink", "uplink: {downlinks: [{from: commands}]}", "f.d/fleet.yaml:1:", "two downlinks" + conflict},
		{
			"conflict within one file", "uplink: {routes: [{name: s, from: s}, {name: s, from: t}]}",
			"f.d/fleet.yaml:1:", "duplicate name",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := loadFiles(t, main, "fleet.yaml", c.text, "other.yaml", other)
			if got := exit.Lines(err); !strings.HasPrefix(got[0], c.start) || !strings.HasSuffix(got[0], c.end) {
				t.Errorf("got %q, want %s...%s", got, c.start, c.end)
			}
		})
	}
}

func TestConflictOfTwoSettingsNamesBothFiles(t *testing.T) {
	_, err := loadFiles(t, "listen: {kafka: ':9092'}", "fleet.yaml", "listen: {http: ':9092'}")
	if got := exit.Lines(err)[0]; !strings.Contains(got, "f.yaml:1:") || !strings.Contains(got, "f.d/fleet.yaml:1:") {
		t.Errorf("got %q", got)
	}
}

func TestEqualErrorsOfSeveralEntriesKeepTheirPlaces(t *testing.T) {
	_, err := loadFiles(t, "uplink: {url: 'pulsar://cloud', routes: [{mqtt: a, to: a}]}", "fleet.yaml",
		"uplink:\n  routes: [{mqtt: b, to: b}]\n  downlinks: [{from: c, mqtt: c}]")

	var got []string
	for _, line := range exit.Lines(err) {
		place, _, _ := strings.Cut(line, ": requires an MQTT listener")
		got = append(got, place)
	}

	want := "f.yaml:1:49: uplink.routes[0].mqtt; f.d/fleet.yaml:2:19: uplink.routes[0].mqtt; " +
		"f.d/fleet.yaml:3:31: uplink.downlinks[0].mqtt"
	if strings.Join(got, "; ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUnreadableDropInsAreErrors(t *testing.T) {
	for name, c := range map[string]struct {
		create func() error
		want   string
	}{
		"file for the directory": {func() error { return os.WriteFile("f.d", nil, 0o600) }, "f.d: not a directory"},
		"dangling directory":     {func() error { return os.Symlink("none", "f.d") }, "f.d: no such file"},
		"dangling file": {
			func() error { _ = os.Mkdir("f.d", 0o755); return os.Symlink("none", "f.d/a.yaml") },
			"f.d/a.yaml: no such file",
		},
		"pipe": {
			func() error { _ = os.Mkdir("f.d", 0o755); return syscall.Mkfifo("f.d/a.yaml", 0o600) },
			"f.d/a.yaml: it is not a regular file",
		},
	} {
		t.Run(name, func(t *testing.T) {
			cmdtest.ChdirWithConfig(t, "storage: {path: data}")
			if err := c.create(); err != nil {
				t.Fatal(err)
			}

			cfg, err := Load("f.yaml", nil, cmdtest.Env())
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %s", err, c.want)
			}

			if cfg.Storage.Path != "data" {
				t.Errorf("a command would look for the broker in %s", cfg.Storage.Path)
			}
		})
	}
}

func TestReloadedConfigurationNamesTheFilesOfItsValues(t *testing.T) {
	const main = "storage: {quota: 1GiB}\nuplink: {url: 'pulsar://cloud', routes: [{from: site}]}"
	running, _ := loadFiles(t, main)
	edited, _ := loadFiles(t, main, "fleet.yaml", "storage: {quota: 2GiB}\nuplink: {routes: [{from: fleet}]}")
	next, _, err := running.Reloaded(&edited)
	if err != nil {
		t.Fatal(err)
	}

	wantOrigins(t, next, map[string]string{"quota: 1GiB": "f.yaml:1", "from: fleet": "f.d/fleet.yaml:2"})
}

func TestMappingsOfAllFilesAreJoined(t *testing.T) {
	const main = "listen: {mqtt: ':1883'}\nmqtt: {mappings: [{filter: home/camera/#, topic: pictures}]}"
	cfg, err := loadFiles(t, main, "fleet.yaml", "mqtt: {mappings: [{filter: home/#, topic: home}]}")
	if err != nil {
		t.Fatal(exit.Lines(err))
	}

	for name, want := range map[string]string{"home/camera/door": "pictures", "home/boiler": "home"} {
		if got := cfg.Layout().Mapped(name)[0].Local; got != want {
			t.Errorf("%s is stored in %s, want %s", name, got, want)
		}
	}

	_, err = loadFiles(t, main, "fleet.yaml", "mqtt: {mappings: [{filter: home/camera/door, topic: door}]}")
	if err == nil || !strings.HasSuffix(exit.Lines(err)[0], "(the conflict is between f.yaml and f.d/fleet.yaml)") {
		t.Errorf("a mapping that never applies causes the error %v", err)
	}
}

// mappingList returns n different mappings in YAML.
func mappingList(n int) string {
	var list []string
	for i := range n {
		list = append(list, fmt.Sprintf("{filter: line-%d/#, topic: line-%[1]d}", i))
	}

	return "[" + strings.Join(list, ", ") + "]"
}

// In earlier builds, a drop-in's list replaced the others, so it had to repeat the mappings that it was to keep.
func TestMappingThatAnotherFileRepeatsCountsOnce(t *testing.T) {
	const count = 10 // Twice as many exceed the maximum.
	mappings := "mqtt: {mappings: " + mappingList(count) + "}"
	main := "listen: {mqtt: ':1883'}\n" + mappings
	cfg, err := loadFiles(t, main, "fleet.yaml", mappings)
	if err != nil {
		t.Fatal(exit.Lines(err))
	}

	if got := cfg.Layout().Mappings; len(got) != count {
		t.Errorf("the mappings are %v, want each of the %d once", got, count)
	}

	other := "mqtt: {mappings: [{filter: line-0/#, topic: line-0, store_qos0: false}]}"
	if _, err := loadFiles(t, main, "fleet.yaml", other); err == nil {
		t.Error("a mapping with the same filter and other settings is accepted, although it never applies")
	}
}

func TestDropInsWithOtherEndingsAreReported(t *testing.T) {
	l, err := loadFiles(t, "log: {level: info}", "a.yaml.txt", "", "b.YAML", "", "c.yml", "", "d.txt", "")
	if err != nil || len(l.Warnings) != 3 {
		t.Errorf("got %q, %v, want warnings for a, b and c", l.Warnings, err)
	}
}

func TestDroppedByNamesTheEntriesOfOtherFiles(t *testing.T) {
	load := func(hosts string) *Loaded {
		dropIn := DropIn{File: "fleet.yaml"}
		if hosts != "" {
			dropIn.Text = "listen: {admin_hosts: " + hosts + "}"
		}

		in := Input{File: "f.yaml", Text: "listen: {admin_hosts: [a, b]}", DropIns: []DropIn{dropIn}}
		l, err := in.Load(cmdtest.Env())
		if err != nil {
			t.Fatal(err)
		}

		return &l
	}
	for _, c := range []struct{ before, after, want string }{
		{"", "[c]", "[{listen.admin_hosts f.yaml [a b]}]"},
		{"", "[]", "[{listen.admin_hosts f.yaml [a b]}]"},
		{"[a, b, c]", "[b, c]", "[{listen.admin_hosts f.yaml [a]}]"},
		{"", "[b, c, a]", "[]"},
		{"[a, b, c]", "[a, b]", "[]"}, // its own entry
		{"[c]", "[d]", "[]"},          // dropped earlier
		{"[c]", "", "[]"},
	} {
		if got := fmt.Sprint(load(c.before).DroppedBy(load(c.after), "fleet.yaml")); got != c.want {
			t.Errorf("from %q to %q: got %s, want %s", c.before, c.after, got, c.want)
		}
	}
}

func TestPoliciesDroppedByNamesThePoliciesOfOtherFiles(t *testing.T) {
	load := func(namespaces string) *Loaded {
		in := Input{
			File: "f.yaml", Text: "namespaces: {a/b.c: {retention: 1h, quota: 1MiB, when_full: hold}}",
			DropIns: []DropIn{{File: "fleet.yaml", Text: "namespaces: {" + namespaces + "}"}},
		}
		l, err := in.Load(cmdtest.Env())
		if err != nil {
			t.Fatal(err)
		}

		return &l
	}
	const quota = "quota: 2MiB, when_full: fail"
	const all = "retention: 2h, " + quota
	for _, c := range []struct{ before, after, want string }{
		{"", "a/b.c: {ttl: 1h, " + quota + "}", "retention"},
		{"", "a/b.c: {retention: 1h, quota: 1MiB}", "when_full"},
		{"", "a/b.c: {}", "quota retention when_full"},
		{"a/b.c: {" + all + "}", "a/b.c: {" + quota + "}", "retention"},
		{"", "a/b.c: {" + all + "}", ""},
		{"", "a/other: {ttl: 1h}", ""},
		{"a/b.c: {ttl: 1h, " + all + "}", "a/b.c: {" + all + "}", ""}, // its own policy
		{"a/b.c: {}", "a/b.c: {ttl: 1h}", ""},                         // dropped earlier
		{"a/b.c: {ttl: 1h}", "", ""},
	} {
		var got []string
		for _, d := range load(c.before).PoliciesDroppedBy(load(c.after), "fleet.yaml") {
			got = append(got, d.Entries...)
			if d.Key != "namespaces.a/b.c" || d.File != "f.yaml" {
				t.Errorf("from %q to %q: got %v", c.before, c.after, d)
			}
		}

		if strings.Join(got, " ") != c.want {
			t.Errorf("from %q to %q: got %q, want %q", c.before, c.after, got, c.want)
		}
	}
}
