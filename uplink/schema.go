package uplink

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// schemaState is a schema with the state of its registration in the cloud.
type schemaState struct {
	remote.Schema
	file string // the route's schema file, or "" for a schema of the local topic

	// The cloud's answers to the schema.
	refusals  int
	refusal   string // reason for dead letters, "" if it was never refused
	refusedAt time.Time
}

// schemaCache caches the schemas of one topic by version. The client stores a hash in each schema
// object, so each version has exactly one object.
type schemaCache map[string]cachedSchema

type cachedSchema struct {
	object               remote.Schema
	batchKey, schemaType string
}

// schemaVersionBytes is the length of a schema version. The batch key of a message with a schema
// starts with the version.
const schemaVersionBytes = 8

// maxSchemas limits the cached versions. The cache is cleared when it is full.
const maxSchemas = 64

// findSchema returns the schema of a version, with a nil object if the registry does not have it.
// Messages with different batch keys cannot share a batch. Those with different schema types cannot
// share a producer, because the client caches schemas by their text and ignores their type.
func (r *reader) findSchema(version []byte) (cachedSchema, error) {
	if found, ok := r.schemas[string(version)]; ok || len(version) != schemaVersionBytes {
		return found, nil
	}
	cached, err := r.link.loadSchema(r.run, r.name, version)
	if err != nil && !errors.Is(err, edge.ErrSchemaNotFound) {
		return cached, err
	}
	if r.schemas == nil || len(r.schemas) >= maxSchemas {
		r.schemas = schemaCache{}
	}
	r.schemas[string(version)] = cached
	return cached, nil
}

// topicHasSchema reports whether the local topic is known to have a schema.
func (s *stream) topicHasSchema() bool {
	base, _ := s.name.Source().Partition()
	latest, _, err := s.link.broker.Schemas().Get(s.run, base, -1)
	return err == nil && !latest.Deleted
}

// readSchema sets the schema of an entry in header. If the registry or the route's schema file cannot
// be read, it schedules a retry and returns false.
func (r *reader) readSchema(e *edge.Entry, header *entryHeader, now time.Time) bool {
	var err error
	delay := r.link.opts.BackoffMin
	if header.schema, err = r.findSchema(e.Meta.Schema); err == nil && header.schema.object == nil && r.route.SchemaFile != "" {
		if r.routeSchema.object == nil {
			r.routeSchema, err = r.link.loadRouteSchema(r.route)
		}
		header.schema, delay = r.routeSchema, r.link.opts.BackoffMax
	}
	if err != nil {
		r.schemaFailed, r.memoryRetryAt = true, now.Add(delay)
		if r.run.Err() == nil {
			r.reporter.setState(api.Waiting, "failed to read the schema of the next message; retrying: "+err.Error())
		}
		return false
	}
	if r.schemaFailed && r.budget.open.Load() {
		r.reporter.setState(api.Connected, "")
	}
	r.schemaFailed = false
	return true
}

// loadSchema reads a topic's schema from the registry. A version is a non-negative big-endian int64.
func (l *link) loadSchema(ctx context.Context, topic edge.TopicName, version []byte) (cachedSchema, error) {
	if len(version) != schemaVersionBytes || version[0]&0x80 != 0 {
		return cachedSchema{}, edge.ErrSchemaNotFound
	}
	base, _ := topic.Source().Partition()
	stored, _, err := l.broker.Schemas().Get(ctx, base, int64(binary.BigEndian.Uint64(version)))
	if err != nil {
		return cachedSchema{}, err
	}
	cached := cachedSchema{
		object:   &schemaState{Schema: remote.NewSchema(stored.Name, int(stored.Type), stored.Data, stored.Properties)},
		batchKey: string(version), schemaType: strconv.Itoa(int(stored.Type)),
	}
	return cached, nil
}

// loadRouteSchema returns a new object for the schema in a route's file. Its batch key is that of
// messages without a schema, so a planned batch stays one batch when the file is added or removed.
func (l *link) loadRouteSchema(r *route.Rule) (_ cachedSchema, err error) {
	definition := r.Schema
	if definition == "" {
		if definition, err = l.opts.ReadSchema(r.SchemaFile); err != nil {
			return cachedSchema{}, fmt.Errorf("schema_file %w", err)
		}
	}
	const jsonType = int(pulsarpb.Schema_Json)
	object := &schemaState{Schema: remote.NewSchema("", jsonType, []byte(definition), nil), file: r.SchemaFile}
	return cachedSchema{object: object, schemaType: strconv.Itoa(jsonType)}, nil
}

// schemaFile returns the file that a schema comes from, or "" if it is nil or a message's own.
func schemaFile(s remote.Schema) string {
	if state, ok := s.(*schemaState); ok {
		return state.file
	}
	return ""
}

// conformToJSON prepares m for a route's schema, or returns the reason why it cannot have it. An empty
// payload, which deletes a retained message or a compacted key, becomes a null value.
func (m *message) conformToJSON() (reason string) {
	const requirement = ", and the route's schema_file requires a JSON object"
	switch {
	case m.encrypted():
		return "it is encrypted" + requirement
	case m.null || len(m.payload) == 0:
		m.null = true
	case !json.Valid(m.payload) || !utf8.Valid(m.payload):
		return "its payload is not valid JSON" + requirement
	case bytes.TrimSpace(m.payload)[0] != '{':
		return "its payload is a JSON array or a single value" + requirement
	}
	return ""
}

