package schema

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/catalog"
	"wayside/edge/internal/pressure"
	"wayside/edge/memory"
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
	// Pressure supplies the memory limit, and reports the schemas that are refused for lack of room.
	Pressure *pressure.Monitor
}

// Registry stores the schema versions of all topics. The partitions of a topic share one history.
// Nothing is cached, so every method reads from the store and may block. A Registry is safe for
// concurrent use.
type Registry struct {
	cfg     Config
	readSem async.Semaphore // capacity one: bounds the memory of decoded and parsed schemas
	writeMu sync.Mutex      // serializes changes, and is held until they are durable
	quota   *memory.Quota   // the stored bytes of all topics

	stored map[string]storedValue // the size of each stored key; writeMu guards it
}

// storedValue describes the stored versions of a topic. They count against the owner who has added the last.
type storedValue struct {
	bytes int64
	owner *memory.Owner // nil if that was before the start
}

// NewRegistry returns a registry for the schemas in cfg.Store, from which it reads their sizes.
func NewRegistry(cfg Config) *Registry {
	if cfg.Checker == nil {
		cfg.Checker = Checker{}
	}

	// The store copies all its metadata in one transaction when it rotates, so the total depends on the memory.
	quota := memory.NewQuota(max(cfg.Pressure.Limiter().Budget().Schemas, 2*maxStoredBytes))
	r := &Registry{cfg: cfg, readSem: make(async.Semaphore, 1), quota: quota, stored: map[string]storedValue{}}
	// Damage must not prevent the start. It is reported to the clients of the topics that it affects.
	_ = cfg.Store.ScanValues(keySchema, func(key string, value []byte) bool {
		r.accountLocked(key, storedValue{bytes: int64(len(value))})
		return true
	})

	return r
}

// putLocked stores a value, or deletes it if value is nil, and waits until that is durable.
func (r *Registry) putLocked(ctx context.Context, key string, value []byte) error {
	previous := r.stored[key]
	r.accountLocked(key, storedValue{int64(len(value)), memory.OwnerFrom(ctx)})
	if err := async.Wait(ctx, func(done func(error)) { r.cfg.Store.PutValue(key, value, done) }); err != nil {
		if ctx.Err() == nil { // otherwise the store still writes the value
			r.accountLocked(key, previous)
		}

		return fmt.Errorf("%w: save %s: %w", edge.ErrStorage, key, err)
	}

	return nil
}

// accountLocked replaces what the value of key takes of the quota.
func (r *Registry) accountLocked(key string, v storedValue) {
	r.quota.Add(r.stored[key].owner, -r.stored[key].bytes)
	r.quota.Add(v.owner, v.bytes)
	r.stored[key] = v
	if v.bytes == 0 {
		delete(r.stored, key)
	}
}

// Limits of schemas. All versions of a topic are read and written as one value.
const (
	maxSchemaVersions   = 100
	maxStoredBytes      = 512 << 10 // all versions of a topic; half of edge.MaxValue
	maxSchemaProperties = 100
)

// checkSchemaSize returns an error if a schema is too large.
func checkSchemaSize(s *edge.Schema) error {
	size := len(s.Data)
	for k, v := range s.Properties {
		size += len(k) + len(v)
	}

	if size > edge.MaxSchemaBytes || len(s.Properties) > maxSchemaProperties {
		return fmt.Errorf("%w: a schema may have at most %d bytes and %d properties",
			edge.ErrInvalidSchema, edge.MaxSchemaBytes, maxSchemaProperties)
	}

	return nil
}

// withVersions calls fn with all versions of a topic's schema, including deletions. Only one call
// runs at a time, because the list and the parsed schemas are large.
func (r *Registry) withVersions(ctx context.Context, name edge.TopicName, fn func(list []edge.Schema) error) error {
	if r.readSem.Acquire(ctx) != nil {
		return fmt.Errorf("wait to read schemas of %s: %w", name, ctx.Err())
	}

	defer r.readSem.Release()

	base, _ := name.Partition()
	list, err := r.readVersions(base)
	if err != nil {
		return err
	}

	return fn(list)
}

// readVersions reads all versions of a topic's schema from the store.
func (r *Registry) readVersions(base edge.TopicName) (list []edge.Schema, err error) {
	value, err := edge.GetValue(r.cfg.Store, keySchema+base.String())
	if value != nil {
		err = json.Unmarshal(value, &list)
	}

	if err != nil {
		return nil, fmt.Errorf("%w: read schemas of %s: %w", edge.ErrStorage, base, err)
	}

	return list, nil
}

// liveVersions returns the versions after the last deletion and the number of the first.
func liveVersions(list []edge.Schema) (live []edge.Schema, first int64) {
	n := len(list)
	for n > 0 && !list[n-1].Deleted {
		n--
	}

	return list[n:], int64(n)
}

// Get returns a version of a topic's schema and its number; -1 selects the latest. A deletion is a
// version too, but is returned only as the latest. Versions before a deletion remain accessible.
// The error wraps edge.ErrSchemaNotFound if there is no such version.
func (r *Registry) Get(ctx context.Context, name edge.TopicName, version int64) (s edge.Schema, at int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		latest := int64(len(list)) - 1
		at = version
		if version < 0 {
			at = latest
		}

		exists := at >= 0 && at <= latest
		if !exists || (version >= 0 && list[at].Deleted) {
			return fmt.Errorf("%w: %s", edge.ErrSchemaNotFound, name)
		}

		s = list[at]

		return nil
	})

	return s, at, err
}

