package uplink

import (
	"errors"
	"strings"
	"time"

	"wayside/uplink/internal/remote"
)

const (
	// schemaStrikes is how many times the cloud must answer a schema with an unfamiliar error
	// before the refusal is taken as permanent.
	schemaStrikes = 3
	// schemaRefusalTTL is how long messages with a refused schema are dead-lettered without
	// asking the cloud again.
	schemaRefusalTTL = time.Minute
	// maxSchemaReason is the most bytes of the cloud's error that a dead letter carries.
	maxSchemaReason = 500
)

// The official client drops the error code of a GET_OR_CREATE_SCHEMA response, so the errors are
// classified by their text.

// handleUnsendable handles a send that the client rejected because of the message's schema. It
// reports whether it did; otherwise the caller must classify the error.
func (se *sender) handleUnsendable(e *event, now time.Time) bool {
	it := se.f.planner.Window.At(e.index)
	if it == nil || it.Msg.schema == nil {
		return false
	}
	// The client limits the uncompressed size of a batch, but the compressed size of a single.
	if errors.Is(e.err, remote.ErrMessageTooLarge) && it.BatchOfOne && it.Msg.recompress {
		it.BatchOfOne = false
		it.Msg.altered.addIf(true, AlteredSchemaVersion)
		se.f.reader.precompress(it, nil, len(it.Msg.payload))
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
		if schema.strikes++; schema.strikes < schemaStrikes {
			se.fail(remote.ClassUnreachable, "the cloud refused a schema: "+remote.FirstLine(text), now)
			return true
		}
	}
	se.closeProducer()
	se.refuseSchema(schema, text, now)
	return true
}

// handleSchemaRequired handles a producer that the cloud refused because of a schema, or because
// the topic enforces schemas and the producer had none. It reports whether it did.
func (se *sender) handleSchemaRequired(err error, now time.Time) bool {
	rest := se.f.planner.Window.Unsent()
	if len(rest) == 0 || !remote.IsPermanentSchemaError(err.Error()) {
		return false
	}
	switch used := se.config.schema; {
	case used != nil:
		se.refuseSchema(used.(*schemaState), err.Error(), now)
	case rest[0].Msg.schema != nil:
		se.f.schemas.required = true
	case se.f.schemas.topicHasSchema():
		rest[0].DeadLetter = "it has no schema, and the cloud topic requires one"
	default:
		return false // no message of the topic can be sent, so it waits for the operator
	}
	se.f.up.pool.Breaker.OnInconclusive()
	return true
}

// refuseSchema dead-letters the unsent messages that have a schema, and those that follow within
// schemaRefusalTTL.
func (se *sender) refuseSchema(schema *schemaState, answer string, now time.Time) {
	answer = remote.FirstLine(answer)
	schema.refusal = "the cloud refuses its schema: " + answer[:min(len(answer), maxSchemaReason)]
	schema.strikes, schema.refusedAt = 0, now
	rest := se.f.planner.Window.Unsent()
	for i := range rest {
		if it := &rest[i]; it.Msg.schema == remote.Schema(schema) && it.DeadLetter == "" && !se.f.planner.Recovery.InCloud(it) {
			it.DeadLetter = schema.refusal
		}
	}
}