// checkPayload marks an item that cannot have the route's schema. If it may have been sent before the
// route had one, the planner first finds out whether the cloud has it.
func (r *reader) checkPayload(it *item) {
	switch reason := it.Msg.conformToJSON(); {
	case reason == "" || it.DeadLetter != "":
	case it.First < r.planner.Recovery.UncertainEnd():
		it.Invalid = reason
	default:
		it.DeadLetter = reason
	}
}

// applyRouteSchema gives a dead letter without a schema that of its route, which may have been renamed since.
func (u *Uplink) applyRouteSchema(e *dlq.Entry, m *message) error {
	table := u.routes.Load()
	r := table.Lookup(e.Info["route"])
	source, _ := edge.ParseTopicName(e.Info["topic"]) // no route matches an invalid name
	target, _ := edge.ParseTopicName(e.Info["target"])
	target, _ = target.Partition()
	for _, other := range append(table.Match(source), table.Drainers(source)...) {
		if table.Target(other, source) == target && (other.MQTT == "" || r == nil) {
			r = other
		}
	}
	if r == nil || r.SchemaFile == "" {
		return nil
	}
	if reason := m.conformToJSON(); reason != "" {
		return api.RequestError(reason)
	}
	cached, err := u.loadRouteSchema(r)
	if err != nil {
		return api.RequestError(err.Error())
	}
	m.schema = cached.object
	return nil
}

// fileRefusal describes why the cloud refuses the schema in a route's file. Such a refusal holds the
// messages back, because it concerns all of them and an edit of the file ends it.
func fileRefusal(file, answer string) string {
	answer = remote.FirstLine(answer)
	return "the cloud refuses the schema in " + file + "; correct the file and reload, or change the cloud topic's schema: " +
		answer[:min(len(answer), maxSchemaReason)]
}

const (
	// maxSchemaRefusals is how many times the cloud must answer a schema with an unfamiliar error
	// before the refusal is taken as permanent.
	maxSchemaRefusals = 3
	// schemaRefusalTTL is how long messages with a refused schema are dead-lettered without
	// asking the cloud again.
	schemaRefusalTTL = time.Minute
	// maxSchemaReason is the maximum number of bytes of the cloud's error that a dead letter carries.
	maxSchemaReason = 500
)

// The official client drops the error code of a GET_OR_CREATE_SCHEMA response, so the errors are
// classified by their text.

// handleUnsendable handles a send that the client rejected because of the message's schema. It
// reports whether it did; otherwise the caller must classify the error.
func (se *sender) handleUnsendable(e *event, now time.Time) bool {
	it := se.planner.Window.At(e.index)
	if it == nil || it.Msg.schema == nil {
		return false
	}
	// The client limits the uncompressed size of a batch, but the compressed size of a single.
	if errors.Is(e.err, remote.ErrMessageTooLarge) && it.BatchOfOne && it.Msg.recompress {
		it.BatchOfOne = false
		it.Msg.altered.addIf(true, AlteredSchemaVersion)
		se.link.precompress(it, nil, len(it.Msg.payload))
		se.closeProducer()
		return true
	}
	if !errors.Is(e.err, remote.ErrSchema) {
		return false
	}
	schema, text := it.Msg.schema.(*schemaState), e.err.Error()
	if _, answer, ok := strings.Cut(text, "err: "); ok {
		text = answer
	}
	if !remote.IsPermanentSchemaError(text) {
		if remote.IsTransientSchemaError(text) {
			se.fail(remote.Classify(e.err), "failed to register a schema with the cloud: "+remote.FirstLine(text), now)
			return true
		}
		schema.refusals++
		if schema.refusals < maxSchemaRefusals {
			se.fail(remote.ClassUnreachable, "the cloud refused a schema: "+remote.FirstLine(text), now)
			return true
		}
	}
	if schema.file != "" {
		se.fail(remote.ClassRefused, fileRefusal(schema.file, text), now)
		return true
	}
	se.closeProducer()
	se.refuseSchema(schema, text, now)
	return true
}

// handleSchemaRequired handles a producer that the cloud refused because of a schema, or because
// the topic enforces schemas and the producer had none. It reports whether it did.
func (se *sender) handleSchemaRequired(err error, now time.Time) bool {
	rest := se.planner.Window.Unsent()
	if len(rest) == 0 || !remote.IsPermanentSchemaError(err.Error()) {
		return false
	}
	switch used := se.config.schema; {
	case schemaFile(used) != "":
		se.slot.release()
		se.backOff(now, se.link.opts.RefusedBackoffMax, api.Refused, fileRefusal(schemaFile(used), err.Error()))
	case used != nil:
		se.refuseSchema(used.(*schemaState), err.Error(), now)
	case rest[0].Msg.schema != nil:
		se.schemaRequired = true
	case se.topicHasSchema():
		rest[0].DeadLetter = "it has no schema, and the cloud topic requires one"
	default:
		return false // no message of the topic can be sent, so it waits for the operator
	}
	se.link.pool.Breaker.OnInconclusive()
	return true
}

// refuseSchema dead-letters the unsent messages that have a schema, and those that follow within
// schemaRefusalTTL.
func (se *sender) refuseSchema(schema *schemaState, answer string, now time.Time) {
	answer = remote.FirstLine(answer)
	schema.refusal = "the cloud refuses its schema: " + answer[:min(len(answer), maxSchemaReason)]
	schema.refusals, schema.refusedAt = 0, now
	rest := se.planner.Window.Unsent()
	for i := range rest {
		if it := &rest[i]; it.Msg.schema == remote.Schema(schema) && it.DeadLetter == "" && !se.planner.Recovery.InCloud(it) {
			it.DeadLetter = schema.refusal
		}
	}
}