// GetLive is like Get, but hides the versions before the last deletion, as required for clients.
func (r *Registry) GetLive(
	ctx context.Context, name edge.TopicName, version int64,
) (s edge.Schema, at int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, first := liveVersions(list)
		switch {
		case version < 0 && len(list) > 0:
			s = list[len(list)-1]
			at = int64(len(list)) - 1
		case version >= first && version < first+int64(len(live)):
			s = live[version-first]
			at = version
		default:
			return fmt.Errorf("%w: %s", edge.ErrSchemaNotFound, name)
		}

		return nil
	})

	return s, at, err
}

// History returns the versions since the last deletion, oldest first, and the number of the first.
func (r *Registry) History(ctx context.Context, name edge.TopicName) (live []edge.Schema, first int64, err error) {
	err = r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, first = liveVersions(list)
		return nil
	})

	return live, first, err
}

// Delete appends a deletion to a topic's history and returns its version number. Later versions
// continue the numbering.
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

// appendIfUnchanged appends a version if the topic still has the given number of versions, and
// otherwise returns false.
func (r *Registry) appendIfUnchanged(
	ctx context.Context, base edge.TopicName, s edge.Schema, have int,
) (version int64, ok bool, err error) {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()

	list, err := r.readVersions(base)
	if err != nil || len(list) != have {
		return 0, false, err
	}

	version, err = r.appendLocked(ctx, base, list, s)

	return version, true, err
}

// appendLocked adds a version. The caller must hold r.writeMu.
func (r *Registry) appendLocked(
	ctx context.Context, base edge.TopicName, list []edge.Schema, s edge.Schema,
) (int64, error) {
	if len(list) >= maxSchemaVersions {
		return 0, fmt.Errorf("%w: topic %s has %d schema versions", edge.ErrLimit, base, len(list))
	}

	s.Created = r.cfg.Now().UnixMilli()
	raw, _ := json.Marshal(append(list, s)) // cannot fail
	if len(raw) > maxStoredBytes {
		return 0, fmt.Errorf("%w: the schemas of topic %s are too large (%d bytes)", edge.ErrLimit, base, len(raw))
	}

	key := keySchema + base.String()
	if growth := int64(len(raw)) - r.stored[key].bytes; !s.Deleted {
		const remedy = "delete unused topics or schemas, or raise limits.memory"
		err := r.cfg.Pressure.CheckQuota(r.quota, memory.OwnerFrom(ctx), growth, "bytes of schemas", remedy)
		if err != nil {
			return 0, err
		}
	}

	return int64(len(list)), r.putLocked(ctx, key, raw)
}

// Purge removes a topic's whole history, so that its next schema is version 0.
func (r *Registry) Purge(ctx context.Context, base edge.TopicName) error {
	base, _ = base.Partition()
	r.writeMu.Lock()
	defer r.writeMu.Unlock()

	if list, err := r.readVersions(base); err == nil && len(list) == 0 {
		return nil
	}

	return r.putLocked(ctx, keySchema+base.String(), nil)
}

// Register returns the version of a schema, which it adds if it is new and compatible. upload marks
// an administrator's request, which is allowed even if automatic updates are disabled. A rejection
// wraps edge.ErrIncompatibleSchema, edge.ErrInvalidSchema or edge.ErrLimit.
func (r *Registry) Register(ctx context.Context, name edge.TopicName, s edge.Schema, upload bool) (int64, error) {
	base, _ := name.Partition()
	for { // retry after a concurrent addition, at most maxSchemaVersions times
		version, have, err := r.findOrCheck(ctx, base, &s, upload)
		if err != nil || version >= 0 {
			return version, err
		}

		if v, ok, err := r.appendIfUnchanged(ctx, base, s, have); ok || err != nil {
			return v, err
		}
	}
}

// CheckUpload returns an error if an uploaded schema is invalid or incompatible.
func (r *Registry) CheckUpload(ctx context.Context, name edge.TopicName, s *edge.Schema) error {
	_, _, err := r.findOrCheck(ctx, name, s, true)
	return err
}

// findOrCheck returns the version of an existing schema, or -1 if it is new and may be added. have
// is the current number of versions.
func (r *Registry) findOrCheck(
	ctx context.Context, name edge.TopicName, s *edge.Schema, upload bool,
) (version int64, have int, err error) {
	if err := checkSchemaSize(s); err != nil {
		return -1, 0, err
	}

	policy := r.Policy(name)
	version = int64(-1)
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

// Version returns the version of a schema in a topic's live history, or -1.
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

// RegisterProducer registers a producer's schema and returns its version. For a producer without a
// schema it returns -1, and an error if the topic enforces one.
func (r *Registry) RegisterProducer(ctx context.Context, name edge.TopicName, s *edge.Schema) (int64, error) {
	if s != nil {
		return r.Register(ctx, name, *s, false)
	}

	if !r.Policy(name).Enforced {
		return -1, nil
	}

	live, _, err := r.History(ctx, name)
	if err == nil && len(live) > 0 {
		err = fmt.Errorf("%w: Producers cannot connect or send message without a schema to topics with a schema when "+
			"SchemaValidationEnforced is enabled", edge.ErrIncompatibleSchema)
	}

	return -1, err
}

// CheckConsumer returns an error if a consumer's schema is incompatible with the topic's. A topic
// that has no schema and is not in use adopts it.
func (r *Registry) CheckConsumer(ctx context.Context, name edge.TopicName, s *edge.Schema, inUse bool) error {
	add := false
	strategy := r.Policy(name).Strategy
	err := r.withVersions(ctx, name, func(list []edge.Schema) error {
		live, _ := liveVersions(list)
		add = len(live) == 0 && !inUse
		switch {
		case add || strategy == edge.AlwaysCompatible:
			return nil
		case len(live) == 0:
			return fmt.Errorf(
				"%w: Failed to add schema to an active topic with empty(BYTES) schema: new schema type %s",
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
