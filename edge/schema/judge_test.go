package schema

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
)

// testdata/made.jsonl has some of what maker makes, as testdata/Judge.java judges it.
func TestMadeDefinitionsAreJudgedAsByARealBroker(t *testing.T) {
	for _, v := range verdicts(t, "testdata/made.jsonl") {
		t.Run(v.Name, func(t *testing.T) { v.check(t, typeAvro) })
	}
}

// With a broker's folder of libraries in WAYSIDE_PULSAR_LIB new ones are made and judged.
func TestNewDefinitionsAreJudgedAsByARealBroker(t *testing.T) {
	lib := os.Getenv("WAYSIDE_PULSAR_LIB")
	if lib == "" {
		t.Skip("WAYSIDE_PULSAR_LIB names no folder with the libraries of a Pulsar 4.0.7: scripts/ci/nightly has one")
	}
	seed, err := strconv.ParseUint(os.Getenv("WAYSIDE_SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	var pairs []byte
	for i := range 10_000 {
		one, two := (&maker{choices: choicesOf(random)}).pair()
		line, _ := json.Marshal(map[string]any{"name": strconv.Itoa(i), "old": json.RawMessage(one), "new": json.RawMessage(two)})
		pairs = append(append(pairs, line...), '\n')
	}
	in, out := filepath.Join(t.TempDir(), "pairs"), filepath.Join(t.TempDir(), "verdicts")
	if err := os.WriteFile(in, pairs, 0o600); err != nil {
		t.Fatal(err)
	}
	java := exec.Command("java", "-Dlog4j2.level=OFF", "-cp", filepath.Join(lib, "*"), "testdata/Judge.java", in, out)
	if text, err := java.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	judged := 0
	for _, v := range verdicts(t, out) {
		if v.Broke {
			continue // over a default that does not fit, a record that always holds itself, aliases that clash
		}
		if !v.Invalid && v.NewInvalid == 0 {
			judged++
		}
		v.check(t, typeAvro)
		if t.Failed() {
			t.Fatalf("%s\nthen %s", v.Old, v.New)
		}
	}
	t.Logf("%d judged", judged)
}
