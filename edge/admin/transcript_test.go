package admin_test

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

// TestTranscripts replays the requests in testdata/*.txt and compares the responses with those
// recorded from Apache Pulsar 4.0.7:
//
//	> METHOD PATH [CONTENT TYPE] BODY
//	< STATUS BODY
//	= STATUS BODY    (only where this broker deliberately differs)
//
// "*" in JSON matches any value. The body "(page)" stands for an HTML page or a stack trace of
// Pulsar's web server, and matches any {"reason": ...}.

func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no transcripts: %v", err)
	}

	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { runTranscript(t, file) })
	}
}

type exchange struct {
	line                      int
	method, path, contentType string
	body, status, response    string
}

var update = flag.Bool("update", false, "update the transcripts, golden files and docs/reference/http-api.md")

func runTranscript(t *testing.T, file string) {
	// as in the recorded Pulsar
	server, _ := admintest.NewServer(t, func(_ *admin.Options, bo *broker.Options) { bo.Deduplication = true })
	if *update {
		updateTranscript(t, server, file)
		return
	}

	for _, x := range readTranscript(t, file) {
		got := admintest.Do(server, x.method, x.path, x.contentType, x.body)
		name := fmt.Sprintf("%s:%d: %s %s %s", file, x.line, x.method, x.path, x.body)
		if strconv.Itoa(got.Code) != x.status {
			t.Errorf("%s\n got %d %s\nwant %s %s", name, got.Code, got.Body, x.status, x.response)
			continue
		}

		if diff := diffResponse(x, got); diff != "" {
			t.Errorf("%s: %s\n got %s\nwant %s", name, diff, got.Body, x.response)
		}
	}
}

var requestLine = regexp.MustCompile(`^> (\S+) (\S+)(?: \[([a-z][a-z]*/[^\]]*)\])?(?: (.*))?$`)

func readTranscript(t testing.TB, file string) []exchange {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	var all []exchange
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)

	for n := 1; lines.Scan(); n++ {
		line := lines.Text()
		switch {
		case strings.HasPrefix(line, "> "):
			m := requestLine.FindStringSubmatch(line)
			if m == nil {
				t.Fatalf("%s:%d: not a request: %s", file, n, line)
			}

			all = append(all, exchange{line: n, method: m[1], path: m[2], contentType: m[3], body: m[4]})
		case strings.HasPrefix(line, "< "), strings.HasPrefix(line, "= "):
			x := &all[len(all)-1]
			x.status, x.response, _ = strings.Cut(line[2:], " ")
		}
	}

	if err := lines.Err(); err != nil {
		t.Fatal(err)
	}

	return all
}

// volatileFields matches the values that differ between runs.
var volatileFields = regexp.MustCompile(`"(timestamp|ledgerId)":\d+`)

// updateTranscript replays a transcript and records the responses that differ from Pulsar's.
func updateTranscript(t *testing.T, server *admintest.Server, file string) {
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	lines := slices.DeleteFunc(strings.Split(string(raw), "\n"), func(l string) bool {
		return strings.HasPrefix(l, "= ")
	})
	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
		t.Fatal(err)
	}

	exchanges := readTranscript(t, file)
	own := map[int]string{}
	for _, x := range exchanges {
		got := admintest.Do(server, x.method, x.path, x.contentType, x.body)
		if strconv.Itoa(got.Code) != x.status || diffResponse(x, got) != "" {
			body := volatileFields.ReplaceAllString(got.Body.String(), `"$1":"*"`)
			own[x.line] = strings.TrimSpace(fmt.Sprintf("= %d %s", got.Code, body))
		}
	}

	for _, x := range slices.Backward(exchanges) { // backward, so that the line numbers remain valid
		if answer, ok := own[x.line]; ok {
			lines = slices.Insert(lines, x.line+1, answer)
		}
	}

	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
		t.Fatal(err)
	}
}

// diffResponse describes how got differs from the expected response, or returns "".
func diffResponse(x exchange, got *httptest.ResponseRecorder) string {
	body := got.Body.String()
	switch {
	case x.method == http.MethodHead:
		return ""
	case x.response == "":
		if body != "" {
			return "unexpected body"
		}

		if contentType := got.Header().Get("Content-Type"); contentType != "" {
			return "a content type without a body: " + contentType
		}

		return ""
	case x.response == "(page)":
		var r map[string]string
		if json.Unmarshal([]byte(body), &r) != nil || len(r) != 1 || r["reason"] == "" {
			return "not an error body"
		}

		return ""
	case got.Header().Get("Content-Type") != "application/json":
		return "content type is not JSON: " + got.Header().Get("Content-Type")
	}

	var want, gotValue any
	if json.Unmarshal([]byte(x.response), &want) != nil {
		if body != x.response {
			return "different text"
		}

		return ""
	}

	if err := json.Unmarshal([]byte(body), &gotValue); err != nil {
		return err.Error()
	}

	return diffJSON("", want, gotValue)
}

// sortNames sorts a list of names, whose order is unspecified.
func sortNames(list []any) {
	slices.SortFunc(list, func(a, b any) int {
		x, okX := a.(string)
		y, okY := b.(string)
		if !okX || !okY {
			return 0
		}

		return strings.Compare(x, y)
	})
}

// diffJSON describes the first difference between two JSON values, or returns "".
func diffJSON(at string, want, have any) string {
	if want == "*" {
		return ""
	}

	switch want := want.(type) {
	case map[string]any:
		gotValue, ok := have.(map[string]any)
		if !ok {
			return at + " is not an object"
		}

		for k := range gotValue {
			if _, ok := want[k]; !ok && k != "topicCreationTimeStamp" { // added in Pulsar 4.1
				return at + "." + k + " is unexpected"
			}
		}

		for k, v := range want {
			h, ok := gotValue[k]
			if !ok {
				return at + "." + k + " is missing"
			}

			if diff := diffJSON(at+"."+k, v, h); diff != "" {
				return diff
			}
		}

		return ""
	case []any:
		gotValue, ok := have.([]any)
		if !ok || len(gotValue) != len(want) {
			return at + " has a different length"
		}

		sortNames(want)
		sortNames(gotValue)

		for i := range want {
			if diff := diffJSON(fmt.Sprintf("%s[%d]", at, i), want[i], gotValue[i]); diff != "" {
				return diff
			}
		}

		return ""
	}

	if !reflect.DeepEqual(want, have) {
		return fmt.Sprintf("%s = %v, want %v", at, have, want)
	}

	return ""
}
