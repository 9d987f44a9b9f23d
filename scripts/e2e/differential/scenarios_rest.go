package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

// restPublish sends a request to the REST producer. It compares the status and, after a success,
// the response without its positions and error texts.
func restPublish(path, body string) step {
	positions := regexp.MustCompile(`"\d+:\d+:`)
	errorTexts := regexp.MustCompile(`"errorMsg":"(\\.|[^"\\])*"`)

	return step{title: "POST /topics/" + path + " " + body, do: func(sess *session) error {
		sess.mu.Lock()
		sess.describeEntries = true
		sess.mu.Unlock()
		code, response, err := sess.broker.Do(http.MethodPost, sess.expand("/topics/"+path), body)
		if err != nil {
			return err
		}

		text := fmt.Sprint("REST ", code)
		if code == http.StatusOK {
			text += " " + errorTexts.ReplaceAllString(positions.ReplaceAllString(strings.TrimSpace(response), `"L:E:`),
				`"errorMsg":<text>`)
		}

		sess.addEvent(&event{stream: "admin", text: text})

		return nil
	}}
}

// describeEntry returns the metadata of an entry and its payload. It omits the publish time, and the
// schema version, which only Wayside sets.
func describeEntry(entry []byte) string {
	const head = 10 // the magic number, the checksum and the size of the metadata
	if len(entry) < head || len(entry)-head < int(binary.BigEndian.Uint32(entry[head-4:])) {
		return "broken entry"
	}

	end := head + int(binary.BigEndian.Uint32(entry[head-4:]))
	var meta pulsarpb.MessageMetadata
	if err := proto.Unmarshal(entry[head:end], &meta); err != nil {
		return "broken entry"
	}

	meta.PublishTime = nil
	meta.SchemaVersion = nil
	if meta.GetCompression() == pulsarpb.CompressionType_NONE {
		meta.Compression = nil
	}

	text, _ := json.Marshal(&meta) // has no value that JSON cannot encode

	return fmt.Sprintf("%s %q", text, entry[end:])
}

// restSchema returns a schema in the form of a request's valueSchema.
func restSchema(typ, definition string) string {
	info, _ := json.Marshal(map[string]any{
		"type":       typ,
		"schema":     []byte(definition),
		"properties": map[string]string{},
	})

	return string(info)
}

// restBody returns a request with a value schema and one message for each payload.
func restBody(schema string, payloads ...string) string {
	var messages []map[string]string
	for _, payload := range payloads {
		messages = append(messages, map[string]string{"payload": payload})
	}

	body, _ := json.Marshal(map[string]any{"valueSchema": schema, "messages": messages})

	return string(body)
}

