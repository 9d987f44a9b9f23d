package schema

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/internal/async"
)

// keySchema is followed by a topic's name without partition.
const keySchema = "catalog/schema/"

// Config holds the dependencies of a Registry.
type Config struct {
	Store   edge.KV
	Catalog *catalog.Catalog // supplies the schema policies of namespaces and topics
	// Defaults applies where neither the topic nor its namespace has a policy.
	Defaults Policy
	// Checker validates and compares definitions. Nil means Checker{}.
	Checker edge.SchemaChecker
	Now     func() time.Time
}

// Registry stores the schema versions of all topics. The partitions of a topic share one history.
// Nothing is cached, so every method reads from the store and may block. A Registry is safe for
// concurrent use.
type Registry struct {
	cfg     Config
	readSem chan struct{} // capacity one: bounds the memory of decoded and parsed schemas
	writeMu sync.Mutex    // serializes changes, and is held until they are durable
}

// NewRegistry returns a registry for the schemas in cfg.Store.
func NewRegistry(cfg Config) *Registry {
	if cfg.Checker == nil {
		cfg.Checker = Checker{}
	}
	return &Registry{cfg: cfg, readSem: make(chan struct{}, 1)}
}

// put stores a value, or deletes it if value is nil, and waits until that is durable.
func (r *Registry) put(ctx context.Context, key string, value []byte) error {
	if err := async.Wait(ctx, func(done func(error)) { r.cfg.Store.PutValue(key, value, done) }); err != nil {
		return fmt.Errorf("%w: save %s: %w", edge.ErrStorage, key, err)
	}
	return nil
}

// Bounds of schemas. They are in the store and not in memory; a topic's are read, and
// written, together.
const (
	maxSchemaVersions   = 100
	maxStoredBytes      = 512 << 10 // all versions of a topic as stored: half of what a value may have
	maxSchemaProperties = 100
)

// checkSchemaSize says what of a schema is too large.
func checkSchemaSize(s *edge.Schema) error {
	size := len(s.Data)
	for k, v := range s.Properties {
		size += len(k) + len(v)
	}
	if size > edge.MaxSchemaBytes || len(s.Properties) > maxSchemaProperties {
		return fmt.Errorf("%w: a schema has at most %d bytes and %d properties", edge.ErrInvalidSchema, edge.MaxSchemaBytes, maxSchemaProperties)
	}
	return nil
}

// withVersions hands out all versions of a topic's schema, deletions among them, and the
// time to judge them, to one at a time: lists and what is parsed of them are large.
func (r *Registry) withVersions(ctx context.Context, name edge.TopicName, look func(list []edge.Schema) error) error {
	select {
	case r.readSem <- struct{}{}:
		defer func() { <-r.readSem }()
	case <-ctx.Done():
		return fmt.Errorf("look at schemas of %s: %w", name, ctx.Err())
	}
	base, _ := name.Partition()
	list, err := r.readVersions(base)
	if err != nil {
		return err
	}
	return look(list)
}

// readVersions asks the store.
func (r *Registry) readVersions(base edge.TopicName) (list []edge.Schema, err error) {
	key := keySchema + base.String()
	var bad error
	err = r.cfg.Store.ScanValues(key, func(found string, value []byte) bool {
		if found == key { // else a longer name: this one has nothing
			bad = json.Unmarshal(value, &list)
		}
		return false
	})
	if err == nil && bad != nil {
		err = bad
	}
	if err != nil {
		return nil, fmt.Errorf("%w: read schemas of %s: %w", edge.ErrStorage, base, err)
	}
	return list, nil
}

// liveVersions are the versions behind the last deletion, the first of which has number first.
func liveVersions(list []edge.Schema) (live []edge.Schema, first int64) {
	n := len(list)
	for n > 0 && !list[n-1].Deleted {
		n--
	}
	return list[n:], int64(n)
}

// Get returns a version of a topic's schema, the latest for −1, and its number. A
// deletion is a version too, and only found as the latest; what was before it is still
// found. ErrSchemaNotFound if there is none. It may wait.
func (r *Registry) Get(ctx context.Context, name edge.TopicName, version int64) (s edge.Schema, at int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		latest := int64(len(list)) - 1
		if at = version; version < 0 {
			at = latest
		}
		if at < 0 || at > latest || version >= 0 && list[at].Deleted {
			return fmt.Errorf("%w: %s", edge.ErrSchemaNotFound, name)
		}
		s = list[at]
		return nil
	})
	return s, at, err
}

// GetLive is Schema for those who may not see what was before a deletion, as clients.
func (r *Registry) GetLive(ctx context.Context, name edge.TopicName, version int64) (s edge.Schema, at int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, first := liveVersions(list)
		switch {
		case version < 0 && len(list) > 0:
			s, at = list[len(list)-1], int64(len(list))-1
		case version >= first && version < first+int64(len(live)):
			s, at = live[version-first], version
		default:
			return fmt.Errorf("%w: %s", edge.ErrSchemaNotFound, name)
		}
		return nil
	})
	return s, at, err
}

// History returns the versions since the last deletion, oldest first, and the number
// of the first. It may wait.
func (r *Registry) History(ctx context.Context, name edge.TopicName) (live []edge.Schema, first int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, first = liveVersions(list)
		return nil
	})
	return live, first, err
}

// Delete ends a topic's schema; the count of versions goes on. It returns the
// number of the deletion's own version. It may wait.
func (r *Registry) Delete(ctx context.Context, base edge.TopicName) (int64, error) {
	base, _ = base.Partition()
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	list, err := r.readVersions(base)
	if err != nil {
		return 0, err
	}
	if n := len(list); n > 0 && list[n-1].Deleted {
		return int64(n) - 1, nil
	}
	return r.appendLocked(ctx, base, list, edge.Schema{Deleted: true})
}

