package wiretest

import (
	"encoding/hex"
	"fmt"
	"os"
	"strings"
)

// Golden is one recorded frame.
type Golden struct {
	Name   string
	Sender string // "client" or "broker"
	Origin string // the sending software and its version
	Text   string // the frame as wire.Dump formats it, cut at 400 characters
	Frame  []byte // including the size field
}

// ReadGolden reads a file of recorded frames. Each has a text line that starts with "# ", and then
// a line with name, sender, origin and hex frame, separated by tabs.
func ReadGolden(path string) ([]Golden, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var all []Golden
	var text string
	for i, line := range strings.Split(string(b), "\n") {
		if after, ok := strings.CutPrefix(line, "# "); ok {
			text = after
			continue
		}
		if line == "" {
			continue
		}
		part := strings.Split(line, "\t")
		if len(part) != 4 {
			return nil, fmt.Errorf("%s:%d: %d columns, want 4", path, i+1, len(part))
		}
		frame, err := hex.DecodeString(part[3])
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, i+1, err)
		}
		all = append(all, Golden{Name: part[0], Sender: part[1], Origin: part[2], Text: text, Frame: frame})
	}
	return all, nil
}
