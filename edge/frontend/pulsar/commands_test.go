package pulsar

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"wayside/wire/pulsarpb"
)

// Every command of the protocol is either handled or refused, as the table in doc.go says.
func TestCommandTableIsComplete(t *testing.T) {
	table := commandTable(t)
	for number, name := range pulsarpb.BaseCommand_Type_name {
		c := new(session).commandFor(pulsarpb.BaseCommand_Type(number))
		handled := c.handle != nil || c.scan != nil || c.hasPayload
		if handled == (c.refusal != "") {
			t.Errorf("%s: handled %t, refusal %q", name, handled, c.refusal)
		}

		if c.refusal == refusalUnknown {
			t.Errorf("%s is not in commandFor", name)
		}

		line, ok := table[name]
		if !ok {
			t.Errorf("%s is not in the table of doc.go", name)
			continue
		}

		if closes := strings.HasSuffix(line, "; closes"); closes != (c.refusal != "") {
			t.Errorf("%s: doc.go says %q, refusal %q", name, line, c.refusal)
		}

		if file := regexp.MustCompile(`\w+\.go`).FindString(line); file != "" {
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s: doc.go names %s, which does not exist", name, file)
			}
		}
	}

	for name := range table {
		if _, ok := pulsarpb.BaseCommand_Type_value[name]; !ok {
			t.Errorf("doc.go lists %s, which is not in the protocol", name)
		}
	}
}

func commandTable(t *testing.T) map[string]string {
	t.Helper()
	raw, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}

	table := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^//\t([A-Z_]+) +(?:C|B|CB) +(.*)$`).FindAllStringSubmatch(string(raw),
		-1) {
		table[m[1]] = m[2]
	}

	return table
}

func TestHandlersDocumentVersionAndDeviations(t *testing.T) {
	files, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range files {
		if !strings.HasSuffix(f.Name(), ".go") || strings.HasSuffix(f.Name(), "_test.go") {
			continue
		}

		raw, err := os.ReadFile(f.Name())
		if err != nil {
			t.Fatal(err)
		}

		text := strings.ReplaceAll(string(raw), "\n//", "")
		if regexp.MustCompile(`(?m)^func \(\w+ \*(session|\w+Handler)\) handle\w+\(`).MatchString(text) &&
			(!strings.Contains(text, "Deviations: ") || !strings.Contains(text, "protocol version ")) {
			t.Errorf("%s has a handler but does not document its protocol version and deviations", f.Name())
		}
	}
}

func TestErrorTableIsComplete(t *testing.T) {
	text := map[string]bool{}
	for _, f := range errorMappings {
		text[f.err.Error()] = true
	}

	for name, message := range sentinels(t) {
		if !text[message] {
			t.Errorf("edge.%s (%q) has no code", name, message)
		}
	}
}

// sentinels returns the messages of the exported errors in package edge, by name.
func sentinels(t *testing.T) map[string]string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "../../errors.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}

	found := map[string]string{}
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || !strings.HasPrefix(spec.Names[0].Name, "Err") {
			return true
		}

		call, ok := spec.Values[0].(*ast.CallExpr)
		if !ok {
			t.Fatalf("%s is not initialized by errors.New", spec.Names[0].Name)
		}

		found[spec.Names[0].Name] = strings.Trim(call.Args[0].(*ast.BasicLit).Value, `"`)

		return true
	})
	if len(found) < 20 {
		t.Fatalf("only %d errors found", len(found))
	}

	return found
}

// clientCommands lists the broker's commands that the Go client v0.19.0 and the C++ client 4.2.0
// accept. They close the connection on any other.
var clientCommands = []string{
	"SUCCESS", "PRODUCER_SUCCESS", "PARTITIONED_METADATA_RESPONSE", "LOOKUP_RESPONSE", "CONSUMER_STATS_RESPONSE",
	"GET_LAST_MESSAGE_ID_RESPONSE", "GET_TOPICS_OF_NAMESPACE_RESPONSE", "GET_SCHEMA_RESPONSE",
	"GET_OR_CREATE_SCHEMA_RESPONSE", "ERROR", "SEND_ERROR", "CLOSE_PRODUCER", "CLOSE_CONSUMER", "TOPIC_MIGRATED",
	"AUTH_CHALLENGE", "SEND_RECEIPT", "MESSAGE", "ACK_RESPONSE", "PING", "PONG", "ACTIVE_CONSUMER_CHANGE", "CONNECTED",
	"TC_CLIENT_CONNECT_RESPONSE", "NEW_TXN_RESPONSE", "ADD_PARTITION_TO_TXN_RESPONSE",
	"ADD_SUBSCRIPTION_TO_TXN_RESPONSE", "END_TXN_RESPONSE",
	// Sent only to watchers and to Java clients.
	"WATCH_TOPIC_LIST_SUCCESS", "WATCH_TOPIC_UPDATE", "REACHED_END_OF_TOPIC",
}

func TestBrokerSendsOnlyCommandsThatClientsKnow(t *testing.T) {
	files, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}

	found := 0
	for _, f := range files {
		if !strings.HasSuffix(f.Name(), ".go") || strings.HasSuffix(f.Name(), "_test.go") {
			continue
		}

		file, err := parser.ParseFile(token.NewFileSet(), f.Name(), nil, 0)
		if err != nil {
			t.Fatal(err)
		}

		ast.Inspect(file, func(n ast.Node) bool {
			lit, ok := n.(*ast.CompositeLit)
			if !ok {
				return true
			}

			of, ok := lit.Type.(*ast.SelectorExpr)
			if !ok || !strings.HasPrefix(of.Sel.Name, "Command") {
				return true
			}

			found++
			if !isClientCommand(of.Sel.Name) {
				t.Errorf("%s creates a %s", f.Name(), of.Sel.Name)
			}

			return true
		})
	}

	if found < 20 {
		t.Errorf("found only %d commands", found)
	}
}

// isClientCommand looks a command up by its Go type name.
func isClientCommand(message string) bool {
	same := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "_", "")) }
	name := strings.TrimPrefix(message, "Command")

	for long, short := range map[string]string{
		"LookupTopic":              "Lookup",
		"PartitionedTopicMetadata": "PartitionedMetadata",
		"WatchTopicListSuccess":    "WatchTopicListSuccess",
	} {
		name = strings.Replace(name, long, short, 1)
	}

	return slices.ContainsFunc(clientCommands, func(s string) bool { return same(s) == same(name) })
}
