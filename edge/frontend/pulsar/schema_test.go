package pulsar

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

func schemaOf(kind pulsarpb.Schema_Type, data string) *pulsarpb.Schema {
	return &pulsarpb.Schema{Name: proto.String("given"), Type: &kind, SchemaData: []byte(data)}
}

func TestSchemas(t *testing.T) {
	f := serve(t)
	c := f.connect()
	topic := proto.String(public + "schemas")
	get := func(version []byte, want string) {
		t.Helper()
		c.send(&pulsarpb.CommandGetSchema{RequestId: num(1), Topic: topic, SchemaVersion: version})
		c.expect("GET_SCHEMA_RESPONSE {request_id:1 " + want + "}")
	}
	put := func(s *pulsarpb.Schema, want string) {
		t.Helper()
		c.send(&pulsarpb.CommandGetOrCreateSchema{RequestId: num(2), Topic: topic, Schema: s})
		c.expect("GET_OR_CREATE_SCHEMA_RESPONSE {request_id:2 " + want + "}")
	}
	get(nil,
		`error_code:TopicNotFound error_message:"Topic not found or no-schema persistent://public/default/schemas"`)
	put(schemaOf(pulsarpb.Schema_String, ""),
		`error_code:TopicNotFound error_message:"Topic not found persistent://public/default/schemas"`)

	m := producerCmd("schemas", 1, 1)
	m.Schema = schemaOf(pulsarpb.Schema_Json, `{"type":"record","name":"R","fields":[]}`)
	c.send(m)
	c.expect(
		`PRODUCER_SUCCESS {request_id:1 producer_name:"standalone-0-0" last_sequence_id:-1 schema_version:"\x00\x00\x00\x00\x00\x00\x00\x00" producer_ready:true}`)
	const zero = `schema {name:"public/default/schemas" schema_data:"{\"type\":\"record\",\"name\":\"R\",\"fields\":[]}" type:Json} schema_version:"\x00\x00\x00\x00\x00\x00\x00\x00"`
	get(nil, zero)
	get([]byte{0, 0, 0, 0, 0, 0, 0, 0}, zero)
	get([]byte{}, `error_code:IncompatibleSchema error_message:"Empty schema version"`)
	get([]byte{0, 0, 0, 0, 0, 0, 0, 7}, `error_code:TopicNotFound error_message:"Topic not found or no-schema *"`)
	get([]byte{1}, `error_code:TopicNotFound error_message:"*"`)
	put(schemaOf(pulsarpb.Schema_Json, `{"type":"record","name":"R","fields":[]}`),
		`schema_version:"\x00\x00\x00\x00\x00\x00\x00\x00"`)
	put(schemaOf(pulsarpb.Schema_None, ""), `schema_version:""`)
	put(schemaOf(pulsarpb.Schema_String, ""), `error_code:IncompatibleSchema error_message:"*"`)
	put(schemaOf(pulsarpb.Schema_AutoConsume, ""),
		`error_code:IncompatibleSchema error_message:"Schema AUTO_CONSUME is a client-side schema type"`)

	m = producerCmd("schemas", 2, 3)
	m.Schema = schemaOf(pulsarpb.Schema_Int32, "")
	c.send(m)
	c.expect("ERROR {request_id:3 error:IncompatibleSchema message:*")
	m.Schema = schemaOf(pulsarpb.Schema_AutoConsume, "")
	c.send(m)
	c.expect(`ERROR {request_id:3 error:IncompatibleSchema message:"Schema AUTO_CONSUME is a client-side schema type"}`)

	s := subscribeCmd("schemas", "s", shared, 1, 4)
	s.Schema = schemaOf(pulsarpb.Schema_AutoConsume, "")
	c.send(s)
	c.expect("SUCCESS {request_id:4}")

	if _, err := f.broker.Schemas().Delete(t.Context(), topicName(t, "schemas")); err != nil {
		t.Fatal(err)
	}

	get(nil,
		`schema {name:"public/default/schemas" schema_data:"" type:None} schema_version:"\x00\x00\x00\x00\x00\x00\x00\x01"`)
}

func TestSchemaResponseFields(t *testing.T) {
	c := serve(t).connect().withProducer("schemas")
	topic := proto.String(public + "schemas")
	get := func(version []byte) *pulsarpb.CommandGetSchemaResponse {
		return c.roundTrip(&pulsarpb.CommandGetSchema{
			RequestId:     num(1),
			Topic:         topic,
			SchemaVersion: version,
		}).GetGetSchemaResponse()
	}
	create := func(s *pulsarpb.Schema) *pulsarpb.CommandGetOrCreateSchemaResponse {
		return c.roundTrip(&pulsarpb.CommandGetOrCreateSchema{RequestId: num(2), Topic: topic, Schema: s}).
			GetGetOrCreateSchemaResponse()
	}
	missing := func(when string) {
		t.Helper()
		m := get(nil)
		if m.Schema != nil || m.GetErrorCode() != pulsarpb.ServerError_TopicNotFound || m.ErrorMessage == nil {
			t.Errorf("%s: %v", when, m)
		}
	}
	missing("without a schema")
	// The Java client sends this before publishing to a retry or dead letter topic.
	if m := create(schemaOf(pulsarpb.Schema_None, "")); m.ErrorCode != nil || m.SchemaVersion == nil ||
		len(m.SchemaVersion) != 0 {
		t.Errorf("type None: %v", m)
	}

	missing("after type None")
	m := create(schemaOf(pulsarpb.Schema_String, ""))
	if m.ErrorCode != nil || len(m.SchemaVersion) != 8 {
		t.Fatalf("type String: %v", m)
	}

	for _, version := range [][]byte{nil, m.SchemaVersion} {
		if got := get(version); got.Schema == nil || len(got.SchemaVersion) != 8 || got.ErrorCode != nil {
			t.Errorf("version %x: %v", version, got)
		}
	}

	got := get([]byte{0, 0, 0, 0, 0, 0, 0, 9})
	if got.Schema != nil || got.ErrorCode == nil || got.ErrorMessage == nil {
		t.Errorf("unknown version: %v", got)
	}
}
