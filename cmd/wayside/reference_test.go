package main

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/configs"
)

var update = flag.Bool("update", false, "write docs/configuration.md anew")

const referenceHead = `# Configuration reference

<!-- Made by scripts/dev/gen of the program's keys and the comments of configs/wayside.yaml: change those. -->

A file needs only what differs from the defaults. Sizes are written 512KiB, 32MiB, 2GiB (powers of two) or 512KB, 32MB, 2GB
(powers of ten), durations 500ms, 90s, 15m, 36h, 7d. Keys that are not marked *reloaded* take effect at the next start.
`

func TestReferenceIsUpToDate(t *testing.T) {
	const path = "../../docs/configuration.md"
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(configs.Default()), &document); err != nil {
		t.Fatal(err)
	}
	text, last := referenceHead, ""
	for _, k := range config.Keys() {
		parts := strings.Split(k.Path, ".")
		if parts[0] != last {
			text, last = text+"\n## "+parts[0]+"\n", parts[0]
		}
		text += describeKey(k, cmdtest.YAMLComment(document.Content[0], parts))
	}
	if *update {
		cmdtest.WriteFile(t, path, []byte(text))
	}
	if have, err := os.ReadFile(path); err != nil || string(have) != text {
		t.Errorf("docs/configuration.md is not as the program has it: run make gen (%v)", err)
	}
}

func describeKey(k config.KeyInfo, comment string) string {
	facts := k.Type
	if k.Default != "" {
		facts += "; default `" + k.Default + "`"
	}
	if k.Reloadable {
		facts += "; *reloaded*"
	}
	comment = regexp.MustCompile(`(?m)^# ?`).ReplaceAllString(comment+"\n", "")
	comment = regexp.MustCompile(`(?m)(^  .*\n)+`).ReplaceAllString(comment, "\n```text\n${0}```\n") // the members of a list
	return fmt.Sprintf("\n**`%s`** (%s)\\\n%s", k.Path, facts, comment)
}