// restScenarios cover the REST producer: its responses, the stored entries and their schemas.
func restScenarios() []scenario {
	const (
		topic  = "persistent/{ns}/{p}-t"
		one    = `{"messages":[{"payload":"a"}]}`
		record = `{"type":"record","name":"R","namespace":"n","fields":[{"name":"i","type":"int"},{"name":"l","type":"long"},{"name":"f","type":"float"},` +
			`{"name":"d","type":"double"},{"name":"b","type":"boolean"},{"name":"y","type":"bytes"},{"name":"u","type":["null","string","R"]},` +
			`{"name":"e","type":{"type":"enum","name":"E","symbols":["A","B"]}},{"name":"x","type":{"type":"fixed","name":"X","size":2}},` +
			`{"name":"a","type":{"type":"array","items":"int"}},{"name":"m","type":{"type":"map","values":"string"}}]}`
		value = `{"l":-9007199254740993,"i":-3,"f":1.5,"d":2,"b":true,"y":"\u00ff","u":%s,"e":"B","x":"ab","a":[1,2],"m":{"k":"é"}}`
	)
	// published subscribes, runs the steps, and then reads the stored entries.
	published := func(name string, steps ...step) scenario {
		steps = append([]step{b.subscribe(1, "t", "s", "Exclusive", "")}, steps...)
		return scenario{name: "rest-" + name, profile: "rest", steps: append(steps, b.flow(1, 100))}
	}
	typed := func(typ, definition string, payloads ...string) scenario {
		return published("schema-"+strings.ToLower(strings.ReplaceAll(typ, "_", "-")),
			restPublish(topic, restBody(restSchema(typ, definition), payloads...)))
	}
	keyValue, _ := json.Marshal(map[string]any{
		"keySchema":   restSchema("INT32", ""),
		"valueSchema": restSchema("STRING", ""),
		"messages":    []any{map[string]string{"key": "7", "payload": "v"}},
	})
	all := []scenario{
		published("fields",
			restPublish(topic, one), restPublish(topic, `{"messages":[]}`), restPublish(topic, `{"messages":`),
			restPublish(topic, `{"messages":[{"payload":{}}]}`),
			restPublish(topic,
				`{"producerName":"pump","unknown":1,"messages":[{"payload":21.50,"key":"k","eventTime":5,"sequenceId":"3","properties":{"z":1,"a":"é"}},`+
					`{"payload":"","eventTime":"6","deliverAt":7,"replicationClusters":["x","y"]},{"payload":"c","key":"","disableReplication":true}]}`),
			restPublish(topic, `{"schemaVersion":0,"messages":[{"payload":"d"}]}`),
			a.cmd("GET_SCHEMA", `topic:"`+fullName("t")+`"`)),
		published("invalid",
			restPublish("persistent/{ns}/{p}-missing", one), restPublish(topic, `{}`),
			restPublish(topic, `{"messages":[{}]}`), restPublish(topic, one),
			restPublish(topic, `{"schemaVersion":7,"messages":[{"payload":"a"}]}`),
			restPublish(topic, restBody(restSchema("INT32", ""), "1")), restPublish(topic+"/partitions/0", one)),
		published("unfit-payload", restPublish(topic, restBody(restSchema("INT8", ""), "300"))),
		published("schema-key-value", restPublish(topic, string(keyValue))),
		typed("AVRO", record, fmt.Sprintf(value, "null"), fmt.Sprintf(value, `{"string":"s"}`),
			fmt.Sprintf(value, `{"n.R":`+fmt.Sprintf(value, "null")+`}`)),
		typed("JSON", `{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}`,
			`{ "a": 1, "b": [true, "é"] }`),
		{name: "rest-partitions", profile: "rest", steps: []step{
			admin("PUT", "/admin/v2/"+topic+"/partitions", "3"),
			b.subscribe(1, "t-partition-1", "s", "Exclusive", ""),
			restPublish(topic+"/partitions/1", `{"messages":[{"payload":"a","key":"k"},{"payload":"b"}]}`),
			b.flow(1, 100),
		}},
		{
			name:    "rest-non-persistent",
			profile: "rest",
			steps:   []step{admin("PUT", "/admin/v2/non-"+topic, ""), restPublish("non-"+topic, one)},
		},
	}

	return append(all, fullOnly([]scenario{
		typed("BYTES", "", "é"),
		typed("BOOLEAN", "", "true", "FALSE"),
		typed("INT8", "", "-128"),
		typed("INT16", "", "258"),
		typed("INT32", "", "-2"),
		typed("INT64", "", "9223372036854775807"),
		typed("FLOAT", "", "21.5", "0.1"),
		typed("DOUBLE", "", "-1e300"),
		typed("TIME", "", "1000"),
		typed("TIMESTAMP", "", "1700000000123"),
		typed("INSTANT", "", "2026-01-02T03:04:05.006Z"),
		typed("LOCAL_DATE", "", "2026-01-02", "1969-12-31"),
		typed("LOCAL_TIME", "", "03:04:05.5"),
		typed("LOCAL_DATE_TIME", "", "1960-01-02T03:04:05"),
	})...)
}

func restDifferences() []difference {
	return []difference{
		{name: "invalid REST request", kind: deliberate, scenarios: "rest-invalid",
			pulsar: `REST (500|200 .*"errorCode":2.*)`, wayside: `REST (400|404|409)`,
			cause: "TopicsBase answers invalid input with 500, or with 200 and an error code; Wayside uses the status of the cause"},
		{name: "REST payload that does not fit its schema", kind: deliberate, scenarios: "rest-unfit-payload",
			pulsar: `REST 200 .*"errorCode":0.*|MESSAGE .* "" .*`, wayside: `REST 400|`,
			cause: "TopicsBase.encodeWithSchema stores an empty message and reports success; Wayside rejects the request"},
	}
}