// appendIfUnchanged appends a version if the topic still has so many; else it returns false.
func (r *Registry) appendIfUnchanged(ctx context.Context, base edge.TopicName, s edge.Schema, have int) (version int64, ok bool, err error) {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	list, err := r.readVersions(base)
	if err != nil || len(list) != have {
		return 0, false, err
	}
	version, err = r.appendLocked(ctx, base, list, s)
	return version, true, err
}

// appendLocked adds a version. r.change is held.
func (r *Registry) appendLocked(ctx context.Context, base edge.TopicName, list []edge.Schema, s edge.Schema) (int64, error) {
	if len(list) >= maxSchemaVersions {
		return 0, fmt.Errorf("%w: topic %s has %d schema versions", edge.ErrLimit, base, len(list))
	}
	s.Created = r.cfg.Now().UnixMilli()
	raw, err := json.Marshal(append(list, s))
	if err != nil {
		return 0, err
	}
	if len(raw) > maxStoredBytes {
		return 0, fmt.Errorf("%w: schemas of topic %s take %d bytes", edge.ErrLimit, base, len(raw))
	}
	return int64(len(list)), r.put(ctx, keySchema+base.String(), raw)
}

// Purge drops a topic's schemas and their count, as deleting the topic does:
// the next one is version 0. It may wait.
func (r *Registry) Purge(ctx context.Context, base edge.TopicName) error {
	base, _ = base.Partition()
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	if list, err := r.readVersions(base); err == nil && len(list) == 0 {
		return nil
	}
	return r.put(ctx, keySchema+base.String(), nil)
}

// Register returns the version of a schema, which is added to a topic that does not have
// it, if it may follow those there. With upload it is an administrator's, who may do so
// where clients may not. ErrIncompatibleSchema, ErrInvalidSchema or ErrLimit if not. It may wait.
func (r *Registry) Register(ctx context.Context, name edge.TopicName, s edge.Schema, upload bool) (int64, error) {
	base, _ := name.Partition()
	for { // until nobody else adds one meanwhile, of which a topic has at most maxSchemaVersions
		version, have, err := r.findOrCheck(ctx, base, &s, upload)
		if err != nil || version >= 0 {
			return version, err
		}
		if v, ok, err := r.appendIfUnchanged(ctx, base, s, have); ok || err != nil {
			return v, err
		}
	}
}

// CheckUpload says why Register would refuse an administrator's schema. It may wait.
func (r *Registry) CheckUpload(ctx context.Context, name edge.TopicName, s *edge.Schema) error {
	_, _, err := r.findOrCheck(ctx, name, s, true)
	return err
}

// findOrCheck returns the version that a schema has, or −1 if it may become one behind the
// versions that there are.
func (r *Registry) findOrCheck(ctx context.Context, name edge.TopicName, s *edge.Schema, upload bool) (version int64, have int, err error) {
	if err := checkSchemaSize(s); err != nil {
		return -1, 0, err
	}
	policy, version := r.Policy(name), int64(-1)
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		have = len(list)
		live, first := liveVersions(list)
		if i := r.cfg.Checker.Find(s, live); i >= 0 {
			version = first + int64(i)
			return nil
		}
		if err := r.cfg.Checker.Validate(s); err != nil {
			return err
		}
		if !policy.AutoUpdate && !upload {
			return fmt.Errorf("%w: Schema not found and schema auto updating is disabled", edge.ErrIncompatibleSchema)
		}
		return r.cfg.Checker.CheckCompatible(s, live, policy.Strategy)
	})
	return version, have, err
}

// Version is the version of a schema that the topic has, −1 for none. It may wait.
func (r *Registry) Version(ctx context.Context, name edge.TopicName, s *edge.Schema) (version int64, err error) {
	version = -1
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, first := liveVersions(list)
		if i := r.cfg.Checker.Find(s, live); i >= 0 {
			version = first + int64(i)
		}
		return nil
	})
	return version, err
}

// RegisterProducer is the version under which somebody publishes with a schema, which is
// added if it may be, or without one, −1. It may wait.
func (r *Registry) RegisterProducer(ctx context.Context, name edge.TopicName, s *edge.Schema) (int64, error) {
	if s != nil {
		return r.Register(ctx, name, *s, false)
	}
	if !r.Policy(name).Enforced {
		return -1, nil
	}
	live, _, err := r.History(ctx, name)
	if err == nil && len(live) > 0 {
		err = fmt.Errorf("%w: Producers cannot connect or send message without a schema to topics with a schema when SchemaValidationEnforced is enabled", edge.ErrIncompatibleSchema)
	}
	return -1, err
}

// CheckConsumer compares a consumer's schema with the topic's. A topic that has none and
// is not in use takes it over.
func (r *Registry) CheckConsumer(ctx context.Context, name edge.TopicName, s *edge.Schema, inUse bool) error {
	add, strategy := false, r.Policy(name).Strategy
	err := r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, _ := liveVersions(list)
		add = len(live) == 0 && !inUse
		switch {
		case add || strategy == edge.AlwaysCompatible:
			return nil
		case len(live) == 0:
			return fmt.Errorf("%w: Failed to add schema to an active topic with empty(BYTES) schema: new schema type %s",
				edge.ErrIncompatibleSchema, edge.SchemaTypeName(s.Type))
		}
		if err := checkSchemaSize(s); err != nil {
			return err
		}
		return r.cfg.Checker.CheckReadable(s, live, strategy)
	})
	if err == nil && add {
		_, err = r.Register(ctx, name, *s, false)
	}
	return err
}
