package schema

import (
	"bufio"
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"wayside/edge"
)

// referenceCase is a line of a testdata/*.jsonl file: two definitions and Pulsar 4.0.7's response
// when New was uploaded after Old.
type referenceCase struct {
	Name       string
	Old, New   json.RawMessage
	Invalid    bool // Old was rejected
	NewInvalid int  `json:"newInvalid"` // HTTP status with which New was rejected as invalid
	Backward   bool // compatible under the BACKWARD strategy
	Forward    bool
	Same       bool // New was assigned the version of Old
	Broke      bool // Pulsar threw an exception; the expected results are Wayside's
}

func loadCases(t *testing.T, file string) (all []referenceCase) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}

	defer func() { _ = f.Close() }()

	for lines := bufio.NewScanner(f); lines.Scan(); {
		var v referenceCase
		if err := json.Unmarshal(lines.Bytes(), &v); err != nil {
			t.Fatal(err)
		}

		all = append(all, v)
	}

	if len(all) == 0 {
		t.Fatalf("%s is empty", file)
	}

	return all
}

func TestAvroCompatibilityMatchesPulsar(t *testing.T) {
	for _, kind := range []int32{typeAvro, typeJSON, typeProtobuf} {
		for _, v := range loadCases(t, "testdata/avro.jsonl") {
			t.Run(edge.SchemaTypeName(kind)+"/"+v.Name, func(t *testing.T) { v.check(t, kind) })
		}
	}
}

func (c *referenceCase) check(t *testing.T, kind int32) {
	var checker Checker
	old := edge.Schema{Type: kind, Data: c.Old}
	next := edge.Schema{Type: kind, Data: c.New}
	if err := checker.Validate(&old); (err != nil) != c.Invalid {
		t.Fatalf("Validate(old) = %v", err)
	}

	if c.Invalid {
		return
	}

	if err := checker.Validate(&next); (err != nil) != (c.NewInvalid > 0) {
		t.Fatalf("Validate(new) = %v", err)
	}

	if c.NewInvalid > 0 {
		return
	}

	versions := []edge.Schema{old}
	if same := checker.Find(&next, versions) == 0; same != c.Same {
		t.Errorf("same version = %v, want %v", same, c.Same)
	}

	for strategy, want := range map[edge.SchemaStrategy]bool{
		edge.Backward: c.Backward,
		edge.Forward:  c.Forward,
		edge.Full:     c.Backward && c.Forward,
	} {
		if err := compatible(&next, versions, strategy); (err == nil) != want {
			t.Errorf("%s: error %v, want compatible = %v", strategy, err, want)
		}
	}
}

// testdata/generated.jsonl holds output of generator with the results of testdata/Reference.java.
func TestGeneratedCasesMatchPulsar(t *testing.T) {
	for _, v := range loadCases(t, "testdata/generated.jsonl") {
		t.Run(v.Name, func(t *testing.T) { v.check(t, typeAvro) })
	}
}

// This test generates new cases. It needs Pulsar's lib directory in WAYSIDE_PULSAR_LIB.
func TestRandomCasesMatchPulsar(t *testing.T) {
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
		one, two := (&generator{choices: randomChoices(random)}).pair()
		line, _ := json.Marshal(map[string]any{
			"name": strconv.Itoa(i),
			"old":  json.RawMessage(one),
			"new":  json.RawMessage(two),
		})
		pairs = append(append(pairs, line...), '\n')
	}

	in := filepath.Join(t.TempDir(), "pairs")
	out := filepath.Join(t.TempDir(), "verdicts")
	if err := os.WriteFile(in, pairs, 0o600); err != nil {
		t.Fatal(err)
	}

	java := exec.Command("java", "-Dlog4j2.level=OFF", "-cp", filepath.Join(lib, "*"),
		"testdata/Reference.java", in, out)
	if text, err := java.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}

	judged := 0
	for _, v := range loadCases(t, out) {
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
