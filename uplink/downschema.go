package uplink

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// schemaMapper maps the schema versions of a cloud topic to those of a local topic. It asks
// the cloud for each version once and registers the schema locally.
type schemaMapper struct {
	up       *Uplink
	from, to edge.TopicName
	cache    map[string]mappedSchema // by cloud version

	failing      string // the version for which the cloud returns errors, "" for none
	failingSince time.Time
}

// mappedSchema is the local equivalent of a cloud schema version.
type mappedSchema struct {
	cloudVersion []byte
	version      []byte // the local version; nil if the schema is missing or refused
	missing      bool   // the cloud does not have the version
	refusal      string // why messages of this version are dead-lettered, "" if they are not
	fetched      time.Time
}

// reset empties the cache, because the local topic may have been deleted with its schemas.
func (s *schemaMapper) reset() { s.cache = nil }

// lookup maps a version. It blocks while it asks the cloud. A refusal is cached for
// Options.BackoffMax, so that a changed schema policy takes effect. If the cloud answers with
// errors for Options.RefusedBackoffMax, the version is refused so that other messages can pass.
func (s *schemaMapper) lookup(version []byte) (mappedSchema, error) {
	key := string(version)
	if m, ok := s.cache[key]; ok && (m.refusal == "" || time.Since(m.fetched) < s.up.o.BackoffMax) {
		return m, nil
	}
	m, err := s.fetch(version)
	if errors.As(err, new(*brokerError)) {
		if s.failing != key {
			s.failing, s.failingSince = key, time.Now()
		}
		if time.Since(s.failingSince) >= s.up.o.RefusedBackoffMax {
			m.refusal, err = err.Error(), nil
		}
	} else if err == nil && s.failing == key {
		s.failing = ""
	}
	if err != nil || m.cloudVersion == nil {
		return m, err
	}
	if s.cache == nil || len(s.cache) >= maxSchemas {
		s.cache = map[string]mappedSchema{}
	}
	s.cache[key] = m
	return m, nil
}

// fetch asks the cloud for a version and registers its schema on the local topic.
func (s *schemaMapper) fetch(version []byte) (mappedSchema, error) {
	if len(version) != 8 || int64(binary.BigEndian.Uint64(version)) < 0 { // no broker assigns such a version
		return mappedSchema{missing: true}, nil
	}
	m := mappedSchema{cloudVersion: bytes.Clone(version), fetched: time.Now()}
	base, _ := s.from.Partition()
	schema, err := s.up.link.getSchema(s.up.run, base.String(), version)
	switch {
	case errors.Is(err, wire.ErrTooLarge):
		m.refusal = "its schema: " + err.Error()
		return m, nil
	case err != nil:
		return m, fromCloud(fmt.Errorf("cannot fetch schema version %d: %w", binary.BigEndian.Uint64(version), err))
	case schema == nil:
		m.missing = true
		return m, nil
	}
	local, err := s.up.broker.Schemas().Register(s.up.run, s.to, *schema, false)
	switch {
	case errors.Is(err, edge.ErrIncompatibleSchema), errors.Is(err, edge.ErrInvalidSchema), errors.Is(err, edge.ErrLimit), errors.Is(err, edge.ErrBadRequest):
		m.refusal = fmt.Sprintf("its schema: %.500s", err)
	case err != nil:
		return m, err
	default:
		m.version = binary.BigEndian.AppendUint64(nil, uint64(local))
	}
	return m, nil
}

// getSchema fetches a schema over a connection of its own. It returns nil if the cloud does
// not have the version.
func (l *link) getSchema(ctx context.Context, topic string, version []byte) (*edge.Schema, error) {
	pool, err := l.openPool(ctx)
	if err != nil {
		return nil, err
	}
	defer pool.close()
	c := pool.service
	reply, err := c.request(&pulsarpb.CommandGetSchema{RequestId: c.requestID(), Topic: &topic, SchemaVersion: version}, pulsarpb.BaseCommand_GET_SCHEMA_RESPONSE)
	if err != nil {
		return nil, err
	}
	r := reply.GetGetSchemaResponse()
	switch {
	case r.ErrorCode != nil && r.GetErrorCode() != pulsarpb.ServerError_TopicNotFound:
		return nil, c.brokerError(r.GetErrorCode(), r.GetErrorMessage())
	case r.ErrorCode != nil || r.Schema == nil:
		return nil, nil
	}
	s := &edge.Schema{Name: r.Schema.GetName(), Type: int32(r.Schema.GetType()), Data: r.Schema.GetSchemaData()}
	for _, p := range r.Schema.GetProperties() {
		if s.Properties == nil {
			s.Properties = map[string]string{}
		}
		s.Properties[p.GetKey()] = p.GetValue()
	}
	return s, nil
}
