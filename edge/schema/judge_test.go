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

// testdata/generated.jsonl holds output of generator with the results of testdata/Reference.java.
func TestMadeDefinitionsAreJudgedAsByARealBroker(t *testing.T) {
	for _, v := range verdicts(t, "testdata/made.jsonl") {
		t.Run(v.Name, func(t *testing.T) { v.check(t, typeAvro) })
	}
}

// This test generates new cases. It needs Pulsar's lib directory in WAYSIDE_PULSAR_LIB.
func TestNewDefinitionsAreJudgedAsByARealBroker(t *testing.T) {
	lib := os.Getenv("WAYSIDE_PULSAR_LIB")
	if lib == "" {
		t.Skip("set WAYSIDE_PULSAR_LIB to the lib directory of Pulsar 4.0.7, as scripts/ci/nightly does")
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
			continue // an invalid default, an infinitely recursive record or conflicting aliases
		}
		if !v.Invalid && v.NewInvalid == 0 {
			judged++
		}
		v.check(t, typeAvro)
		if t.Failed() {
			t.Fatalf("old: %s\nnew: %s", v.Old, v.New)
		}
	}
	t.Logf("compared %d valid pairs", judged)
}
