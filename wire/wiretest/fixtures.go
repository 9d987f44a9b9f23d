package wiretest

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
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

		columns := strings.Split(line, "\t")
		if len(columns) != 4 {
			return nil, fmt.Errorf("%s:%d: %d columns, want 4", path, i+1, len(columns))
		}

		frame, err := hex.DecodeString(columns[3])
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, i+1, err)
		}

		all = append(all, Golden{Name: columns[0], Sender: columns[1], Origin: columns[2], Text: text, Frame: frame})
	}

	return all, nil
}

// SensorPayloads returns 1,000 deterministic payloads of 1 KiB that compress like real sensor data.
func SensorPayloads() [][]byte {
	rng := rand.New(rand.NewPCG(1, 1))
	all := make([][]byte, 1000)
	for i := range all {
		for len(all[i]) < 1024 {
			all[i] = fmt.Appendf(all[i], `{"sensor":"pump-%d","pressure":%.3f,"temperature":%.2f},`, rng.IntN(20),
				rng.Float64()*9, 20+rng.Float64()*5)
		}

		all[i] = all[i][:1024]
	}

	return all
}
