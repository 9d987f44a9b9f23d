package schema

import (
	"bufio"
	"encoding/json"
	"os"
	"testing"

	"wayside/edge"
)

// referenceCase is a line of a testdata/*.jsonl file: two definitions and Pulsar 4.0.7's response
// when New was uploaded after Old.
type verdict struct {
	Name       string
	Old, New   json.RawMessage
	Invalid    bool // Old was rejected
	NewInvalid int  `json:"newInvalid"` // HTTP status with which New was rejected as invalid
	Backward   bool // compatible under the BACKWARD strategy
	Forward    bool
	Same       bool // New was assigned the version of Old
	Broke      bool // Pulsar threw an exception; the expected results are Wayside's
}

func verdicts(t *testing.T, file string) (all []verdict) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		var v verdict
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

func TestAvroIsJudgedAsByARealBroker(t *testing.T) {
	for _, kind := range []int32{typeAvro, typeJSON, typeProtobuf} {
		for _, v := range verdicts(t, "testdata/avro.jsonl") {
			t.Run(edge.SchemaTypeName(kind)+"/"+v.Name, func(t *testing.T) { v.check(t, kind) })
		}
	}
}

func (v *verdict) check(t *testing.T, kind int32) {
	var r Rules
	old, next := edge.Schema{Type: kind, Data: v.Old}, edge.Schema{Type: kind, Data: v.New}
	if err := r.Validate(&old); (err != nil) != v.Invalid {
		t.Fatalf("Validate(old) = %v", err)
	}
	if v.Invalid {
		return
	}
	if err := r.Validate(&next); (err != nil) != (v.NewInvalid > 0) {
		t.Fatalf("Validate(new) = %v", err)
	}
	if v.NewInvalid > 0 {
		return
	}
	have := []edge.Schema{old}
	if same := r.Find(&next, have) == 0; same != v.Same {
		t.Errorf("same version = %v, want %v", same, v.Same)
	}
	for strategy, want := range map[edge.SchemaStrategy]bool{edge.Backward: v.Backward, edge.Forward: v.Forward, edge.Full: v.Backward && v.Forward} {
		if err := compatible(&next, have, strategy); (err == nil) != want {
			t.Errorf("%s: error %v, want compatible = %v", strategy, err, want)
		}
	}
}
