package reading

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"
)

func TestCompactAgreesWithPackageJSON(t *testing.T) {
	check := func(text string) {
		t.Helper()

		var want bytes.Buffer
		err := json.Compact(&want, []byte(text))
		if got, ok := compact([]byte(text)); ok != (err == nil) || !bytes.Equal(got, want.Bytes()) {
			t.Fatalf("%.200q: got %.200q, %v; want %.200q, %v", text, got, ok, &want, err)
		}
	}

	for _, levels := range []int{maxDepth, maxDepth + 1} {
		check(strings.Repeat("[", levels) + strings.Repeat("]", levels))
	}

	const valid = `{ "a b" : [0, -1.5E+3,true,false , null,{ },[ ]],` + "\r\n\t" +
		`"\\": "\\\" \ud800\u00E4\/ <ä", "":1}`
	const edits = " \t\n\f\x7f\"\\{}[]:,01-+.eEuntg/'"

	r := rand.New(rand.NewPCG(1, 2))
	for range 50_000 {
		text := valid
		for range r.IntN(4) { // insert, replace or remove a byte
			i := r.IntN(len(text))
			text = text[:i] + edits[r.IntN(len(edits)):][:r.IntN(2)] + text[i+r.IntN(2):]
		}

		check(text)
	}
}
